//! Load balancers, which choose the instance that receives a call.

mod consistent_hash;
mod least_active;
mod load;
mod random;
mod round_robin;
mod shortest_response;
mod sticky;
#[cfg(test)]
mod tests;
mod tried;

use std::borrow::Cow;

pub use consistent_hash::ConsistentHash;
pub use least_active::LeastActive;
pub use load::{InFlight, Load};
pub use random::Random;
pub use round_robin::RoundRobin;
pub use shortest_response::ShortestResponse;
pub use sticky::Sticky;
pub use tried::Tried;

/// The weight of an instance that declares none.
pub const DEFAULT_WEIGHT: u32 = 100;

/// A call that is about to be made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[must_use]
pub struct Call<'a> {
    pub(crate) method: &'a str,
    pub(crate) key: Option<&'a str>,
    /// Dubbo's `hash.nodes`.
    pub(crate) hash_nodes: Option<u32>,
    pub(crate) now_ms: i64,
    pub(crate) tag: &'a str,
    pub(crate) force_tag: Option<bool>,
    pub(crate) arguments: &'a [&'a str],
    pub(crate) attachments: &'a [(&'a str, &'a str)],
}

impl<'a> Call<'a> {
    /// A call of `method`, which may be empty if the service has only one.
    pub fn new(method: &'a str) -> Self {
        Call { method, ..Call::default() }
    }

    /// Sets the key for [`ConsistentHash`]: calls with the same key go to the same candidate.
    pub fn key(mut self, key: &'a str) -> Self {
        self.key = Some(key);
        self
    }

    /// Routes a Dubbo call to the providers with this tag. Defaults to the consumer's `dubbo.tag`.
    pub fn tag(mut self, tag: &'a str) -> Self {
        self.tag = tag;
        self
    }

    /// Whether a tagged Dubbo call must not fall back to untagged providers. Defaults to the consumer's
    /// `dubbo.force.tag`.
    pub fn force_tag(mut self, force: bool) -> Self {
        self.force_tag = Some(force);
        self
    }

    /// Sets the arguments, as text, that Dubbo's conditions test with `arguments[i]`.
    pub fn arguments(mut self, arguments: &'a [&'a str]) -> Self {
        self.arguments = arguments;
        self
    }

    /// Sets the names and values that Dubbo's conditions test with `attachments[name]`. `dubbo.tag` and
    /// `dubbo.force.tag` among them take effect unless [`tag`](Call::tag) or [`force_tag`](Call::force_tag) is set.
    pub fn attachments(mut self, attachments: &'a [(&'a str, &'a str)]) -> Self {
        self.attachments = attachments;
        self
    }

    /// Names are case-insensitive, because Triple sends attachments as HTTP/2 headers.
    #[cfg(feature = "dubbo")]
    pub(crate) fn attachment(&self, name: &str) -> Option<&'a str> {
        self.attachments.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| *value)
    }

    /// Sets the time for warm-up weights, in milliseconds since the Unix epoch.
    pub fn at(mut self, now_ms: i64) -> Self {
        self.now_ms = now_ms;
        self
    }
}

/// An immutable list of candidates. A change of instances produces a new list.
pub trait Candidates {
    /// Identifies the list: lists with equal IDs have the same candidates in the same order.
    fn id(&self) -> u64;
    /// Number of candidates.
    fn len(&self) -> usize;
    /// Whether the list is empty.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// A key that identifies a candidate across lists: `host:port` or an ID. `at` must be less than
    /// [`len`](Candidates::len).
    fn address(&self, at: usize) -> &str;
    /// The weight for this call; 0 means that it is chosen only if all are 0.
    fn weight(&self, at: usize, call: &Call<'_>) -> u32;
    /// Whether all weights are known to be equal, so that a balancer need not read them.
    fn has_equal_weights(&self) -> bool {
        false
    }
    /// The candidate's call statistics.
    fn load(&self, at: usize) -> &Load;
}

/// A load-balancing strategy. Share one instance among all calls to a service, because some strategies are stateful.
pub trait LoadBalance: Send + Sync {
    /// Returns the index of the chosen candidate, or `None` if the list is empty. Must not block.
    fn choose(&self, from: &dyn Candidates, call: &Call<'_>) -> Option<usize>;
}

/// Allocates a list ID.
pub(crate) fn next_list_id() -> u64 {
    use std::sync::atomic::{AtomicU64, Ordering};
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// A filtered view of a list.
pub(crate) struct Subset<'a> {
    of: &'a dyn Candidates,
    indices: Cow<'a, [usize]>,
    id: u64,
}

#[derive(Debug)]
pub(crate) struct Selection {
    /// The ID of the list.
    pub list: u64,
    indices: Vec<usize>,
    id: u64,
}

impl<'a> Subset<'a> {
    pub fn new(of: &'a dyn Candidates, wanted: impl Fn(usize) -> bool) -> Self {
        let indices: Vec<usize> = (0..of.len()).filter(|at| wanted(*at)).collect();
        // FNV-1a over the list ID and the indices.
        let words = std::iter::once(of.id()).chain(indices.iter().map(|at| *at as u64));
        let id = words
            .fold(0xcbf2_9ce4_8422_2325_u64, |hash, word| (hash ^ word).wrapping_mul(0x0000_0100_0000_01b3));
        Subset { of, indices: indices.into(), id }
    }

    /// What it takes to make this subset again without a pass over the list.
    pub fn into_selection(self) -> Selection {
        Selection { list: self.of.id(), indices: self.indices.into_owned(), id: self.id }
    }

    pub fn from_selection(of: &'a dyn Candidates, selection: &'a Selection) -> Self {
        assert_eq!(of.id(), selection.list, "a selection belongs to one list");
        Subset { of, indices: Cow::Borrowed(&selection.indices), id: selection.id }
    }

    /// Maps an index of the subset to the underlying list.
    pub fn original_index(&self, at: usize) -> Option<usize> {
        self.indices.get(at).copied()
    }
}

impl Candidates for Subset<'_> {
    fn id(&self) -> u64 {
        self.id
    }

    fn len(&self) -> usize {
        self.indices.len()
    }

    fn address(&self, at: usize) -> &str {
        self.of.address(self.indices[at])
    }

    fn weight(&self, at: usize, call: &Call<'_>) -> u32 {
        self.of.weight(self.indices[at], call)
    }

    fn has_equal_weights(&self) -> bool {
        self.of.has_equal_weights()
    }

    fn load(&self, at: usize) -> &Load {
        self.of.load(self.indices[at])
    }
}

/// The weight of an instance that started `uptime_ms` ago. It grows linearly to `weight` over `warmup_ms`, with
/// Dubbo's 32-bit float rounding. Without a warm-up, the uptime is ignored; Dubbo gives weight 1 for a negative one.
pub fn warming_up(weight: u32, uptime_ms: i64, warmup_ms: u32) -> u32 {
    if weight == 0 || warmup_ms == 0 || uptime_ms == 0 || uptime_ms >= i64::from(warmup_ms) {
        return weight;
    }
    if uptime_ms < 0 {
        // Clock skew.
        return 1;
    }
    let grown = uptime_ms as f32 / (warmup_ms as f32 / weight as f32);
    (grown as u32).clamp(1, weight)
}
