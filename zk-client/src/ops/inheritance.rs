//! Gives a new node the restrictions of its nearest ancestor. ZooKeeper itself has no inheritance.

use futures::future::{OptionFuture, join, join_all};
use zk_proto::Perms;
use zk_proto::path::split;

use crate::client::Client;
use crate::config::Acl;
use crate::error::{Error, Result};
use crate::shared::AclSource;

const CHANGE: i32 = Perms::WRITE.0 | Perms::CREATE.0 | Perms::DELETE.0;
/// What the owner of a node needs in order to use it.
const USE: i32 = Perms::READ.0 | CHANGE;

impl Client {
    /// Returns a handle whose new nodes get the ACL of their nearest ancestor, unless everybody may read that and create in it.
    /// The recipes use such a handle, as do `ensure_path`, `put_as` and `update`.
    ///
    /// This applies only to a client that has credentials or uses TLS, and has no [default ACL](crate::ConnectBuilder::default_acl).
    /// A create then first reads the ancestors' ACLs, at most once a second for each parent, and later requests can overtake it.
    pub fn inheriting_acls(&self) -> Client {
        Client { inherits_acls: true, ..self.clone() }
    }

    /// Like [`inheriting_acls`](Client::inheriting_acls). The restriction of `path` also applies to the nodes that a recipe keeps beside
    /// it, which are `<path>-…` and `<path>@…`.
    #[doc(hidden)]
    pub fn for_recipe_at(&self, path: &str) -> Client {
        Client { recipe: Some((*self.root.full(path)).into()), ..self.inheriting_acls() }
    }

    /// Whether a create without an ACL must look it up.
    pub(crate) fn needs_inherited_acl(&self) -> bool {
        self.inherits_acls && self.default_acl.is_none() && self.has_identity()
    }

    fn has_identity(&self) -> bool {
        let config = &self.handle.config;
        config.tls || !config.auth.is_empty() || self.handle.with(|session| !session.credentials.is_empty())
    }

    /// The ACL with which to create the node at `path` again, after deleting it.
    #[doc(hidden)]
    pub async fn acl_to_restore(&self, path: &str) -> Result<Vec<Acl>> {
        if self.has_identity() {
            match self.copy_of_acl(path, self.acl(path).await?.0).await {
                Err(Error::InvalidArgument(_)) if self.default_acl.is_some() => {}
                acl => return acl,
            }
        }
        self.acl_of_new_node(path).await
    }

    /// The ACL that this handle would give to a node at `path`. Waits through connection losses.
    pub async fn acl_of_new_node(&self, path: &str) -> Result<Vec<Acl>> {
        if !self.needs_inherited_acl() {
            return Ok(self.acl_for(path, None).into_owned());
        }
        let full = self.root.full(path);
        // The name of a sequential node may be empty.
        let parent =
            full.rsplit_once('/').map(|(parent, _)| parent).filter(|it| !it.is_empty()).unwrap_or("/");
        let is_beside =
            |recipe: &str| full.strip_prefix(recipe).is_some_and(|rest| rest.starts_with(['-', '@']));
        let source = (parent.to_owned(), self.recipe.clone().filter(|recipe| is_beside(recipe)));
        let cached = self.handle.inherited_acls.lock().get(&source);
        let generation = match cached {
            Ok(acl) => return Ok(acl),
            Err(generation) => generation,
        };
        let mut acl = loop {
            match self.without_chroot().restriction(&source).await {
                Ok(acl) => break acl.unwrap_or_else(|| vec![Acl::open()]),
                Err(error) => self.wait_for_retry(error).await?,
            }
        };
        if acl.iter().all(|entry| entry.perms.0 & USE != USE) {
            acl.push(Acl { perms: Perms(USE), ..Acl::creator_all() });
        }
        self.handle.inherited_acls.lock().insert(generation, source, acl.clone());
        Ok(acl)
    }

    /// The ACL to copy to a new node, unless that is to be open.
    async fn restriction(&self, (parent, recipe): &AclSource) -> Result<Option<Vec<Acl>>> {
        let ancestors = std::iter::successors(Some(parent.as_str()), |&node| {
            Some(split(node).filter(|_| node != "/")?.0)
        });
        let ancestors = join_all(ancestors.map(|path| self.existing_acl(path)));
        let of_recipe = OptionFuture::from(recipe.as_deref().map(|path| self.existing_acl(path)));
        let (ancestors, of_recipe) = join(ancestors, of_recipe).await;
        let is_restricted = |(_, acl): &(&str, Vec<Acl>)| !is_public(acl);
        let nearest = ancestors.into_iter().find_map(Result::transpose).transpose()?.filter(is_restricted);
        let source = match (nearest, recipe) {
            // A directory beside the recipe has its own restriction.
            (Some((path, acl)), Some(recipe)) if path.starts_with(&**recipe) => Some((path, acl)),
            (nearest, _) => {
                let of_recipe = of_recipe.transpose()?.flatten().filter(is_restricted);
                of_recipe.map(|(path, acl)| (path, for_neighbours(acl))).filter(is_restricted).or(nearest)
            }
        };
        OptionFuture::from(source.map(|(path, acl)| self.copy_of_acl(path, acl))).await.transpose()
    }

    async fn existing_acl<'a>(&self, path: &'a str) -> Result<Option<(&'a str, Vec<Acl>)>> {
        match self.acl(path).await {
            Err(error) if error.is_no_node() => Ok(None),
            read => Ok(Some((path, read?.0))),
        }
    }

    /// Makes the ACL of `path` usable in a create. Without ADMIN, servers return `digest:USER:x` in place of a password hash, and a
    /// copy of that entry would lock the user out.
    #[doc(hidden)]
    pub async fn copy_of_acl(&self, path: &str, acl: Vec<Acl>) -> Result<Vec<Acl>> {
        let (masked, mut usable): (Vec<_>, Vec<_>) =
            acl.into_iter().partition(|entry| masked_user(entry).is_some());
        let public = Perms::ADMIN.0 | public_perms(&usable);
        for entry in masked.iter().filter(|entry| entry.perms.0 & !public != 0) {
            let user = masked_user(entry).unwrap_or_default();
            // The replacement stands for every identity of the client, except its address.
            let mut identities = self.who_am_i().await?;
            identities.retain(|(scheme, _)| scheme != "ip");
            if !matches!(&identities[..], [(scheme, id)] if scheme == "digest" && id == user) {
                return Err(Error::InvalidArgument(format!(
                    "cannot copy the ACL of {path} to new nodes, because the server hides the entry of user {user:?}; \
                     grant this client ADMIN on it, or give the client a default ACL"
                )));
            }
            usable.push(Acl { perms: entry.perms, ..Acl::creator_all() });
        }
        Ok(usable)
    }
}

fn masked_user(entry: &Acl) -> Option<&str> {
    entry.id.as_deref()?.strip_suffix(":x").filter(|_| entry.scheme.as_deref() == Some("digest"))
}

/// The ACL for the nodes beside a recipe. A consumer deletes items, but creates claims. A mere producer must do neither there.
fn for_neighbours(mut acl: Vec<Acl>) -> Vec<Acl> {
    for Acl { perms: Perms(perms), .. } in &mut acl {
        let changes = *perms & (Perms::WRITE.0 | Perms::DELETE.0) != 0;
        *perms = if changes { *perms | CHANGE } else { *perms & !CHANGE };
    }
    acl
}

fn public_perms(acl: &[Acl]) -> i32 {
    acl.iter().filter(|entry| entry.is_world()).fold(0, |all, entry| all | entry.perms.0)
}

fn is_public(acl: &[Acl]) -> bool {
    const NEEDED: i32 = Perms::READ.0 | Perms::CREATE.0;
    acl.is_empty() || public_perms(acl) & NEEDED == NEEDED
}
