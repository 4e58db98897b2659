//! Path helpers.

use zk_client::Client;

/// The child `name` of `dir`.
pub(crate) fn child(dir: &str, name: &str) -> String {
    if dir == "/" { format!("/{name}") } else { format!("{dir}/{name}") }
}

/// The last part of `path`.
pub(crate) fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

/// The directory that contains `path`.
pub(crate) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map(|(dir, _)| dir).filter(|dir| !dir.is_empty()).unwrap_or("/")
}

/// The names of the children of `dir`, in no particular order. A missing directory has none.
pub(crate) async fn list(client: &Client, dir: &str) -> zk_client::Result<Vec<String>> {
    match client.children(dir).await {
        Err(error) if error.is_no_node() => Ok(Vec::new()),
        listed => Ok(listed?.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_of_the_root_have_one_slash() {
        assert_eq!((child("/", "a"), child("/a", "b")), ("/a".to_owned(), "/a/b".to_owned()));
        assert_eq!((name("/a"), name("/a/b")), ("a", "b"));
        assert_eq!((parent("/a"), parent("/a/b")), ("/", "/a"));
    }
}
