//! Barrier queue: members gather until there are enough of them, then run one after the other.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use zk_client::{Client, Error, Mode, OneShot, Parents};

use super::turn::TurnGuard;
use crate::error::{RecipeError, Result};
use crate::held::OnSuspend;
use crate::internal::contender::Contender;
use crate::internal::holding::{HoldOptions, Holding};
use crate::internal::paths::child;
use crate::internal::sequence::Sequence;
use crate::internal::telemetry::{Name, Waiting};
use crate::internal::wakeup::{Check, check_until_done};
use crate::layout::{Kind, Layout};

/// A queue that waits for `size` members and then runs them one at a time, in arrival order. Later arrivals
/// wait for the next round.
///
/// ```no_run
/// # async fn example(zk: &zk_client::Client) -> Result<(), zk_recipes::RecipeError> {
/// use zk_recipes::BarrierQueue;
///
/// let queue = BarrierQueue::create(zk, "/queues/batch", 3).await?;
/// let turn = queue.join("worker-1").await?; // three are here, and it is our turn
/// // work
/// turn.finish().await?; // the next one's turn
/// # Ok(())
/// # }
/// ```
///
/// Under `path`, `num` holds the round size, members are `_c_<guid>-member-<seq>`, and `start` holds the
/// current round's roster. `<path>-ext/round` counts rounds. If `num` is missing, the size is the data of
/// `path`.
///
/// If a member dies, its turn passes to the next. Waiting members clean up a round whose members have all
/// died.
#[derive(Debug, Clone)]
pub struct BarrierQueue {
    client: Client,
    pub(super) path: String,
    on_suspend: OnSuspend,
    name: Name,
}

/// The data of `start`: the members of the current round.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Roster {
    /// Version of the node that counts rounds.
    pub round: i32,
    /// Member names in arrival order.
    pub members: Vec<String>,
}

/// The round size, with the node and version that it was read from.
struct Size {
    members: usize,
    path: String,
    version: i32,
}

impl BarrierQueue {
    /// Creates and opens the queue at `path` with rounds of `size` members. An existing queue keeps its size.
    /// Idempotent. If cancelled, some nodes may have been created.
    pub async fn create(client: &Client, path: &str, size: usize) -> Result<Self> {
        let queue = Self::open(client, path);
        let num = queue.num();
        match client.create(&num, size_text(size)?).parents(Parents::Persistent).idempotent().await {
            Err(error) if !error.is_node_exists() => return Err(error.into()),
            _ => {}
        }
        client.ensure_path(&queue.round()).await?;
        Ok(queue)
    }

    /// Creates a handle to an existing queue at `path`. Sends no request.
    pub fn open(client: &Client, path: &str) -> Self {
        BarrierQueue {
            client: client.clone(),
            path: path.to_owned(),
            on_suspend: OnSuspend::default(),
            name: None,
        }
    }

    /// Sets when a disconnect counts as a loss. Default: [`OnSuspend::Lease`].
    pub fn on_suspend(mut self, on_suspend: OnSuspend) -> Self {
        self.on_suspend = on_suspend;
        self
    }

    /// Sets the `name` in this queue's metrics and spans. Use one per purpose, not one per path. Default: none.
    pub fn name(mut self, name: &'static str) -> Self {
        self.name = Some(name);
        self
    }

    /// Reads the round size. Cancel safe.
    pub async fn size(&self) -> Result<usize> {
        Ok(self.read_size(&self.client).await?.members)
    }

    /// Changes the size of future rounds. Waiting members react immediately, so lowering the size can start a
    /// round. Idempotent. Not cancel safe: the size may still change.
    pub async fn set_size(&self, size: usize) -> Result<()> {
        let num = self.num();
        let set = self.client.create(&num, size_text(size)?).parents(Parents::Persistent);
        set.or_set().idempotent().await?;
        Ok(())
    }

    /// Joins the queue with `payload` as the node's data, and waits for this member's turn.
    ///
    /// Survives connection losses. Fails with `SessionExpired` if the session expires, and with
    /// `NotConfigured` if no round size is set. Cancel safe: the node is removed, and a running round
    /// continues without it.
    pub async fn join(&self, payload: impl Into<Bytes>) -> Result<TurnGuard> {
        let _waiting = Waiting::begin(&self.client, "turn", self.name, &self.path);
        self.client.connected().await?;
        let client = self.client.pinned();
        check_until_done!(&client, async { self.read_size(&client).await.map(Check::Done) });
        let path = child(&self.path, "member-");
        let create = client.create(&path, payload).ephemeral().sequential().protected();
        let created = create.await?;
        let member = Contender::adopt(&client, created.path, created.stat.czxid);
        client.gate("turn.joined").await;
        match sequence(&member.name) {
            Some(number) if !number.is_exhausted() => {}
            _ => return Err(RecipeError::SequenceExhausted(self.path.clone())),
        }
        let roster =
            check_until_done!(&client, member.detect_expiry(self.check_start(&client, &member).await));
        client.gate("turn.started").await;
        check_until_done!(&client, member.detect_expiry(self.check_turn(&client, &member, &roster).await));
        let holding = Holding::begin(member, "turn", HoldOptions::new(self.on_suspend, self.name)).await?;
        Ok(TurnGuard::new(self.clone(), holding, roster))
    }

    /// Like [`join`](BarrierQueue::join), but withdraws and returns `None` after `within`.
    pub async fn join_timeout(
        &self,
        payload: impl Into<Bytes>,
        within: Duration,
    ) -> Result<Option<TurnGuard>> {
        match tokio::time::timeout(within, self.join(payload)).await {
            Ok(turn) => turn.map(Some),
            Err(_) => Ok(None),
        }
    }
}

/// Waiting for the round to start.
impl BarrierQueue {
    async fn check_start(&self, client: &Client, member: &Contender) -> Result<Check<Roster>> {
        client.gate("turn.look").await;
        let start = self.start();
        let (roster, ended) = match client.get(&start).watched().await {
            Ok((data, _, ended)) => (Roster::parse(&start, &data)?, ended),
            Err(error) if error.is_no_node() => {
                let (stat, started) = client.exists(&start).watched().await?;
                return match stat {
                    Some(_) => Ok(Check::Again),
                    None => self.check_members(client, member, started).await,
                };
            }
            Err(error) => return Err(error.into()),
        };
        if roster.members.contains(&member.name) {
            return Ok(Check::Done(roster));
        }
        // Another round is running. The first waiter is responsible for cleaning it up.
        let arrivals = self.arrivals(client).await?;
        let (running, waiting): (Vec<_>, Vec<_>) =
            arrivals.into_iter().partition(|name| roster.members.contains(name));
        let at = position(&waiting, &member.name)?;
        let watched = match (at.checked_sub(1).and_then(|front| waiting.get(front)), running.last()) {
            (Some(front), _) => front,
            (None, Some(last)) => last,
            (None, None) => {
                self.end_round(client, &roster).await?;
                return Ok(Check::Again);
            }
        };
        self.wait_for_predecessor(client, member, watched, ended).await
    }

    /// No round runs: starts one if there are enough members.
    async fn check_members(
        &self,
        client: &Client,
        member: &Contender,
        started: OneShot,
    ) -> Result<Check<Roster>> {
        let size = self.read_size(client).await?;
        let arrivals = self.arrivals(client).await?;
        let at = position(&arrivals, &member.name)?;
        if let Some(first) = arrivals.get(..size.members) {
            self.start_round(client, &size, first).await?;
            return Ok(Check::Again);
        }
        match at.checked_sub(1).and_then(|front| arrivals.get(front)) {
            Some(front) => self.wait_for_predecessor(client, member, front, started).await,
            // The first member watches the directory, because the member that fills a round may die before
            // starting it.
            None => {
                let (names, _, joined) = client.children(&self.path).watched().await?;
                let (_, stat, resized) = client.get(&size.path).watched().await?;
                if stat.version != size.version || sorted_members(names).len() != arrivals.len() {
                    return Ok(Check::Again);
                }
                let mut watches = vec![started, joined, resized];
                if size.path == self.path {
                    // `num` takes precedence if it is created.
                    let (num, configured) = client.exists(&self.num()).watched().await?;
                    if num.is_some() {
                        return Ok(Check::Again);
                    }
                    watches.push(configured);
                }
                Ok(Check::Wait(watches))
            }
        }
    }

    /// Waits for `more`, or for the deletion of `front` or of our own node.
    async fn wait_for_predecessor<T>(
        &self,
        client: &Client,
        member: &Contender,
        front: &str,
        more: OneShot,
    ) -> Result<Check<T>> {
        let (own, gone) = client.exists(&member.path).watched().await?;
        if own.is_none() {
            return Err(RecipeError::NodeDeleted);
        }
        match client.get(&child(&self.path, front)).watched().await {
            Ok((_, _, ended)) => Ok(Check::Wait(vec![more, gone, ended])),
            Err(error) if error.is_no_node() => Ok(Check::Again),
            Err(error) => Err(error.into()),
        }
    }

    /// Starts the round atomically if all of `first` still exist. A conflict shows up in the next check.
    async fn start_round(&self, client: &Client, size: &Size, first: &[String]) -> Result<()> {
        let Some(stat) = client.exists(&self.round()).await? else {
            client.ensure_path(&self.round()).await?;
            return Ok(());
        };
        let roster = Roster { round: stat.version.wrapping_add(1), members: first.to_vec() };
        let data = serde_json::to_vec(&roster).map_err(|error| RecipeError::BadData(error.to_string()))?;
        let checks =
            first.iter().fold(client.multi(), |multi, name| multi.check(&child(&self.path, name), None));
        let started = checks
            .check(&size.path, Some(size.version))
            .set(&self.round(), "", Some(stat.version))
            .create(&self.start(), data, Mode::Persistent)
            .commit()
            .await;
        ignore_conflict(started.map(drop))
    }

    /// Ends a round that has no members left. Checks the round number, because every round uses the same
    /// `start` path.
    pub(super) async fn end_round(&self, client: &Client, roster: &Roster) -> Result<()> {
        let ended = client
            .multi()
            .check(&self.round(), Some(roster.round))
            .delete(&self.start(), None)
            .commit()
            .await;
        match ended {
            Err(Error::MultiOp { index: 0, .. }) => self.end_lost_round(client, roster).await,
            ended => ignore_conflict(ended.map(drop)),
        }
    }

    /// Handles a changed round number. Usually another member ended the round, but if an operator deleted the
    /// counter, `start` would remain forever.
    async fn end_lost_round(&self, client: &Client, roster: &Roster) -> Result<()> {
        client.ensure_path(&self.round()).await?;
        let Some(now) = client.exists(&self.round()).await? else { return Ok(()) };
        // Every start changes the number, so an unchanged number means the same `start` node.
        match client.get(&self.start()).optional().await? {
            Some((data, _)) if Roster::parse(&self.start(), &data)? == *roster => {
                let number = Some(now.version);
                let ended =
                    client.multi().check(&self.round(), number).delete(&self.start(), None).commit().await;
                ignore_conflict(ended.map(drop))
            }
            _ => Ok(()),
        }
    }
}

/// Waiting for the turn.
impl BarrierQueue {
    async fn check_turn(&self, client: &Client, member: &Contender, roster: &Roster) -> Result<Check<()>> {
        let arrivals = self.arrivals(client).await?;
        position(&arrivals, &member.name)?;
        let before = roster.members.iter().take_while(|name| **name != member.name);
        let Some(front) = before.filter(|name| arrivals.contains(name)).last() else {
            return Ok(Check::Done(()));
        };
        let (own, gone) = client.exists(&member.path).watched().await?;
        if own.is_none() {
            return Err(RecipeError::NodeDeleted);
        }
        match client.get(&child(&self.path, front)).watched().await {
            Ok((_, _, ended)) => Ok(Check::Wait(vec![gone, ended])),
            Err(error) if error.is_no_node() => Ok(Check::Again),
            Err(error) => Err(error.into()),
        }
    }

    /// Deletes `start` if no member of the roster remains.
    pub(super) async fn tidy(&self, client: &Client, roster: &Roster) -> Result<()> {
        check_until_done!(client, self.tidy_once(client, roster));
        Ok(())
    }

    async fn tidy_once(&self, client: &Client, roster: &Roster) -> Result<Check<()>> {
        let arrivals = self.arrivals(client).await?;
        if !arrivals.iter().any(|name| roster.members.contains(name)) {
            self.end_round(client, roster).await?;
        }
        Ok(Check::Done(()))
    }
}

impl BarrierQueue {
    fn num(&self) -> String {
        child(&self.path, "num")
    }

    fn start(&self) -> String {
        child(&self.path, "start")
    }

    fn round(&self) -> String {
        format!("{}-ext/round", self.path)
    }

    async fn read_size(&self, client: &Client) -> Result<Size> {
        let num = self.num();
        let (path, data, stat) = match client.get(&num).optional().await? {
            Some((data, stat)) => (num, data, stat),
            None => match client.get(&self.path).optional().await? {
                Some((data, stat)) if !data.is_empty() => (self.path.clone(), data, stat),
                _ => return Err(RecipeError::NotConfigured(num)),
            },
        };
        let members = std::str::from_utf8(&data).ok().and_then(|text| text.trim().parse().ok());
        match members.filter(|members| *members > 0) {
            Some(members) => Ok(Size { members, path, version: stat.version }),
            None => Err(RecipeError::BadData(format!("{path} does not contain a positive round size"))),
        }
    }

    /// Names of the members, in the order in which they came.
    async fn arrivals(&self, client: &Client) -> Result<Vec<String>> {
        match client.children(&self.path).await {
            Ok((names, _)) => Ok(sorted_members(names)),
            Err(error) if error.is_no_node() => Err(RecipeError::NodeDeleted),
            Err(error) => Err(error.into()),
        }
    }
}

impl Roster {
    fn parse(path: &str, data: &[u8]) -> Result<Self> {
        serde_json::from_slice(data).map_err(|error| RecipeError::BadData(format!("{path}: {error}")))
    }
}

fn sequence(name: &str) -> Option<Sequence> {
    Sequence::behind(name, Layout::Curator.base(Kind::Member))
}

/// The members among the children of the queue, in the order in which they came.
fn sorted_members(mut names: Vec<String>) -> Vec<String> {
    names.retain(|name| sequence(name).is_some_and(|number| !number.is_exhausted()));
    names.sort_by_cached_key(|name| sequence(name).map(|number| number.0));
    names
}

fn position(arrivals: &[String], name: &str) -> Result<usize> {
    arrivals.iter().position(|other| other == name).ok_or(RecipeError::NodeDeleted)
}

fn size_text(size: usize) -> Result<String> {
    match size {
        0 => Err(Error::InvalidArgument("the round size must be at least 1".to_owned()).into()),
        size => Ok(size.to_string()),
    }
}

/// Ignores errors caused by a concurrent member or a member's death; the next check sees the new state.
fn ignore_conflict(done: Result<(), Error>) -> Result<()> {
    match done {
        Err(error) if !error.is_node_exists() && !error.is_no_node() && !error.is_bad_version() => {
            Err(error.into())
        }
        _ => Ok(()),
    }
}
