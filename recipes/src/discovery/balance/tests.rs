//! INV-DB4 and the order of turns.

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

const CALL: Call<'static> =
    Call { method: "m", key: "", now_ms: 0, tag: "", force_tag: None, arguments: &[], attachments: &[] };

fn every() -> Vec<Box<dyn LoadBalance>> {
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
fn nothing_is_chosen_from_nothing_and_one_from_one() {
    for balancer in every() {
        assert_eq!(balancer.choose(&List::new([]), &CALL), None);
        assert_eq!(balancer.choose(&List::new([0]), &CALL), Some(0));
        assert_eq!(balancer.choose(&List::new([]), &CALL), None);
    }
}

#[test]
fn random_goes_by_weight_and_repeats_under_a_seed() {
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
    assert_eq!(seen, [0, 1, 2], "without weights each is chosen");
}

#[test]
fn turns_are_spread_evenly() {
    let (list, robin) = (List::new([5, 1, 1, 0]), RoundRobin::default());
    let turns: Vec<_> = (0..7).filter_map(|_| robin.choose(&list, &CALL)).collect();
    assert_eq!(turns, [0, 0, 1, 0, 2, 0, 0], "nginx's example");
    let other = Call::new("other");
    assert_eq!(robin.choose(&list, &other), Some(0), "methods do not disturb each other");
    // Who stays keeps its credit when somebody leaves.
    let robin = RoundRobin::default();
    let equal = List::new([1, 1, 1]);
    assert_eq!(robin.choose(&equal, &CALL), Some(0));
    let left: Vec<_> = (0..4).filter_map(|_| robin.choose(&equal.without(2), &CALL)).collect();
    assert_eq!(left, [1, 1, 0, 1]);
}

#[test]
fn the_idle_and_the_fast_get_more() {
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
    assert_eq!(shortest.choose(&list, &CALL), Some(2), "100 us times 3 is later than 200 us");
}

#[test]
fn who_never_answers_does_not_get_every_call() {
    let (list, shortest) = (List::new([1, 1]), ShortestResponse::seeded(1));
    let _hanging = list.of[0].2.begin();
    assert_eq!(shortest.choose(&list, &CALL), Some(1), "calls under way count before the first success");
    list.load(1).record(100);
    assert_eq!(shortest.choose(&list, &CALL), Some(1), "100 us times 2 is later than 100 us");
    let _others: Vec<_> = (0..3).map(|_| list.of[1].2.begin()).collect();
    assert_eq!(shortest.choose(&list, &CALL), Some(0));
}

#[test]
fn who_was_slow_once_gets_another_chance() {
    let (list, shortest) = (List::new([1, 1]), ShortestResponse::seeded(1));
    list.load(0).record(1_000_000);
    list.load(1).record(1000);
    let turn = (0..10_000).position(|_| shortest.choose(&list, &CALL) == Some(0));
    assert!(turn.is_some_and(|turn| turn > 500), "{turn:?}");
    assert_eq!(shortest.choose(&list, &CALL), Some(1), "one call at a time");
    (0..100).for_each(|_| list.load(0).record(10));
    assert_eq!(shortest.choose(&list, &CALL), Some(0), "what was long ago does not count");
}

#[test]
fn a_weight_may_change_while_it_is_looked_at() {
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
fn keys_are_placed_as_by_dubbo() {
    // Computed by the rule with another MD5.
    let expected =
        [("", 3), ("a", 1), ("alice", 0), ("bob", 4), ("carol", 3), ("dave", 3), ("中文", 1), ("42", 1)];
    let (list, hash) = (List::new([1; 5]), ConsistentHash::default());
    for (key, at) in expected {
        assert_eq!(hash.choose(&list, &CALL.key(key)), Some(at), "{key}");
    }
}

#[test]
fn only_the_keys_of_the_one_that_left_move() {
    let (list, hash, n) = (List::new([1; 10]), ConsistentHash::default(), 5_000);
    let place = |list: &List, key: usize| {
        let key = format!("key-{key}");
        hash.choose(list, &CALL.key(&key)).map(|at| list.address(at).to_owned()).unwrap()
    };
    let before: Vec<_> = (0..n).map(|key| place(&list, key)).collect();
    let mut counts = HashMap::new();
    before.iter().for_each(|address| *counts.entry(address).or_insert(0) += 1);
    assert!(counts.len() == 10 && counts.values().all(|count| *count < n / 5), "{counts:?}");
    let gone = list.address(3).to_owned();
    let fewer = list.without(3);
    for (key, address) in before.iter().enumerate().filter(|(_, address)| **address != gone) {
        assert_eq!(place(&fewer, key), *address);
    }
}

#[test]
fn sticky_stays_until_it_is_gone() {
    let (list, sticky) = (List::new([1, 1, 1]), Sticky::new(RoundRobin::default()));
    assert!((0..5).all(|_| sticky.choose(&list, &CALL) == Some(0)));
    assert_eq!(sticky.choose(&list.without(0), &CALL), Some(0), "10.0.0.2: its turn comes next");
    assert_eq!(sticky.choose(&list, &CALL), Some(1));
}

#[test]
fn a_part_of_a_list_is_a_list() {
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
    assert_eq!(warming_up(100, -5, 10 * 60_000), 1, "a clock that is ahead");
    assert_eq!(warming_up(100, -15 * minute, 0), 100, "a clock that is ahead, without a warm-up");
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
