//! Where a semaphore's maximum comes from.

use std::future::pending;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::watch;
use zk_client::{Client, Parents};

use super::layout::SemaphoreLayout;
use crate::error::{RecipeError, Result};
use crate::internal::trigger::{self, Trigger};

/// The source of the maximum.
#[derive(Debug, Clone)]
pub(super) enum Limit {
    /// In memory, for a handle and its clones.
    Local(Arc<watch::Sender<u32>>),
    /// kazoo's: in memory, and the same number in this node's data.
    Agreed { max: u32, path: String },
    /// The data of a node, which is created with `seed` if need be.
    Stored { seed: u32, path: String, form: Form },
}

/// How a stored maximum is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// Curator's `SharedCount`: a signed 32-bit number, big endian.
    Binary,
    /// Decimal digits.
    Text,
}

/// The maximum as last read.
pub(super) struct CurrentLimit {
    pub max: u32,
    /// The node that stores it, with its version.
    pub version: Option<(String, i32)>,
    change: Change,
}

enum Change {
    Never,
    Local(watch::Receiver<u32>),
    Stored(Trigger),
}

impl Limit {
    pub fn new(layout: SemaphoreLayout, path: &str, max: u32, max_path: Option<String>) -> Self {
        match (layout, max_path) {
            (SemaphoreLayout::Curator, Some(path)) => Limit::Stored { seed: max, path, form: Form::Binary },
            (SemaphoreLayout::Curator, None) => Limit::Local(Arc::new(watch::Sender::new(max))),
            (SemaphoreLayout::Kazoo, _) => Limit::Agreed { max, path: path.to_owned() },
            (SemaphoreLayout::Native, _) => {
                Limit::Stored { seed: max, path: format!("{path}/max"), form: Form::Text }
            }
        }
    }

    /// The maximum, with a watch for changes if wanted.
    pub async fn read(&self, client: &Client, watch: bool) -> Result<CurrentLimit> {
        match self {
            Limit::Local(max) => {
                let mut receiver = max.subscribe();
                let max = *receiver.borrow_and_update();
                Ok(CurrentLimit { max, version: None, change: Change::Local(receiver) })
            }
            Limit::Agreed { max, path } => {
                let (data, _) = loop {
                    match client.get(path).optional().await? {
                        Some(found) => break found,
                        None => create(client, path, Form::Text.write(*max)).await?,
                    }
                };
                // Like kazoo, ignore non-numeric data.
                match Form::Text.read(&data) {
                    Some(other) if other != *max => {
                        let why = format!("{path} is a semaphore with a maximum of {other}, not {max}");
                        Err(RecipeError::BadData(why))
                    }
                    _ => Ok(CurrentLimit { max: *max, version: None, change: Change::Never }),
                }
            }
            Limit::Stored { seed, path, form } => {
                let (data, stat, change) = loop {
                    let found = if watch {
                        let found = trigger::get(client, path).await;
                        found.map(|(data, stat, changed)| (data, stat, Change::Stored(changed)))
                    } else {
                        client.get(path).await.map(|(data, stat)| (data, stat, Change::Never))
                    };
                    match found {
                        Err(error) if error.is_no_node() => create(client, path, form.write(*seed)).await?,
                        found => break found?,
                    }
                };
                let bad = || RecipeError::BadData(format!("{path} does not contain a valid maximum"));
                let max = form.read(&data).ok_or_else(bad)?;
                let version = Some((path.clone(), stat.version));
                Ok(CurrentLimit { max, version, change })
            }
        }
    }

    pub async fn set(&self, client: &Client, max: u32) -> Result<()> {
        match self {
            Limit::Local(local) => {
                local.send_replace(max);
                Ok(())
            }
            Limit::Agreed { .. } => Err(RecipeError::Unsupported("changing the maximum in kazoo's layout")),
            Limit::Stored { path, form, .. } => {
                let create = client.create(path, form.write(max)).parents(Parents::Persistent);
                create.or_set().idempotent().await?;
                Ok(())
            }
        }
    }
}

/// Creates the node unless it exists.
async fn create(client: &Client, path: &str, data: Bytes) -> Result<()> {
    match client.create(path, data).parents(Parents::Persistent).await {
        Err(error) if !error.is_node_exists() => Err(error.into()),
        _ => Ok(()),
    }
}

impl CurrentLimit {
    /// Resolves when the maximum may have changed.
    pub async fn changed(self) {
        match self.change {
            Change::Never => pending().await,
            Change::Local(mut max) => {
                if max.changed().await.is_err() {
                    pending().await
                }
            }
            Change::Stored(changed) => drop(changed.await),
        }
    }
}

impl Form {
    fn write(self, max: u32) -> Bytes {
        match self {
            Form::Binary => Bytes::copy_from_slice(&i32::try_from(max).unwrap_or(i32::MAX).to_be_bytes()),
            Form::Text => max.to_string().into(),
        }
    }

    fn read(self, data: &[u8]) -> Option<u32> {
        match self {
            // A negative maximum is treated as zero.
            Form::Binary => Some(u32::try_from(i32::from_be_bytes(data.try_into().ok()?)).unwrap_or(0)),
            Form::Text => std::str::from_utf8(data).ok()?.trim().parse().ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_maximum_round_trips_in_binary_and_text_form() {
        for max in [0, 1, 7, i32::MAX as u32] {
            for form in [Form::Binary, Form::Text] {
                assert_eq!(form.read(&form.write(max)), Some(max));
            }
        }
        assert_eq!(&Form::Binary.write(7)[..], [0, 0, 0, 7]);
        assert_eq!(Form::Binary.read(&(-42i32).to_be_bytes()), Some(0));
        assert_eq!(
            (Form::Binary.read(b"7"), Form::Text.read(b"seven"), Form::Text.read(b"")),
            (None, None, None)
        );
    }
}
