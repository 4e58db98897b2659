//! Tracks one connection's requests while the replica processes them, for latency and large-request accounting.

use std::collections::VecDeque;

/// A request that awaits its reply. It is packed because every connection has room for one.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
#[repr(Rust, packed(4))]
pub(super) struct PendingRequest {
    pub(super) arrived_us: u64,
    pub(super) write: bool,
    /// Bytes charged against `largeRequestMaxBytes`.
    pub(super) large_bytes: u32,
    /// What it adds to the charge for unanswered large writes.
    pub(super) charge: u32,
}

/// Run-length encoded queue of requests in reply order. A client with one request in flight causes no allocation.
#[derive(Debug, Default)]
pub(super) struct PendingRequests {
    oldest: Run,
    /// `None` rather than empty.
    #[allow(clippy::box_collection)] // 8 bytes instead of 32 for an idle connection
    newer: Option<Box<VecDeque<Run>>>,
}

#[derive(Debug, Default)]
struct Run {
    request: PendingRequest,
    count: u32,
}

impl PendingRequests {
    pub(super) fn push(&mut self, request: PendingRequest) {
        let last = self.newer.as_mut().and_then(|newer| newer.back_mut()).unwrap_or(&mut self.oldest);
        if last.count == 0 || last.request == request {
            *last = Run { request, count: last.count + 1 };
        } else {
            self.newer.get_or_insert_default().push_back(Run { request, count: 1 });
        }
    }

    /// Removes the oldest request.
    pub(super) fn pop(&mut self) -> Option<PendingRequest> {
        let request = self.oldest.request;
        self.oldest.count = self.oldest.count.checked_sub(1)?;
        if self.oldest.count == 0
            && let Some(newer) = &mut self.newer
        {
            self.oldest = newer.pop_front().unwrap_or_default();
            if newer.is_empty() {
                self.newer = None;
            }
        }
        Some(request)
    }

    /// Sum of [`PendingRequest::large_bytes`].
    pub(super) fn large_bytes(&self) -> i64 {
        let runs = self.newer.iter().flat_map(|newer| newer.iter()).chain([&self.oldest]);
        runs.map(|run| i64::from(run.count) * i64::from(run.request.large_bytes)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_dequeued_in_order_and_free_their_memory() {
        let requests =
            [(1, true, 7), (1, true, 7), (1, false, 0), (2, false, 0), (2, false, 0), (3, true, 9)].map(
                |(arrived_us, write, large_bytes)| PendingRequest {
                    arrived_us,
                    write,
                    large_bytes,
                    charge: large_bytes,
                },
            );
        let mut pending = PendingRequests::default();
        for round in 0..2 {
            requests.into_iter().for_each(|request| pending.push(request));
            assert_eq!(pending.newer.as_ref().map(|newer| newer.len()), Some(3), "round {round}");
            assert_eq!(pending.large_bytes(), 23);
            assert_eq!(std::iter::from_fn(|| pending.pop()).collect::<Vec<_>>(), requests);
            assert!(pending.newer.is_none());
            assert_eq!(pending.large_bytes(), 0);
        }
    }

    #[test]
    fn one_request_at_a_time_does_not_allocate() {
        let mut pending = PendingRequests::default();
        for arrived_us in 0..3 {
            let request = PendingRequest { arrived_us, write: true, ..PendingRequest::default() };
            pending.push(request);
            assert!(pending.newer.is_none());
            assert_eq!(pending.pop(), Some(request));
            assert_eq!(pending.pop(), None);
        }
    }
}
