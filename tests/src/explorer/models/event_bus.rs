//! Recipe explorer model for `EventBus` (see [`Model`] for how a model is run).
//!
//! In each process, one actor publishes unique values while the other consumes them and commits its cursor.
//!
//! Invariants: a consumer receives every event in order or is told how many it missed, a new consumer resumes
//! after its last commit, and no event is published twice.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use zk_client::Client;
use zk_recipes::coordination::{BusEvent, EventBus};
use zk_recipes::{Json, RecipeError};
use zk_server::internals::tree::Tree;

use super::support::ActiveCount;
use super::{Actor, ActorFuture, Env, Model, NEAR_SEQUENCE_LIMIT, Plan, check_no_descendants, descendants};

const DIR: &str = "/bus/events/orders";
const CURSORS: &str = "/bus/cursors/orders";

/// The least that an event counts towards the size limit.
const EVENT_BYTES: u64 = 257;

/// Inclusive bounds on the sequence number that a consumer must receive next.
type CursorRange = (i64, i64);

/// The bounds when a consumer's position is unknown.
const UNKNOWN_CURSOR: CursorRange = (0, i64::MAX);

#[derive(Default)]
pub(super) struct EventBusModel {
    next_event: Cell<u64>,
    /// The number of events that the bus retains.
    retention: u32,
    /// The most events that it keeps for a slow consumer.
    max_events: u64,
    exhaust_sequence: bool,
    /// The sequence number of each event, as first seen by its publisher or a consumer.
    sequence_numbers: RefCell<BTreeMap<u64, u32>>,
    /// Events whose publication definitely failed.
    rejected: RefCell<BTreeSet<u64>>,
    /// The committed position of each consumer, by name.
    committed: RefCell<BTreeMap<String, CursorRange>>,
    /// The consumers that have caught up once. A new one can race with a publisher that has not seen its position yet.
    readers: RefCell<BTreeSet<String>>,
    publishers: ActiveCount,
}

impl EventBusModel {
    pub fn initial_nodes(exhaust_sequence: bool) -> Vec<(String, i32)> {
        if !exhaust_sequence {
            return Vec::new();
        }
        ["/bus", "/bus/events"]
            .map(|path| (path.to_owned(), 0))
            .into_iter()
            .chain([(DIR.to_owned(), NEAR_SEQUENCE_LIMIT)])
            .collect()
    }

    pub fn new(plan: &Plan) -> Self {
        let retention = if plan.seed.is_multiple_of(2) { 4 } else { 1000 };
        let max_events = if plan.seed.is_multiple_of(4) { 8 } else { 100_000 };
        EventBusModel {
            retention,
            max_events,
            exhaust_sequence: plan.exhaust_sequence,
            ..EventBusModel::default()
        }
    }

    fn bus(&self, client: &Client) -> EventBus<u64> {
        EventBus::new(client, "/bus", "orders", Json)
            .history(self.retention)
            .max_bytes(self.max_events * EVENT_BYTES)
    }

    /// Records an event's sequence number, and checks that it is unique and that the event was published.
    fn record_event(&self, actor: &Actor, event: u64, number: u32) {
        let before = *self.sequence_numbers.borrow_mut().entry(event).or_insert(number);
        if before != number {
            actor.violation(format!("event {event} has two sequence numbers: {before} and {number}"));
        }
        if event >= self.next_event.get() || self.rejected.borrow().contains(&event) {
            actor.violation(format!("event {event} was never published"));
        }
    }

    async fn publish(&self, actor: &Actor) {
        let event = self.next_event.replace(self.next_event.get() + 1);
        actor.set_status(format!("publishing {event}"));
        match actor.maybe_cancel(self.bus(actor.client()).publish(&event)).await {
            None | Some(Err(RecipeError::Unknown { .. })) => {}
            Some(Ok(number)) => {
                actor.record_success();
                if let Some(number) = number {
                    self.record_event(actor, event, number);
                }
            }
            Some(Err(RecipeError::SequenceExhausted(_))) if self.exhaust_sequence => {
                actor.record_success();
                self.rejected.borrow_mut().insert(event);
            }
            Some(Err(error)) => actor.violation(format!("publish failed: {error}")),
        }
    }

    /// Opens a consumer, receives events for a while, and commits at random.
    async fn consume(&self, actor: &Actor) {
        let name = actor.name();
        actor.set_status("opening a consumer");
        let bus = self.bus(actor.client());
        let mut consumer = match actor.maybe_cancel(bus.consumer(&name)).await {
            None => return,
            Some(Ok(consumer)) => consumer,
            Some(Err(error)) => return actor.violation(format!("consumer failed: {error}")),
        };
        // A consumer without a committed cursor starts at the oldest retained event.
        let cursor_survived = !actor.env.operator_deleted(&format!("{CURSORS}/{name}"));
        let mut cursor =
            self.committed.borrow().get(&name).copied().filter(|_| cursor_survived).unwrap_or(UNKNOWN_CURSOR);
        let mut idle_polls = 0;
        let mut seen = BTreeSet::new();
        for _ in 0..if actor.is_healthy() { 1000 } else { 1 + actor.random_below(30) } {
            actor.set_status("waiting for an event");
            // The timeout cancels `next` repeatedly, which must not lose an event.
            let patience = Duration::from_millis(1 + actor.random_below(1000));
            let event = match timeout(patience, actor.maybe_cancel(consumer.next())).await {
                Ok(None) => continue,
                Err(_) => {
                    if actor.is_healthy() {
                        actor.record_success();
                    }
                    idle_polls += 1;
                    if actor.is_finishing() && self.publishers.is_zero() && idle_polls > 20 {
                        self.check_caught_up(actor, cursor);
                        break;
                    }
                    continue;
                }
                Ok(Some(Ok(event))) => event,
                Ok(Some(Err(error))) => return actor.violation(format!("next failed: {error}")),
            };
            idle_polls = 0;
            actor.trace(|| format!("event: {event:?}"));
            match event {
                BusEvent::Event { sequence, value } => {
                    self.record_event(actor, value, sequence);
                    if !seen.insert(value) {
                        actor.violation(format!("event {value} was delivered twice"));
                    }
                    let sequence = i64::from(sequence);
                    if self.exhaust_sequence && actor.env.operator_deleted(DIR) {
                        // The initial directory has creation zxid 0, like a missing one, so the consumer cannot
                        // detect that it was replaced.
                        cursor = UNKNOWN_CURSOR;
                    }
                    if sequence < cursor.0 || sequence > cursor.1 {
                        actor.violation(format!(
                            "received sequence number {sequence}, expected one in {cursor:?}"
                        ));
                    }
                    cursor = (sequence + 1, sequence + 1);
                }
                BusEvent::Lagged(missed) => {
                    let is_undisturbed =
                        actor.env.operator_deletions.borrow().is_empty() && !self.exhaust_sequence;
                    if self.max_events > 8 && is_undisturbed && self.readers.borrow().contains(&name) {
                        actor.violation(format!("{missed} events were deleted although they fit"));
                    }
                    cursor = (cursor.0 + missed as i64, cursor.1.saturating_add(missed as i64));
                }
                BusEvent::Renewed if actor.env.operator_deleted(DIR) => cursor = (0, 0),
                other => actor.violation(format!("unexpected event: {other:?}")),
            }
            if actor.chance(0.5) {
                actor.set_status("committing");
                // Until the commit is acknowledged, the stored cursor may be the old or the new one.
                let before = self.committed.borrow().get(&name).copied().unwrap_or(UNKNOWN_CURSOR);
                let renewed = cursor.0 < before.0;
                let possible = if renewed { UNKNOWN_CURSOR } else { (before.0, before.1.max(cursor.1)) };
                self.committed.borrow_mut().insert(name.clone(), possible);
                match actor.maybe_cancel(consumer.commit()).await {
                    None => {}
                    Some(Ok(())) => {
                        actor.record_success();
                        self.committed.borrow_mut().insert(name.clone(), cursor);
                        if cursor.0 as u64 + u64::from(self.retention) > self.next_event.get() {
                            self.readers.borrow_mut().insert(name.clone());
                        }
                    }
                    Some(Err(error)) => return actor.violation(format!("commit failed: {error}")),
                }
            }
        }
    }

    /// Checks that an idle consumer has received the last event, once all publishers have stopped.
    fn check_caught_up(&self, actor: &Actor, cursor: CursorRange) {
        let stored = actor.env.children(DIR).unwrap_or_default();
        let last = stored.iter().filter_map(|path| path.rsplit_once("e-")?.1.parse::<i64>().ok()).max();
        if let Some(last) = last.filter(|last| *last != i64::from(i32::MAX) && *last >= cursor.1) {
            actor.violation(format!("the consumer is stuck at {cursor:?} although event {last} exists"));
        }
    }
}

impl Model for EventBusModel {
    fn root(&self) -> &str {
        "/bus"
    }

    fn run_actor(self: Rc<Self>, actor: Actor) -> ActorFuture {
        Box::pin(async move {
            if actor.role == 0 {
                let _active = self.publishers.enter();
                while !actor.is_finishing() {
                    actor.random_sleep(1000).await;
                    self.publish(&actor).await;
                    sleep(Duration::from_millis(1)).await;
                }
            } else {
                while !actor.is_finishing() {
                    actor.random_sleep(1000).await;
                    self.consume(&actor).await;
                }
            }
            actor.set_status("finished");
        })
    }

    fn deletable_nodes(&self, tree: &Tree) -> Vec<String> {
        let dirs = [DIR, CURSORS].into_iter().filter(|dir| tree.find(dir).is_some());
        dirs.flat_map(|dir| descendants(tree, dir).into_iter().chain([dir.to_owned()])).collect()
    }

    fn check(&self, _: &Env) -> Result<(), String> {
        Ok(())
    }

    fn check_cleanup(&self, env: &Env) -> Result<(), String> {
        check_no_descendants(env, &format!("{DIR}-ops"))?;
        let stored = env.children(DIR).ok_or("no server is available")?.len();
        // Trimming lags behind publishing.
        let limit = 2 * self.max_events as usize + 2;
        if stored > limit && !self.exhaust_sequence {
            Err(format!("{stored} events were not trimmed"))
        } else {
            Ok(())
        }
    }
}
