//! One round of a double barrier: its members, and the `ready` node that admits them.

use bytes::Bytes;
use futures::TryStreamExt;
use zk_client::{Client, Mode, Parents, Stat};

use crate::error::{RecipeError, Result};
use crate::internal::contender::Contender;
use crate::internal::paths::{child, list};
use crate::internal::retry::{is_conflict, recover};
use crate::internal::wakeup::{Check, check_until_done};

/// The znode layout of a [`DoubleBarrier`](crate::DoubleBarrier). All members must use the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum BarrierLayout {
    /// Curator's `DistributedDoubleBarrier`, which is compatible with kazoo's. Do not reuse the path until
    /// all members have left.
    #[default]
    Curator,
    /// kazoo's `DoubleBarrier`, which is compatible with Curator's and has the same restriction.
    ///
    /// kazoo resets the barrier when the first member leaves, so a member that is disconnected at that moment
    /// can wait forever. Use [`enter_within`](crate::DoubleBarrier::enter_within) if kazoo clients participate.
    Kazoo,
    /// One directory per round, so the next round can start while slow members leave the previous one.
    /// Specific to this crate.
    Generations,
}

/// What happens to a member that arrives after the barrier is full, in the Curator and kazoo layouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum LateArrivalPolicy {
    /// Wait for the next round. A `ready` node left by a crashed round is removed.
    #[default]
    Wait,
    /// Enter immediately, as Curator does. Fewer than the required members may then be inside together.
    Enter,
}

const READY: &str = "ready";

/// The settings shared by all rounds of a barrier.
#[derive(Debug, Clone)]
pub(super) struct Rounds {
    pub path: String,
    pub members: usize,
    pub layout: BarrierLayout,
    pub late_arrivals: LateArrivalPolicy,
}

/// One round.
#[derive(Debug, Clone)]
pub(super) struct Round {
    rounds: Rounds,
    /// Directory of the members.
    dir: String,
    ready: String,
    /// Its number, in the layout `Generations`.
    generation: Option<u64>,
}

/// How waiting for the others ended.
pub(super) enum Gathered {
    /// All members have arrived.
    Complete {
        /// czxid of the node `ready`.
        ready: i64,
    },
    /// The round was complete without us.
    TooLate,
}

impl Rounds {
    /// The round that can be joined now.
    pub async fn current(&self, client: &Client) -> Result<Round> {
        if self.layout != BarrierLayout::Generations {
            return Ok(self.round(self.path.clone(), None));
        }
        loop {
            match self.generation(client).await {
                Ok(Some((generation, _))) => {
                    let dir = child(&self.path, &generation.to_string());
                    return Ok(self.round(dir, Some(generation)));
                }
                Ok(None) => match client.create(&self.path, "0").parents(Parents::Persistent).await {
                    Err(error) if !error.is_node_exists() => recover(client, error.into()).await?,
                    _ => {}
                },
                Err(error) => recover(client, error).await?,
            }
        }
    }

    fn round(&self, dir: String, generation: Option<u64>) -> Round {
        Round { rounds: self.clone(), ready: child(&dir, READY), dir, generation }
    }

    /// Reads the current generation and the version of its node.
    async fn generation(&self, client: &Client) -> Result<Option<(u64, i32)>> {
        let Some((data, stat)) = client.get(&self.path).optional().await? else { return Ok(None) };
        let text = std::str::from_utf8(&data).unwrap_or("?");
        // The data is empty if the node was created as a parent.
        let number = if text.is_empty() { Some(0) } else { text.parse().ok() };
        let number = number.filter(|number| *number < u64::MAX);
        let number = number
            .ok_or_else(|| RecipeError::BadData(format!("{}: invalid generation number", self.path)))?;
        Ok(Some((number, stat.version)))
    }
}

impl Round {
    /// Creates our node. Cancel safe.
    pub async fn join(&self, client: &Client, id: &Bytes) -> Result<Contender> {
        let guid = match self.rounds.layout {
            BarrierLayout::Kazoo => client.guid().replace('-', ""),
            BarrierLayout::Curator | BarrierLayout::Generations => client.guid(),
        };
        let parents = match self.rounds.layout {
            BarrierLayout::Kazoo => Parents::Persistent,
            BarrierLayout::Curator | BarrierLayout::Generations => Parents::Container,
        };
        // The whole name is the GUID: all but its last character protects the create.
        let (prefix, last) = guid.split_at(guid.len() - 1);
        let path = child(&self.dir, last);
        let create = client.create(&path, id.clone()).ephemeral().parents(parents).protected_by(prefix);
        let created = create.await?;
        Ok(Contender::adopt(client, created.path, created.stat.czxid))
    }

    /// Paths of the members now, in order of their names.
    pub async fn members(&self, client: &Client) -> Result<Vec<String>> {
        let names = list(client, &self.dir).await?;
        let members = names.into_iter().filter(|name| name != READY);
        let mut members: Vec<_> = members.map(|name| child(&self.dir, &name)).collect();
        members.sort_unstable();
        Ok(members)
    }

    /// Waits until all members are there. Cancel safe.
    pub async fn gather(&self, client: &Client, member: &Contender) -> Result<Gathered> {
        Ok(check_until_done!(client, member.detect_expiry(self.check(client, member).await)))
    }

    async fn check(&self, client: &Client, member: &Contender) -> Result<Check<Gathered>> {
        // Read the generation first. If it has ended and `ready` is missing afterwards, its members have all
        // left and we were not one of them.
        let generation = match self.generation {
            Some(_) => self.rounds.generation(client).await?,
            None => None,
        };
        let (ready, opened) = client.exists(&self.ready).watched().await?;
        if let Some(ready) = ready {
            // A `ready` older than our node belongs to an earlier or crashed round.
            let ours = member.czxid.is_some_and(|czxid| czxid < ready.czxid);
            let enter = self.generation.is_none() && self.rounds.late_arrivals == LateArrivalPolicy::Enter;
            return Ok(Check::Done(match ours || enter {
                true => Gathered::Complete { ready: ready.czxid },
                false => Gathered::TooLate,
            }));
        }
        if generation.map(|(number, _)| number) != self.generation {
            return Ok(Check::Done(Gathered::TooLate));
        }
        let (own, gone) = client.exists(&member.path).watched().await?;
        let members = self.members(client).await?;
        if own.is_none() || !members.contains(&member.path) {
            return Err(RecipeError::NodeDeleted);
        }
        client.gate("barrier.looked").await;
        if members.len() < self.rounds.members {
            return Ok(Check::Wait(vec![opened, gone]));
        }
        self.complete(client, &members, generation).await?;
        Ok(Check::Again)
    }

    /// Creates `ready`. A conflict or a departed member shows up in the next check.
    async fn complete(
        &self,
        client: &Client,
        members: &[String],
        generation: Option<(u64, i32)>,
    ) -> Result<()> {
        // Members that have withdrawn since the listing must not count.
        let checked = members.iter().take(self.rounds.members);
        let multi = checked.fold(client.multi(), |multi, member| multi.check(member, None));
        let multi = multi.create(&self.ready, "", Mode::Persistent);
        let completed = match generation {
            None => multi.commit().await,
            Some((generation, version)) => {
                let next = (generation + 1).to_string();
                let completed = multi.set(&self.rounds.path, next, Some(version)).commit().await;
                if completed.is_ok() {
                    self.sweep(client, generation).await?;
                }
                completed
            }
        };
        match completed {
            Err(error) if !is_conflict(&error) => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Removes older generations whose members all died inside.
    async fn sweep(&self, client: &Client, generation: u64) -> Result<()> {
        let (names, _) = client.children(&self.rounds.path).await?;
        let older = |name: &String| name.parse::<u64>().is_ok_and(|number| number < generation);
        let sweeps = names.into_iter().filter(older).map(|name| async move {
            let round = self.rounds.round(child(&self.rounds.path, &name), None);
            if round.members(client).await?.is_empty() {
                let _ = client.delete(&round.ready).await;
                let _ = client.delete(&round.dir).await;
            }
            Ok(())
        });
        client.pipeline(sweeps).try_collect().await
    }

    /// Waits until the round that was complete without us is over. Our node is gone already.
    pub async fn until_over(&self, client: &Client) -> Result<()> {
        if self.generation.is_some() {
            // The next generation can be joined immediately. Our create may have recreated the old directory.
            let _ = client.delete(&self.dir).await;
            return Ok(());
        }
        check_until_done!(client, self.check_over(client));
        Ok(())
    }

    async fn check_over(&self, client: &Client) -> Result<Check<()>> {
        let (ready, closed) = client.exists(&self.ready).watched().await?;
        let Some(ready) = ready else { return Ok(Check::Done(())) };
        let (names, _, changed) = match client.children(&self.dir).watched().await {
            Err(error) if error.is_no_node() => return Ok(Check::Done(())),
            children => children?,
        };
        if names.iter().any(|name| name != READY) {
            return Ok(Check::Wait(vec![closed, changed]));
        }
        // The member responsible for removing it has crashed.
        self.remove_ready(client, &ready).await?;
        Ok(Check::Again)
    }

    /// Removes the round's nodes after its last member has left. `ready` is the czxid of its `ready` node.
    pub async fn close(&self, client: &Client, ready: i64) -> Result<()> {
        if let Some(stat) = client.exists(&self.ready).await?.filter(|stat| stat.czxid == ready) {
            self.remove_ready(client, &stat).await?;
        }
        if self.generation.is_some() {
            match client.delete(&self.dir).await {
                Err(error) if !error.is_no_node() && !error.is_not_empty() => return Err(error.into()),
                _ => {}
            }
        }
        Ok(())
    }

    /// Deletes only this incarnation of `ready`. Every round reuses the name and starts at version 0, so a
    /// late delete could hit the next round and block its members. A preceding write reveals the czxid and
    /// gives the node a distinct version.
    async fn remove_ready(&self, client: &Client, ready: &Stat) -> Result<()> {
        let touched = client.set(&self.ready, "").version(ready.version).await;
        let removed = match touched {
            Ok(stat) if stat.czxid == ready.czxid => client.delete(&self.ready).version(stat.version).await,
            other => other.map(drop),
        };
        match removed {
            Err(error) if !error.is_no_node() && !error.is_bad_version() => Err(error.into()),
            _ => Ok(()),
        }
    }
}
