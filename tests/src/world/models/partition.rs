//! `Partitioner`: nobody works on an item of somebody else, nothing is taken away without a word, and when nothing
//! changes any more, each item belongs to exactly one member, and every member has its share.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use zk_recipes::{
    Assignment, Held, OnSuspend, Partition, PartitionItem, PartitionState, Partitioner, Rebalance,
};

use super::super::holders::{Holders, Kind};
use super::{Act, Actor, Model, Plan, Stage, no_ephemerals};

const PATH: &str = "/partition";
const DATA: &str = "/data";
const ITEMS: [&str; 5] = ["item-a", "item-b", "item-c", "item-d", "item-e"];

/// What a member works on.
type Work = BTreeMap<String, Rc<PartitionItem>>;

pub(super) struct PartitionModel {
    assignment: Assignment,
    boundary: Duration,
    roles: usize,
    /// Of each item.
    holders: [Holders; ITEMS.len()],
    /// What members work on, by process and role.
    shares: RefCell<BTreeMap<(usize, usize), Vec<String>>>,
}

impl PartitionModel {
    pub fn preset(_sequence_end: bool) -> Vec<(String, i32)> {
        ITEMS.iter().map(|item| (format!("{DATA}-{item}"), 0)).collect()
    }

    pub fn new(plan: &Plan) -> Self {
        let rendezvous = plan.seed.is_multiple_of(3);
        PartitionModel {
            assignment: if rendezvous { Assignment::Rendezvous } else { Assignment::RoundRobin },
            boundary: Duration::from_millis([100, 500, 2000][(plan.seed % 3) as usize]),
            roles: 1 + (plan.seed / 3 % 2) as usize,
            holders: Default::default(),
            shares: RefCell::default(),
        }
    }

    async fn once(&self, actor: &Actor, number: u64) {
        let id = format!("{}-{number}", actor.name());
        let rebalance = actor.pick(&[Rebalance::Cooperative, Rebalance::Cooperative, Rebalance::Eager]);
        let on_suspend = actor.pick(&[OnSuspend::Lease, OnSuspend::Lease, OnSuspend::Strict]);
        let builder = Partitioner::builder(actor.client(), PATH, ITEMS, &id)
            .time_boundary(self.boundary)
            .assignment(self.assignment)
            .rebalance(rebalance)
            .on_suspend(on_suspend);
        actor.doing(format!("joins as {id} ({rebalance:?}, {on_suspend:?})"));
        let member = match actor.fate().befall(builder.start()).await {
            None => return,
            Some(Ok(member)) => member,
            Some(Err(error)) if error.is_session_expired() => return,
            Some(Err(error)) => return actor.violation(format!("start fails: {error}")),
        };
        self.take_part(actor, member).await;
        self.shares.borrow_mut().remove(&(actor.process.id, actor.role));
    }

    async fn take_part(&self, actor: &Actor, mut member: Partitioner) {
        let mut work = Work::new();
        let until = actor.stage.now_us() + actor.below(20_000_000);
        while !actor.is_finishing() && (actor.is_healthy() || actor.stage.now_us() < until) {
            actor.doing(format!("works on {:?}, {}", work.keys(), state_name(&member.state())));
            match timeout(Duration::from_millis(100 + actor.below(300)), member.changed()).await {
                Err(_) => self.work(actor, &work).await,
                Ok(None) => return actor.violation("the partitioner ends by itself".into()),
                Ok(Some(state)) => match state {
                    PartitionState::Acquired(items) => self.begin(actor, &items, &mut work),
                    PartitionState::Release(items) => {
                        actor.doing(format!("stops to work on {:?}", items.names()));
                        actor.pause(2000).await;
                        for name in items.names() {
                            work.remove(name);
                        }
                        if !actor.is_healthy() && actor.chance(0.1) {
                            // Closed in the middle of it.
                            break;
                        }
                        member.release();
                    }
                    PartitionState::Lost(reason) => {
                        actor.tell(|| format!("lost: {reason}"));
                        if let Some((name, _)) = work.iter().find(|(_, item)| item.is_held()) {
                            actor.violation(format!("lost ({reason}), but {name} is held"));
                        }
                        work.clear();
                    }
                    _ => {}
                },
            }
            let share = work.iter().filter(|(_, item)| item.is_held()).map(|(name, _)| name.clone());
            self.shares.borrow_mut().insert((actor.process.id, actor.role), share.collect());
            if actor.is_healthy() && self.is_divided(&actor.stage) {
                actor.succeeded();
            }
        }
        drop(work);
        if actor.chance(0.4) {
            return actor.doing("drops its membership");
        }
        actor.doing("closes its membership");
        match actor.fate().befall(member.close()).await {
            None | Some(Ok(())) => {}
            Some(Err(error)) => actor.violation(format!("close fails: {error}")),
        }
    }

    /// These are ours, and no others.
    fn begin(&self, actor: &Actor, items: &Partition, work: &mut Work) {
        actor.tell(|| format!("has {:?}", items.names()));
        if !actor.is_healthy() {
            actor.succeeded();
        }
        let gone = |(name, item): &(&String, &Rc<PartitionItem>)| items.get(name).is_none() && item.is_held();
        if let Some((name, _)) = work.iter().find(gone) {
            actor.violation(format!("{name} was taken away without a word"));
        }
        work.retain(|name, _| items.get(name).is_some());
        for name in items.names() {
            let (Some(item), Some(at)) = (items.get(name), ITEMS.iter().position(|item| *item == name))
            else {
                return actor.violation(format!("has {name}, which does not exist"));
            };
            if work.get(name).is_some_and(|known| known.token() == item.token()) {
                continue;
            }
            let item = Rc::new(item.clone());
            self.holders[at].add_published(actor, &item, Kind::Exclusive, true);
            work.insert(name.to_owned(), item);
        }
    }

    /// Something is done on behalf of an item.
    async fn work(&self, actor: &Actor, work: &Work) {
        let nth = actor.below(ITEMS.len() as u64) as usize;
        if let Some((name, item)) = work.iter().nth(nth)
            && let Some(at) = ITEMS.iter().position(|item| item == name)
        {
            self.holders[at].write(actor, &**item, &format!("{DATA}-{name}")).await;
        }
    }

    /// Each item belongs to one, and all have as much as they should.
    fn is_divided(&self, stage: &Stage) -> bool {
        let alive = stage.alive();
        let mut shares = self.shares.borrow_mut();
        shares.retain(|(process, _), _| alive.iter().any(|alive| alive.id == *process));
        let members = alive.len() * self.roles;
        let fair = match self.assignment {
            Assignment::RoundRobin => {
                let (least, most) = (ITEMS.len() / members, ITEMS.len().div_ceil(members));
                shares.values().all(|share| (least..=most).contains(&share.len()))
            }
            _ => true,
        };
        let mut divided: Vec<&String> = shares.values().flatten().collect();
        divided.sort_unstable();
        fair && shares.len() == members && divided == ITEMS
    }
}

fn state_name(state: &PartitionState) -> &'static str {
    match state {
        PartitionState::Allocating => "allocating",
        PartitionState::Acquired(_) => "acquired",
        PartitionState::Release(_) => "to release",
        PartitionState::Lost(_) => "lost",
        _ => "closed",
    }
}

impl Model for PartitionModel {
    fn root(&self) -> &str {
        PATH
    }

    fn roles(&self) -> usize {
        self.roles
    }

    fn act(self: Rc<Self>, actor: Actor) -> Act {
        Box::pin(async move {
            let mut number = 0;
            while !actor.is_finishing() {
                actor.pause(2000).await;
                number += 1;
                self.once(&actor, number).await;
                sleep(Duration::from_millis(1)).await;
            }
            actor.doing("has ended");
        })
    }

    fn check(&self, stage: &Stage) -> Result<(), String> {
        self.holders.iter().try_for_each(|holders| holders.check(stage))
    }

    fn settled(&self, stage: &Stage) -> Result<(), String> {
        no_ephemerals(stage)
    }
}
