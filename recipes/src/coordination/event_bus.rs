//! An ordered event log with a cursor per consumer.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use zk_client::{Cleanup, Client, Error, Parents, ServerCode, SessionId};

use crate::codec::Codec;
use crate::error::{RecipeError, Result};
use crate::internal::marker::create_once;
use crate::internal::paths::child;
use crate::internal::retry::{is_conflict, reconnected, retry_read};
use crate::internal::wakeup::{Check, check_until_done};
use crate::sequence::Sequence;
use crate::value::CodecOf;

const BASE: &str = "e-";

/// Default number of retained events.
const KEEP: u32 = 1000;

/// Delivers every event to every consumer, in publication order and at least once. A consumer that falls behind the
/// retained events receives [`BusEvent::Lagged`].
///
/// ```no_run
/// # async fn example(zk: &zk_client::Client) -> Result<(), zk_recipes::RecipeError> {
/// use zk_recipes::Json;
/// use zk_recipes::coordination::{BusEvent, EventBus};
///
/// let orders: EventBus<String> = EventBus::new(zk, "/app", "orders", Json);
/// orders.publish(&"two books".to_owned()).await?;
///
/// let mut billing = orders.consumer("billing").await?;
/// loop {
///     match billing.next().await? {
///         BusEvent::Event { value, .. } => println!("bill {value}"),
///         BusEvent::Invalid { sequence, error } => eprintln!("event {sequence}: {error}"),
///         BusEvent::Lagged(missed) => eprintln!("{missed} events are gone"),
///         BusEvent::Renewed => eprintln!("the bus was re-created"),
///         _ => {}
///     }
///     billing.commit().await?;
/// }
/// # }
/// ```
///
/// Events are the nodes `<root>/events/<name>/e-<seq>`, and publishers delete old ones. Cursors are in
/// `<root>/cursors/<name>/<consumer>`. Publishing takes three quorum writes, which suits tens of events per second,
/// not thousands.
#[derive(Debug)]
pub struct EventBus<T> {
    client: Client,
    dir: String,
    cursors: String,
    keep: u32,
    codec: CodecOf<T>,
}

impl<T> Clone for EventBus<T> {
    fn clone(&self) -> Self {
        EventBus {
            client: self.client.clone(),
            dir: self.dir.clone(),
            cursors: self.cursors.clone(),
            keep: self.keep,
            codec: self.codec.clone(),
        }
    }
}

/// An item that a consumer receives.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum BusEvent<T> {
    /// The next event.
    Event {
        /// The sequence number. Numbers are consecutive.
        sequence: u32,
        /// The published value.
        value: T,
    },
    /// The next event could not be decoded.
    Invalid {
        /// Its number.
        sequence: u32,
        /// The codec's error.
        error: String,
    },
    /// This many events were deleted before the consumer read them.
    Lagged(u64),
    /// The event directory was re-created and sequence numbers restart at 0. An unknown number of events was missed.
    Renewed,
}

/// A consumer's position: the next sequence number, and the czxid of the directory that it refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Cursor {
    next: u32,
    directory: i64,
}

/// One of the consumers of an [`EventBus`].
#[derive(Debug)]
pub struct Consumer<T> {
    bus: EventBus<T>,
    path: String,
    cursor: Cursor,
    /// The stored cursor and its node version.
    committed: (Option<Cursor>, i32),
    /// Cursors that may be stored instead, from commits whose reply was lost.
    attempted: Vec<Cursor>,
    /// Sequence numbers that were listed and are not yet delivered.
    listed: VecDeque<u32>,
    /// The last change of the directory that the listing shows.
    pzxid: i64,
    /// The session that made the listing.
    session: SessionId,
    /// Creation time of the directory. After data loss, a new directory can have the same zxid.
    ctime: Option<i64>,
}

impl<T: Send + Sync + 'static> EventBus<T> {
    /// The bus `name` below `root`. Does nothing yet.
    pub fn new(client: &Client, root: &str, name: &str, codec: impl Codec<T>) -> Self {
        EventBus {
            client: client.clone(),
            dir: child(&child(root, "events"), name),
            cursors: child(&child(root, "cursors"), name),
            keep: KEEP,
            codec: CodecOf(std::sync::Arc::new(codec)),
        }
    }

    /// Number of events that this publisher retains. Default 1000, minimum 1. Deletion is asynchronous.
    pub fn history(mut self, events: u32) -> Self {
        self.keep = events.max(1);
        self
    }

    /// Publishes an event exactly once, even across reconnects. Returns its sequence number, or `None` if it was
    /// published but the number is unknown. Fails with [`RecipeError::Unknown`] if the session expires before the
    /// outcome is known. Not cancel safe: the event may still be published.
    pub async fn publish(&self, value: &T) -> Result<Option<u32>> {
        let data = self.codec.encode(value)?;
        let Some(created) = create_once(&self.client, &self.dir, BASE, &data).await? else { return Ok(None) };
        let Some(sequence) = Sequence::behind(&created, BASE).filter(|number| !number.is_exhausted()) else {
            drop(self.client.clean_up(Cleanup::Delete { path: created, czxid: None }));
            return Err(RecipeError::SequenceExhausted(self.dir.clone()));
        };
        let number = sequence.0.unsigned_abs();
        self.client.gate("bus.published").await;
        self.trim(number).await;
        Ok(Some(number))
    }

    /// Opens the consumer `name` at its last commit, or at the oldest retained event. Only one process at a time may
    /// use a name. Cancel safe.
    pub async fn consumer(&self, name: &str) -> Result<Consumer<T>> {
        let path = child(&self.cursors, name);
        let found = loop {
            match self.client.linearizable().get(&path).optional().await {
                Ok(found) => break found,
                Err(error) => reconnected(&self.client, error).await?,
            }
        };
        let committed = match &found {
            Some((data, stat)) => {
                let bad = |error| RecipeError::BadData(format!("{path}: {error}"));
                (Some(serde_json::from_slice(data).map_err(bad)?), stat.version)
            }
            None => (None, -1),
        };
        let cursor = committed.0.unwrap_or(Cursor { next: 0, directory: 0 });
        let (attempted, listed) = (Vec::new(), VecDeque::new());
        Ok(Consumer {
            bus: self.clone(),
            path,
            cursor,
            committed,
            attempted,
            listed,
            pzxid: 0,
            session: SessionId::NONE,
            ctime: None,
        })
    }

    /// Deletes events beyond the retention limit, in the background.
    async fn trim(&self, newest: u32) {
        let Some(oldest) = (newest + 1).checked_sub(self.keep) else { return };
        if newest.is_multiple_of(self.keep) {
            // Sweep events that other publishers failed to delete. If the listing fails, the next sweep finds them.
            if let Ok((names, _)) = self.client.children(&self.dir).await {
                let old = numbers(&names).filter(|number| *number < oldest);
                old.for_each(|number| self.remove(number, newest));
            }
        } else if let Some(number) = oldest.checked_sub(1) {
            self.remove(number, newest);
        }
    }

    /// Deletes an event only if `newest` exists. In a re-created directory either the check fails, or the event is
    /// beyond the limit there too.
    fn remove(&self, number: u32, newest: u32) {
        let multi = self.client.multi().check(&self.event(newest), None);
        drop(multi.delete(&self.event(number), None).send());
    }

    fn event(&self, number: u32) -> String {
        child(&self.dir, &format!("{BASE}{number:010}"))
    }
}

/// The numbers of events among these names.
fn numbers(names: &[String]) -> impl Iterator<Item = u32> {
    let events = names.iter().filter(|name| name.starts_with(BASE));
    let numbers =
        events.filter_map(|name| Sequence::behind(name, BASE)).filter(|number| !number.is_exhausted());
    numbers.map(|number| number.0.unsigned_abs())
}

impl<T: Send + Sync + 'static> Consumer<T> {
    /// Waits for the next event, across reconnects. Cancel safe: no event is skipped.
    ///
    /// After a crash the consumer resumes after its last [`commit`](Consumer::commit), so uncommitted events are
    /// delivered again.
    pub async fn next(&mut self) -> Result<BusEvent<T>> {
        let client = self.bus.client.clone();
        Ok(check_until_done!(&client, self.try_next(&client)))
    }

    /// Stores the position after the last event that [`next`](Consumer::next) returned, retrying across reconnects.
    /// Fails with `BadVersion` if another process consumes under this name. Not cancel safe: the position may still
    /// be stored, which the next commit detects.
    pub async fn commit(&mut self) -> Result<()> {
        let bad = |error: serde_json::Error| RecipeError::BadData(error.to_string());
        let data = serde_json::to_vec(&self.cursor).map_err(bad)?;
        let client = self.bus.client.clone();
        while self.committed.0 != Some(self.cursor) {
            if !self.attempted.contains(&self.cursor) {
                self.attempted.push(self.cursor);
            }
            let written = match self.committed.0 {
                // The version starts again if the node is deleted and created, so the data must match too.
                Some(committed) => match retry_read(&client, &self.path).await? {
                    Some((now, _)) if serde_json::from_slice(&now).ok() != Some(committed) => {
                        Err(Error::Server {
                            op: "setData",
                            path: self.path.clone(),
                            code: ServerCode::BAD_VERSION,
                        })
                    }
                    _ => {
                        let set = client.set(&self.path, data.clone()).version(self.committed.1);
                        set.idempotent().await.map(|stat| stat.version)
                    }
                },
                None => {
                    let create = client.create(&self.path, data.clone()).parents(Parents::Persistent);
                    create.idempotent().await.map(|_| 0)
                }
            };
            match written {
                Ok(version) => self.committed = (Some(self.cursor), version),
                Err(error) if is_conflict(&error) => {
                    let found = match client.linearizable().get(&self.path).optional().await {
                        Ok(found) => found,
                        Err(error) => {
                            reconnected(&client, error).await?;
                            continue;
                        }
                    };
                    self.committed = match found {
                        // The cursor node was deleted.
                        None => (None, -1),
                        // Written by one of our commits whose reply was lost, or by another process.
                        Some((data, stat)) => {
                            let found: Cursor = serde_json::from_slice(&data).map_err(bad)?;
                            if !self.attempted.contains(&found) {
                                return Err(error.into());
                            }
                            (Some(found), stat.version)
                        }
                    };
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.attempted.clear();
        Ok(())
    }

    async fn try_next(&mut self, client: &Client) -> Result<Check<BusEvent<T>>> {
        if let Some(&number) = self.listed.front() {
            if let Some(missed) = number.checked_sub(self.cursor.next).filter(|missed| *missed > 0) {
                self.cursor.next = number;
                return Ok(Check::Done(BusEvent::Lagged(missed.into())));
            }
            let found = client.get(&self.bus.event(number)).optional().await?;
            let Some((data, _)) =
                found.filter(|(_, stat)| stat.czxid <= self.pzxid && client.session_id() == self.session)
            else {
                // The event was deleted, the directory was re-created, or the server lags. List again to find out.
                self.listed.clear();
                return Ok(Check::Again);
            };
            self.listed.pop_front();
            self.cursor.next = number + 1;
            return Ok(Check::Done(match self.bus.codec.decode(&data) {
                Ok(value) => BusEvent::Event { sequence: number, value },
                Err(error) => BusEvent::Invalid { sequence: number, error: error.to_string() },
            }));
        }
        let (names, stat, changed) = match client.children(&self.bus.dir).watched().await {
            Ok(listing) => listing,
            Err(error) if error.is_no_node() => {
                let (stat, created) = client.exists(&self.bus.dir).watched().await?;
                return Ok(if stat.is_some() { Check::Again } else { Check::Wait(vec![created]) });
            }
            Err(error) => return Err(error.into()),
        };
        // An older zxid comes from a lagging server, or from an ensemble that lost its data. A sync tells which.
        if stat.czxid < self.cursor.directory
            && client.linearizable().exists(&self.bus.dir).await?.is_none_or(|now| now.czxid != stat.czxid)
        {
            return Ok(Check::Again);
        }
        let recreated = self.ctime.replace(stat.ctime).is_some_and(|ctime| ctime != stat.ctime);
        if recreated || stat.czxid != self.cursor.directory {
            let is_first = self.cursor.directory == 0;
            self.cursor = Cursor { next: 0, directory: stat.czxid };
            if !is_first {
                return Ok(Check::Done(BusEvent::Renewed));
            }
            // Events deleted before this consumer existed do not count as missed.
            self.cursor.next = numbers(&names).min().unwrap_or(0);
        }
        let next = self.cursor.next;
        let mut listed: Vec<u32> = numbers(&names).filter(|number| *number >= next).collect();
        listed.sort_unstable();
        (self.listed, self.pzxid, self.session) = (listed.into(), stat.pzxid, client.session_id());
        client.gate("bus.listed").await;
        Ok(if self.listed.is_empty() { Check::Wait(vec![changed]) } else { Check::Again })
    }
}
