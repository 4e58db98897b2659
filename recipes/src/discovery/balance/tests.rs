//! Tests the load balancers: weight distribution, selection order and key placement.

use std::collections::HashMap;
use std::sync::Arc;

use super::*;

struct List {
    id: u64,
    of: Vec<(String, u32, Arc<Load>)>,
}

impl List {
    fn new(weights: impl IntoIterator<Item = u32>) -> Self {
        let of = weights.into_iter().enumerate();
        let of = of.map(|(i, weight)| (format!("10.0.0.{}:20880", i + 1), weight, Arc::default())).collect();
        List { id: next_list_id(), of }
    }

    fn without(&self, at: usize) -> Self {
        let mut of = self.of.clone();
        of.remove(at);
        List { id: next_list_id(), of }
    }
}

impl Candidates for List {
    fn id(&self) -> u64 {
        self.id
    }

    fn len(&self) -> usize {
        self.of.len()
    }

    fn address(&self, at: usize) -> &str {
        &self.of[at].0
    }

    fn weight(&self, at: usize, _: &Call<'_>) -> u32 {
        self.of[at].1
    }

    fn load(&self, at: usize) -> &Load {
        &self.of[at].2
    }
}

const CALL: Call<'static> = Call {
    method: "m",
    key: None,
    hash_nodes: None,
    now_ms: 0,
    tag: "",
    force_tag: None,
    arguments: &[],
    attachments: &[],
};

fn all_balancers() -> Vec<Box<dyn LoadBalance>> {
    vec![
        Box::new(Random::seeded(1)),
        Box::new(RoundRobin::default()),
        Box::new(LeastActive::seeded(1)),
        Box::new(ShortestResponse::seeded(1)),
        Box::new(ConsistentHash::default()),
        Box::new(Sticky::new(RoundRobin::default())),
    ]
}

#[test]
fn every_balancer_handles_empty_and_single_candidate_lists() {
    for balancer in all_balancers() {
        assert_eq!(balancer.choose(&List::new([]), &CALL), None);
        assert_eq!(balancer.choose(&List::new([0]), &CALL), Some(0));
        assert_eq!(balancer.choose(&List::new([]), &CALL), None);
    }
}

#[test]
fn random_follows_weights_and_is_deterministic_for_a_seed() {
    let (list, n) = (List::new([100, 200, 700, 0]), 10_000_u32);
    let random = Random::seeded(7);
    let choices: Vec<_> = (0..n).filter_map(|_| random.choose(&list, &CALL)).collect();
    for (at, share) in [0.1, 0.2, 0.7, 0.0].into_iter().enumerate() {
        let count = choices.iter().filter(|chosen| **chosen == at).count() as f64;
        let sigma = (f64::from(n) * share * (1.0 - share)).sqrt();
        assert!((count - f64::from(n) * share).abs() <= 3.0 * sigma, "{at}: {count}");
    }
    let again = Random::seeded(7);
    assert!(choices.iter().all(|chosen| again.choose(&list, &CALL) == Some(*chosen)));
    let unweighted = List::new([0, 0, 0]);
    let mut seen: Vec<_> = (0..100).filter_map(|_| random.choose(&unweighted, &CALL)).collect();
    seen.sort_unstable();
    seen.dedup();
    assert_eq!(seen, [0, 1, 2], "with all weights zero, every candidate is chosen");
}

#[test]
fn weighted_round_robin_interleaves_smoothly() {
    let (list, robin) = (List::new([5, 1, 1, 0]), RoundRobin::default());
    let turns: Vec<_> = (0..7).filter_map(|_| robin.choose(&list, &CALL)).collect();
    assert_eq!(turns, [0, 0, 1, 0, 2, 0, 0], "nginx's example");
    let other = Call::new("other");
    assert_eq!(robin.choose(&list, &other), Some(0), "each method has its own rotation");
    // The remaining candidates retain their credit when one is removed.
    let robin = RoundRobin::default();
    let equal = List::new([1, 1, 1]);
    assert_eq!(robin.choose(&equal, &CALL), Some(0));
    let left: Vec<_> = (0..4).filter_map(|_| robin.choose(&equal.without(2), &CALL)).collect();
    assert_eq!(left, [1, 1, 0, 1]);
}

#[test]
fn least_active_prefers_idle_and_shortest_response_prefers_fast_candidates() {
    let list = List::new([1, 1, 1]);
    let calls = [list.of[0].2.begin(), list.of[2].2.begin()];
    assert_eq!(LeastActive::seeded(1).choose(&list, &CALL), Some(1));
    drop(calls);
    assert_eq!(list.load(0).active(), 0);

    for (at, micros) in [(0, 300), (1, 100), (2, 200)] {
        list.load(at).record(micros);
    }
    let shortest = ShortestResponse::seeded(1);
    assert_eq!(shortest.choose(&list, &CALL), Some(1));
    let _calls = [list.of[1].2.begin(), list.of[1].2.begin()];
    assert_eq!(shortest.choose(&list, &CALL), Some(2), "100 us times 3 exceeds 200 us");
}

#[test]
fn shortest_response_does_not_favour_a_candidate_that_never_replies() {
    let (list, shortest) = (List::new([1, 1]), ShortestResponse::seeded(1));
    let _hanging = list.of[0].2.begin();
    assert_eq!(shortest.choose(&list, &CALL), Some(1), "in-flight calls count before the first success");
    list.load(1).record(100);
    assert_eq!(shortest.choose(&list, &CALL), Some(1), "100 us times 2 exceeds 100 us");
    let _others: Vec<_> = (0..3).map(|_| list.of[1].2.begin()).collect();
    assert_eq!(shortest.choose(&list, &CALL), Some(0));
}

#[test]
fn shortest_response_probes_a_previously_slow_candidate() {
    let (list, shortest) = (List::new([1, 1]), ShortestResponse::seeded(1));
    list.load(0).record(1_000_000);
    list.load(1).record(1000);
    let turn = (0..10_000).position(|_| shortest.choose(&list, &CALL) == Some(0));
    assert!(turn.is_some_and(|turn| turn > 500), "{turn:?}");
    assert_eq!(shortest.choose(&list, &CALL), Some(1), "only a single probe is sent");
    (0..100).for_each(|_| list.load(0).record(10));
    assert_eq!(shortest.choose(&list, &CALL), Some(0), "old latency samples decay");
}

#[test]
fn random_tolerates_weights_that_change_during_selection() {
    struct Shrinking(List, std::cell::Cell<u32>);
    impl Candidates for Shrinking {
        fn id(&self) -> u64 {
            self.0.id
        }
        fn len(&self) -> usize {
            self.0.len()
        }
        fn address(&self, at: usize) -> &str {
            self.0.address(at)
        }
        fn weight(&self, _: usize, _: &Call<'_>) -> u32 {
            self.1.replace(self.1.get() / 2)
        }
        fn load(&self, at: usize) -> &Load {
            self.0.load(at)
        }
    }
    let random = Random::seeded(1);
    let list = || Shrinking(List::new([1, 1]), std::cell::Cell::new(1000));
    assert!((0..100).all(|_| random.choose(&list(), &CALL).is_some()));
}

#[test]
fn consistent_hash_places_keys_like_dubbo() {
    // Computed from Dubbo's algorithm with an independent MD5 implementation.
    let expected =
        [("", 3), ("a", 1), ("alice", 0), ("bob", 4), ("carol", 3), ("dave", 3), ("中文", 1), ("42", 1)];
    let (list, hash) = (List::new([1; 5]), ConsistentHash::default());
    for (key, at) in expected {
        assert_eq!(hash.choose(&list, &CALL.key(key)), Some(at), "{key}");
    }
}

#[test]
fn consistent_hash_moves_only_the_keys_of_a_removed_candidate() {
    let (list, hash, n) = (List::new([1; 10]), ConsistentHash::default(), 5_000);
    let address_for = |list: &List, key: usize| {
        let key = format!("key-{key}");
        hash.choose(list, &CALL.key(&key)).map(|at| list.address(at).to_owned()).unwrap()
    };
    let before: Vec<_> = (0..n).map(|key| address_for(&list, key)).collect();
    let mut counts = HashMap::new();
    before.iter().for_each(|address| *counts.entry(address).or_insert(0) += 1);
    assert!(counts.len() == 10 && counts.values().all(|count| *count < n / 5), "{counts:?}");
    let gone = list.address(3).to_owned();
    let fewer = list.without(3);
    for (key, address) in before.iter().enumerate().filter(|(_, address)| **address != gone) {
        assert_eq!(address_for(&fewer, key), *address);
    }
}

#[test]
fn sticky_reuses_a_candidate_until_it_is_removed() {
    let (list, sticky) = (List::new([1, 1, 1]), Sticky::new(RoundRobin::default()));
    assert!((0..5).all(|_| sticky.choose(&list, &CALL) == Some(0)));
    assert_eq!(sticky.choose(&list.without(0), &CALL), Some(0), "10.0.0.2 is next in the rotation");
    assert_eq!(sticky.choose(&list, &CALL), Some(1));
}

#[test]
fn a_subset_maps_indices_and_has_a_stable_id() {
    let list = List::new([1, 2, 3]);
    let some = Subset::new(&list, |at| at != 1);
    assert_eq!((some.len(), some.address(1), some.weight(1, &CALL)), (2, "10.0.0.3:20880", 3));
    assert_eq!((some.original_index(1), some.original_index(2)), (Some(2), None));
    assert_ne!(some.id(), Subset::new(&list, |at| at != 2).id());
    assert_eq!(some.id(), Subset::new(&list, |at| at != 1).id());
}

#[test]
fn weights_grow_while_warming_up() {
    let minute = 60_000;
    assert_eq!(warming_up(100, 0, 10 * 60_000), 100);
    assert_eq!(warming_up(100, minute, 10 * 60_000), 10);
    assert_eq!(warming_up(100, 1, 10 * 60_000), 1, "at least 1");
    assert_eq!(warming_up(100, 10 * minute - 1, 10 * 60_000), 99);
    assert_eq!(warming_up(100, 10 * minute, 10 * 60_000), 100);
    assert_eq!(warming_up(100, -5, 10 * 60_000), 1, "the provider's clock is ahead");
    assert_eq!(warming_up(100, -15 * minute, 0), 100, "clock ahead, no warm-up");
    assert_eq!(warming_up(0, minute, 10 * 60_000), 0);
}

#[test]
fn round_robin_restores_the_share_of_a_candidate_that_retries_excluded() {
    let (list, robin) = (List::new([1, 1, 1]), RoundRobin::default());
    let others = Subset::new(&list, |at| at != 0);
    let mut retries = 0;
    for _ in 0..3000 {
        if robin.choose(&list, &CALL) == Some(0) {
            robin.choose(&others, &CALL).unwrap();
            retries += 1;
        }
    }
    assert_eq!(retries, 1000);
    let turns = (0..30).filter(|_| robin.choose(&list, &CALL) == Some(0)).count();
    assert_eq!(turns, 10);
}
