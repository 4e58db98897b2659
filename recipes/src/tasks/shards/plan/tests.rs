use super::super::nodes::Report;
use super::*;

/// The nodes of one path.
#[derive(Default)]
struct World {
    /// With whether each is alive.
    replicas: BTreeMap<String, (Report, bool, Names)>,
    added: Names,
    drained: Names,
    pins: BTreeMap<String, String>,
}

impl World {
    fn ready(replicas: usize, shards: usize) -> Self {
        let mut world = World { added: (0..shards).map(|n| format!("s{n}")).collect(), ..World::default() };
        (0..replicas).for_each(|n| _ = world.report(&format!("old{n}"), |report| report.is_ready = true));
        world
    }

    /// Returns the shards that have moved.
    fn report(&mut self, name: &str, change: impl FnOnce(&mut Report)) -> Vec<String> {
        change(
            &mut self.replicas.entry(name.to_owned()).or_insert((Report::default(), true, Names::new())).0,
        );
        self.settle()
    }

    fn kill(&mut self, name: &str) -> Vec<String> {
        self.replicas.get_mut(name).into_iter().for_each(|replica| replica.1 = false);
        self.settle()
    }

    fn fail(&mut self, name: &str, shards: Names) -> Vec<String> {
        self.report(name, |report| {
            report.failing.extend(shards.iter().map(|shard| (shard.clone(), String::new())));
            report.avoids.extend(shards);
        })
    }

    /// Lets some seconds pass, in which only the `bad` shards fail.
    fn run(&mut self, bad: &Names) -> Vec<String> {
        let mut moved = Vec::new();
        for name in Vec::from_iter(self.replicas.keys().cloned()) {
            let own = &self.share(&name).clone() & bad;
            moved.extend(self.report(&name, |report| report.failing.retain(|shard, _| own.contains(shard))));
            moved.extend(self.fail(&name, own));
        }
        moved
    }

    fn changes(&self) -> Vec<Change> {
        let replicas = self.replicas.iter().map(|(name, (report, is_alive, shards))| Replica {
            name,
            report: report.clone(),
            started: 0,
            is_alive: *is_alive,
            is_drained: self.drained.contains(name),
            shards,
        });
        let pins = self.pins.iter().map(|(shard, replica)| (shard.as_str(), (replica.as_str(), 0))).collect();
        let (items, lists, removed) = (&Items::None, &BTreeMap::new(), &Names::new());
        Situation { replicas: replicas.collect(), items, lists, added: &self.added, removed, pins }.changes()
    }

    fn settle(&mut self) -> Vec<String> {
        let mut moved = Vec::new();
        for _ in 0..5 {
            for change in self.changes() {
                match change {
                    Change::Move { shard, from, to } => {
                        assert!(from.is_none_or(|from| self.share(&from).remove(&shard)));
                        moved.extend(
                            to.map(|to| assert!(self.share(&to).insert(shard.clone()))).map(|()| shard),
                        );
                    }
                    Change::DropCopy { shard, from, .. } => assert!(self.share(&from).remove(&shard)),
                    Change::DeleteShare(name) => assert!(self.replicas.remove(&name).unwrap().2.is_empty()),
                    Change::DeletePin(shard, _) => drop(self.pins.remove(&shard)),
                    change => panic!("{change:?}"),
                }
            }
        }
        assert_eq!(self.changes(), [], "the plan comes to rest");
        moved
    }

    fn share(&mut self, name: &str) -> &mut Names {
        &mut self.replicas.get_mut(name).unwrap().2
    }

    fn load(&self, name: &str) -> usize {
        self.replicas.get(name).map_or(0, |replica| replica.2.len())
    }

    fn owner(&self, shard: &str) -> String {
        self.replicas.iter().find(|(_, replica)| replica.2.contains(shard)).unwrap().0.clone()
    }
}

#[test]
fn a_rollout_with_a_spare_replica_moves_each_shard_once() {
    let (mut world, mut moves) = (World::ready(10, 100), 0);
    for n in 0..10 {
        moves += world.report(&format!("new{n}"), |_| {}).len();
        moves += world.report(&format!("old{n}"), |report| report.is_leaving = true).len();
        moves += world.kill(&format!("old{n}")).len();
    }
    assert_eq!(moves, 100);
}

#[test]
fn a_rollout_without_orderly_shutdowns_overloads_no_replica() {
    let mut world = World::ready(10, 100);
    for n in 0..10 {
        world.replicas.get_mut(&format!("old{n}")).unwrap().1 = false;
        world.report(&format!("new{n}"), |_| {});
        assert!(world.replicas.keys().all(|name| world.load(name) <= 20));
    }
}

#[test]
fn a_replica_in_a_crash_loop_gets_no_shards() {
    let (mut world, mut previous) = (World::ready(3, 12), "old0".to_owned());
    for life in (0..5).map(|n| format!("life{n}")) {
        world.report(&life, |_| {});
        world.kill(&previous);
        assert_eq!([&*life, "old1", "old2"].map(|name| world.load(name)), [0, 6, 6]);
        previous = life;
    }
    assert_eq!(world.report(&previous, |report| report.is_ready = true).len(), 4);
}

#[test]
fn a_failing_shard_visits_every_replica_and_the_others_are_balanced_without_it() {
    for shards in 8..12 {
        let (mut world, bad) = (World::ready(4, shards), Names::from(["s0".into()]));
        let moved = Vec::from_iter((0..5).flat_map(|_| world.run(&bad)));
        let (visits, others): (Vec<_>, Vec<_>) = moved.into_iter().partition(|shard| shard == "s0");
        assert!(visits.len() == 3 && others.len() <= 1, "{visits:?} {others:?}");
        for name in ["old0", "old1", "old2", "old3"].repeat(3) {
            let moved = [
                world.report(name, |report| (report.avoids, report.failing) = Default::default()),
                world.run(&bad),
            ];
            assert!(moved.concat().iter().all(|shard| shard == "s0"), "{moved:?}");
        }
    }
}

#[test]
fn new_replicas_get_their_shares_beside_failing_shards_and_after_an_outage() {
    let all = Names::from_iter((0..24).map(|n| format!("s{n}")));
    let some = Names::from_iter(all.iter().step_by(4).cloned());
    for (before, after) in [(&some, &some), (&all, &Names::new())] {
        let mut world = World::ready(2, 24);
        (0..3).for_each(|_| _ = world.run(before));
        world.run(after);
        for is_ready in [false, true] {
            ["new0", "new1"]
                .into_iter()
                .for_each(|name| _ = world.report(name, |report| report.is_ready = is_ready));
            (0..3).for_each(|_| _ = world.run(after));
        }
        let sound =
            Vec::from_iter(world.replicas.values().map(|replica| replica.2.difference(after).count()));
        assert!(sound.iter().all(|load| load.abs_diff((24 - after.len()) / 4) <= 1), "{sound:?}");
    }
}

#[test]
fn a_replica_on_which_all_tasks_fail_gets_no_others() {
    let mut world = World::ready(3, 12);
    let own = world.share("old0").clone();
    assert_eq!(Names::from_iter(world.fail("old0", own.clone())), own);
    assert!(world.run(&Names::new()).is_empty());
    assert_eq!(["old0", "old1", "old2"].map(|name| world.load(name)), [0, 6, 6]);
}

#[test]
fn shards_that_fail_everywhere_come_to_rest_without_piling_up() {
    let mut world = World::ready(10, 100);
    let names = Vec::from_iter(world.replicas.keys().cloned());
    let mut round = || {
        let fail = |name: &String| {
            let own = world.share(name).clone();
            let moved = world.fail(name, own).len();
            assert!(names.iter().all(|name| world.load(name) <= 20));
            moved
        };
        names.iter().map(fail).sum::<usize>()
    };
    let moves = [round(), round(), round(), round()];
    assert!(moves.iter().sum::<usize>() <= 150 && moves[3] == 0, "{moves:?}");
}

#[test]
fn a_moved_shard_stays_until_its_replica_leaves_and_the_last_replica_ignores_its_drain() {
    let mut world = World::ready(2, 2);
    let (first, second) = (world.owner("s0"), world.owner("s1"));
    world.pins.extend(["s0", "s1"].map(|shard| (shard.to_owned(), second.clone())));
    assert_eq!((world.settle(), world.load(&first)), (vec!["s0".to_owned()], 0));
    world.drained.insert(second.clone());
    assert_eq!((world.settle().len(), world.load(&first), world.pins.len()), (2, 2, 0));
    world.kill(&first);
    assert_eq!(world.load(&second), 2);
}

#[test]
fn any_history_ends_balanced_once_all_are_ready() {
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..200 {
        let mut world = World::default();
        for _ in 0..30 {
            let (name, shard) = (format!("r{}", rng.u8(..6)), format!("s{}", rng.u8(..20)));
            match rng.u8(..8) {
                0 => world.added = (0..20).filter(|_| rng.bool()).map(|n| format!("s{n}")).collect(),
                1 => drop(world.kill(&name)),
                2 => drop(world.pins.insert(shard, name)),
                3 => world.drained = Names::from_iter(rng.bool().then_some(name)),
                4 => world
                    .replicas
                    .get_mut(&name)
                    .into_iter()
                    .for_each(|replica| _ = replica.2.insert(shard.clone())),
                5 if world.replicas.get(&name).is_some_and(|replica| replica.1) => {
                    drop(world.fail(&name, [shard].into()))
                }
                _ => drop(world.report(&name, |report| {
                    (report.is_ready, report.is_leaving) = (rng.bool(), rng.u8(..5) == 0)
                })),
            }
        }
        (world.pins, world.drained) = Default::default();
        world
            .replicas
            .values_mut()
            .for_each(|replica| replica.0 = Report { is_ready: true, ..Report::default() });
        world.report("last", |report| report.is_ready = true);
        let loads = Vec::from_iter(world.replicas.keys().map(|name| world.load(name)));
        assert_eq!(loads.iter().sum::<usize>(), world.added.len());
        assert!(loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1, "{loads:?}");
    }
}
