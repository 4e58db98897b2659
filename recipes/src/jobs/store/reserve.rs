//! The reserve: nodes that hold some room on the server, so that a backlog cannot take what it needs to run.
//!
//! A master or worker that the server refuses deletes a piece, the last one first. A submission needs the last piece, so no new job
//! takes that room.

use std::time::Duration;

use bytes::Bytes;
use zk_client::{Mode, OneShot, Result, Stat};

use super::{FINISHED, MASTER, RESERVE, Store, or_default, retrying};
use crate::internal::retry::is_conflict;

pub(crate) const PIECES: usize = 16;
static PIECE: [u8; 2048] = [b' '; 2048];
pub(crate) const RESERVE_BYTES: usize = PIECES * PIECE.len();

/// The pieces that a worker's registration must leave, so that jobs can still run.
pub(crate) const PIECES_FOR_JOBS: usize = 4;

/// The master looks for jobs to delete once a second.
const TIME_TO_MAKE_ROOM: Duration = Duration::from_secs(2);

/// The room that restoring the reserve needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Room {
    Any,
    /// For whoever cannot tell why a piece was released, and must not take back the room that this has just made.
    ForJobToo,
}

impl Store {
    fn piece(&self, number: usize) -> String {
        self.path(&[RESERVE, &number.to_string()])
    }

    /// Exists while the reserve is whole.
    pub fn last_piece(&self) -> String {
        self.piece(PIECES - 1)
    }

    /// The watch fires when a submitter [asks for room](Store::ask_for_room).
    pub async fn watch_reserve(&self) -> Result<(Option<Stat>, Option<OneShot>)> {
        let path = self.path(&[RESERVE]);
        or_default(
            retrying!(self, self.client.exists(&path).watched()).map(|(stat, changed)| (stat, Some(changed))),
        )
    }

    /// Tells the master that the server has refused a submission, and gives it the time to delete finished jobs. Returns false at once
    /// if there is no master, or it knows of no such job.
    pub async fn ask_for_room(&self) -> Result<bool> {
        let [master, finished, reserve] = [MASTER, FINISHED, RESERVE].map(|node| self.path(&[node]));
        let (master, finished) = or_default(tokio::try_join!(self.stat(&master), self.stat(&finished)))?;
        let can_help = master.is_some() && finished.is_some_and(|stat| stat.num_children > 0);
        let has_asked = can_help && or_default(retrying!(self, self.client.set(&reserve, "")).map(|_| true))?;
        if has_asked {
            tokio::time::sleep(TIME_TO_MAKE_ROOM).await;
        }
        Ok(has_asked)
    }

    /// Creates the missing pieces, all or none. The queue must exist.
    pub async fn restore_reserve(&self, room: Room) -> Result<()> {
        let dir = self.path(&[RESERVE]);
        let (names, mut multi) = match retrying!(self, self.client.children(&dir)) {
            Err(error) if error.is_no_node() => {
                (None, self.client.multi().create(&dir, "", Mode::Persistent))
            }
            listed => (Some(listed?.0), self.client.multi()),
        };
        let exists = |number: &usize| names.iter().flatten().any(|name| *name == number.to_string());
        for number in (0..PIECES).filter(|number| !exists(number)) {
            multi = multi.create(&self.piece(number), Bytes::from_static(&PIECE), Mode::Persistent);
        }
        if multi.is_empty() {
            return Ok(());
        } else if names.is_some() && room == Room::ForJobToo {
            let probe = self.task(&self.with_nonce(RESERVE));
            multi = multi.create(&probe, Bytes::from_static(&PIECE), Mode::Persistent).delete(&probe, None);
        }
        match multi.commit().await {
            Err(error) if !is_conflict(&error) && !self.is_transient(&error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Deletes the last piece, unless only `kept` are left. Returns whether it has made room.
    pub async fn release_reserve(&self, kept: usize) -> Result<bool> {
        let names = or_default(self.list(&[RESERVE]).await)?;
        let Some(last) = (kept..PIECES).rfind(|number| names.contains(&number.to_string())) else {
            return Ok(false);
        };
        let path = self.piece(last);
        or_default(retrying!(self, self.client.delete(&path).if_exists()).map(|()| true))
    }
}
