//! Which clients the server accepts. An ensemble member without a leader serves none, or only read-only ones.

use std::sync::atomic::{AtomicU64, Ordering};

use super::{Command, Net};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Serving {
    /// Only four-letter words are answered; other connections are closed.
    Closed = 0,
    /// As [`Serving::Closed`], but connections with a session stay open. All their requests go to the replica, which
    /// answers none until the mode is [`Serving::All`] again.
    Holding = 3,
    All = 1,
    /// Only clients that allow read-only mode are served. Requests that need a leader fail with `NOT_READ_ONLY`.
    ReadOnly = 2,
}

/// A period with one serving mode, not counting holds. Connections do not outlive it, because the tree and sessions may be replaced next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ServingGeneration(u32);

impl ServingGeneration {
    /// The generation of a connection that has not sent its connect request.
    pub(super) const NONE: ServingGeneration = ServingGeneration(0);
}

/// The current mode and generation, shared by all threads.
#[derive(Debug)]
pub(crate) struct ServingState(AtomicU64);

impl ServingState {
    pub(crate) fn new(serving: Serving) -> Self {
        ServingState(AtomicU64::new(pack(ServingGeneration(1), serving)))
    }

    pub(crate) fn serving(&self) -> Serving {
        self.get().1
    }

    pub(super) fn get(&self) -> (ServingGeneration, Serving) {
        unpack(self.0.load(Ordering::Acquire))
    }

    /// Changes the mode. Returns whether that started a new generation.
    fn set(&self, serving: Serving) -> bool {
        let is_new = |before| {
            before != serving
                && !matches!(
                    (before, serving),
                    (Serving::All, Serving::Holding) | (Serving::Holding, Serving::All)
                )
        };
        let next = |now| {
            let (ServingGeneration(generation), before) = unpack(now);
            Some(pack(ServingGeneration(generation.wrapping_add(u32::from(is_new(before))).max(1)), serving))
        };
        self.0
            .try_update(Ordering::AcqRel, Ordering::Acquire, next)
            .is_ok_and(|before| is_new(unpack(before).1))
    }
}

fn pack(ServingGeneration(generation): ServingGeneration, serving: Serving) -> u64 {
    u64::from(generation) << 8 | serving as u64
}

fn unpack(packed: u64) -> (ServingGeneration, Serving) {
    let serving = match packed & 0xff {
        1 => Serving::All,
        2 => Serving::ReadOnly,
        3 => Serving::Holding,
        _ => Serving::Closed,
    };
    (ServingGeneration((packed >> 8) as u32), serving)
}

impl Net {
    /// Changes the serving mode. Except in a hold, connections with a session lose access to the tree immediately and are
    /// closed soon after, so call this before replacing the tree. Requests they have already submitted may still reach
    /// the replica.
    ///
    /// In [`Serving::ReadOnly`], `closeSession` is the only write that reaches the replica, and new sessions must be
    /// local.
    pub(crate) fn serve(&self, serving: Serving) {
        if self.serving.set(serving) {
            self.inboxes.iter().for_each(|inbox| inbox.command(Command::NewGeneration));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_starts_a_generation() {
        let state = ServingState::new(Serving::Closed);
        assert_eq!(state.get(), (ServingGeneration(1), Serving::Closed));
        assert!(!state.set(Serving::Closed));
        assert_eq!(state.get(), (ServingGeneration(1), Serving::Closed));
        assert!(state.set(Serving::ReadOnly));
        assert_eq!(state.get(), (ServingGeneration(2), Serving::ReadOnly));
        assert!(state.set(Serving::All));
        assert_eq!(state.get(), (ServingGeneration(3), Serving::All));
        assert!(!state.set(Serving::Holding) && !state.set(Serving::All), "connections outlive a hold");
        assert!(!state.set(Serving::Holding) && state.set(Serving::Closed));
        assert_eq!(state.get(), (ServingGeneration(4), Serving::Closed));
        state.0.store(pack(ServingGeneration(u32::MAX), Serving::All), Ordering::Release);
        assert!(state.set(Serving::Closed));
        assert_eq!(state.get(), (ServingGeneration(1), Serving::Closed), "generation 0 is reserved");
    }
}
