//! The candidates that the attempts of one call have used.

/// The providers that one call has tried, so that a retry goes to another. Create one per call, and pass it to
/// [`Directory::pick_untried`](crate::dubbo::Directory::pick_untried) or
/// [`ServiceProvider::pick_untried`](crate::discovery::ServiceProvider::pick_untried).
#[derive(Debug, Clone, Default)]
pub struct Tried(Vec<String>);

impl Tried {
    /// Number of providers tried.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether no provider has been tried.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, key: &str) -> bool {
        self.0.iter().any(|tried| tried == key)
    }

    pub(crate) fn insert(&mut self, key: &str) {
        self.0.push(key.to_owned());
    }
}
