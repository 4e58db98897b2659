//! Receives the events of a bus, and stores the position.

use std::collections::VecDeque;

use bytes::Bytes;
use futures::future::{BoxFuture, try_join};
use zk_client::{Client, Parents, ServerCode, Stat};

use super::{BusEvent, Cursor, EventBus, first_from};
use crate::error::{RecipeError, Result};
use crate::internal::paths::child;
use crate::internal::resumable::Resumable;
use crate::internal::retry::{is_conflict, reconnected, retry_read};
use crate::internal::wakeup::{Check, check_until_done};
use crate::sequence::Sequence;
use crate::{DistributedLock, Held, Layout, LockGuard, OnSuspend};

/// A consumer that is behind reads up to this many events in one round trip.
const READ_AHEAD: usize = 256;
/// It reads fewer if they would exceed this size, judging by the largest of the last ones.
const READ_AHEAD_BYTES: usize = 4 << 20;

/// Consecutive events from a cursor on, and the directory after them. If that is still the cursor's, so are the events.
type Batch = (Cursor, VecDeque<Bytes>, Option<Stat>);

#[derive(Debug)]
enum Turn {
    Locked(Box<LockGuard>),
    /// The client may not create the lock.
    Unlocked,
}

/// One of the consumers of an [`EventBus`].
#[derive(Debug)]
pub struct Consumer<T> {
    bus: EventBus<T>,
    path: String,
    cursor: Cursor,
    /// The cursor that was last seen stored.
    committed: Option<Cursor>,
    /// Lets one consumer of this name receive events at a time.
    lock: DistributedLock,
    turn: Option<Turn>,
    turns: Resumable<Result<(Turn, Option<Cursor>)>>,
    /// Creation time of the directory. After data loss, a new directory can have the same zxid.
    ctime: Option<i64>,
    /// The events from the cursor on that have been read.
    ahead: VecDeque<Bytes>,
    /// The directory as it was when they were read.
    seen: Option<Stat>,
    /// The size of the largest of them.
    largest: usize,
    reads: Resumable<Result<Batch>>,
}

impl<T: Send + Sync + 'static> Consumer<T> {
    pub(super) async fn open(bus: &EventBus<T>, name: &str) -> Result<Self> {
        let path = child(&bus.cursors, name);
        let committed = Cursor::read(&bus.client, &path).await?;
        let cursor = match committed {
            Some(cursor) => cursor,
            None => bus.first_cursor().await?,
        };
        // Events may be delivered twice, so the turn needs no lease.
        let lock = DistributedLock::builder(&bus.client, &child(&bus.locks, name))
            .layout(Layout::Curator)
            .on_suspend(OnSuspend::Never)
            .build();
        let (bus, turns, reads) = (bus.clone(), Resumable::new(), Resumable::new());
        let (turn, ctime, ahead, seen, largest) = Default::default();
        let mut consumer =
            Consumer { bus, path, cursor, committed, lock, turn, turns, ctime, ahead, seen, largest, reads };
        match consumer.commit().await {
            // A consumer that may only read is still told what it misses.
            Err(RecipeError::Client(error)) if error.code() == Some(ServerCode::NO_AUTH) => Ok(consumer),
            committed => committed.map(|()| consumer),
        }
    }

    /// Waits for the next event, across reconnects. Cancel safe: no event is skipped.
    ///
    /// After a crash the consumer resumes after its last [`commit`](Consumer::commit), so uncommitted events are
    /// delivered again.
    pub async fn next(&mut self) -> Result<BusEvent<T>> {
        let client = self.bus.client.clone();
        Ok(check_until_done!(&client, self.try_next(&client)))
    }

    /// Stores the position after the last event that [`next`](Consumer::next) returned, retrying across reconnects.
    /// It never moves back a position that a successor has stored. If cancelled, the position may still be stored.
    pub async fn commit(&mut self) -> Result<()> {
        let data =
            serde_json::to_vec(&self.cursor).map_err(|error| RecipeError::BadData(error.to_string()))?;
        let mut client = self.bus.client.clone();
        while self.committed != Some(self.cursor) {
            let written = match retry_read(&client, &self.path).await? {
                Some((stored, _)) if Cursor::decode(&self.path, &stored)?.has_reached(self.cursor) => Ok(()),
                Some((_, stat)) => client.set(&self.path, data.clone()).version(stat.version).await.map(drop),
                None => client.create(&self.path, data.clone()).parents(Parents::Persistent).await.map(drop),
            };
            match written {
                Ok(()) => self.committed = Some(self.cursor),
                Err(error) if is_conflict(&error) => client = client.linearizable(),
                Err(error) => reconnected(&client, error).await?,
            }
        }
        Ok(())
    }

    /// Waits for this consumer's turn, unless it has it, and skips what its predecessors have committed.
    async fn take_turn(&mut self, client: &Client) -> Result<()> {
        self.turn.take_if(|turn| matches!(turn, Turn::Locked(guard) if !guard.is_held()));
        if self.turn.is_some() {
            return Ok(());
        }
        let (lock, reader, path) = (self.lock.clone(), client.clone(), self.path.clone());
        let acquire = async move {
            let turn = match lock.acquire().await {
                Err(RecipeError::Client(error)) if error.code() == Some(ServerCode::NO_AUTH) => {
                    Turn::Unlocked
                }
                guard => Turn::Locked(Box::new(guard?)),
            };
            Ok((turn, Cursor::read(&reader, &path).await?))
        };
        let (turn, stored) = match self.turns.resume().await {
            Some(acquired) => acquired?,
            None => self.turns.run(Box::pin(acquire)).await?,
        };
        let place = |cursor: Cursor| (cursor.directory, cursor.next);
        if let Some(stored) =
            stored.filter(|new| stored != self.committed && place(*new) > place(self.cursor))
        {
            (self.cursor, self.ctime, self.seen) = (stored, None, None);
            self.ahead.clear();
        }
        (self.turn, self.committed) = (Some(turn), stored);
        Ok(())
    }

    async fn try_next(&mut self, client: &Client) -> Result<Check<BusEvent<T>>> {
        self.take_turn(client).await?;
        let (number, path) = (self.cursor.next, self.bus.event(self.cursor.next));
        if let Some(data) = self.ahead.pop_front() {
            self.cursor.next = number + 1;
            return Ok(Check::Done(match self.bus.codec.decode(&data) {
                Ok(value) => BusEvent::Event { sequence: number, value },
                Err(error) => BusEvent::Invalid { sequence: number, error: error.to_string() },
            }));
        }
        let seen = self.seen.take();
        let behind = seen.map_or(1, |dir| dir.next_sequence().unsigned_abs().saturating_sub(number) as usize);
        if behind == 0 {
            return self.wait_for(client, &path, seen.as_ref()).await;
        }
        let count = behind.min(READ_AHEAD).min(READ_AHEAD_BYTES / (self.largest + 1) + 1);
        let (from, events, dir) = match self.reads.resume().await {
            Some(batch) => batch?,
            None => self.reads.run(self.read(client, count)).await?,
        };
        if from != self.cursor {
            return Ok(Check::Again);
        }
        client.gate("bus.listed").await;
        let Some(dir) = dir else { return self.wait_for(client, &path, None).await };
        // An older zxid comes from a lagging server, or from an ensemble that lost its data. A sync tells which.
        if dir.czxid < self.cursor.directory
            && client.linearizable().exists(&self.bus.dir).await?.is_none_or(|now| now.czxid != dir.czxid)
        {
            return Ok(Check::Again);
        }
        let recreated = self.ctime.replace(dir.ctime).is_some_and(|ctime| ctime != dir.ctime);
        if recreated || dir.czxid != self.cursor.directory {
            let is_first = self.cursor.directory == 0;
            self.cursor = Cursor { next: 0, directory: dir.czxid };
            return Ok(if is_first { Check::Again } else { Check::Done(BusEvent::Renewed) });
        }
        if let Some(largest) = events.iter().map(Bytes::len).max() {
            (self.ahead, self.seen, self.largest) = (events, Some(dir), largest);
            return Ok(Check::Again);
        }
        if dir.next_sequence().unsigned_abs() <= number {
            return self.wait_for(client, &path, Some(&dir)).await;
        }
        // The event was deleted, or it was published between the two reads.
        let (names, listed) = match client.children(&self.bus.dir).await {
            Err(error) if error.is_no_node() => return Ok(Check::Again),
            listing => listing?,
        };
        let first = first_from(number, &names, &listed);
        if first == number || listed.czxid != dir.czxid {
            return Ok(Check::Again);
        }
        self.cursor.next = first;
        Ok(Check::Done(BusEvent::Lagged((first - number).into())))
    }

    /// Sends the reads of up to `count` events.
    fn read(&self, client: &Client, count: usize) -> BoxFuture<'static, Result<Batch>> {
        let numbers = (self.cursor.next..).take(count);
        let numbers = numbers.take_while(|number| !Sequence(number.cast_signed()).is_exhausted());
        let reads = Vec::from_iter(numbers.map(|number| client.get(&self.bus.event(number)).send()));
        let (from, dir) = (self.cursor, client.exists(&self.bus.dir).send());
        Box::pin(async move {
            let mut events = VecDeque::new();
            for read in reads {
                match read.await {
                    Ok((data, _)) => events.push_back(data),
                    // Any error comes again once that event is the next.
                    Err(error) if error.is_no_node() || !events.is_empty() => break,
                    Err(error) => return Err(error.into()),
                }
            }
            Ok((from, events, dir.await?))
        })
    }

    /// Watches for the event at `path`, unless the directory has changed since it was `seen`.
    async fn wait_for(&self, client: &Client, path: &str, seen: Option<&Stat>) -> Result<Check<BusEvent<T>>> {
        let ((_, published), (dir, replaced)) = try_join(
            client.exists(path).watched().into_future(),
            client.exists(&self.bus.dir).watched().into_future(),
        )
        .await?;
        let state = |dir: &Stat| (dir.czxid, dir.ctime, dir.next_sequence());
        Ok(match dir.as_ref().map(state) == seen.map(state) {
            true => Check::Wait(vec![published, replaced]),
            false => Check::Again,
        })
    }
}
