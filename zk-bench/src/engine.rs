//! Runs scripts over many connections, in a closed loop or at a fixed rate (open loop). Each thread polls its own
//! connections. A wake-up normally costs one read for all replies and one write for the next requests.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use zk_proto::{Request, Zxid};

use super::conn::{Conn, SCRATCH_BYTES, State};
use super::error::{Context, Error, Result};
use super::poller::{self, Poller, Ready, Timer};
use super::script::{Script, Verdict};
use super::stats::{Faults, Latencies, Timeline};
use super::swarm::Swarm;
use super::target::Target;
use super::{process, wire};

/// Timeout for outstanding replies.
const DRAIN: Duration = Duration::from_secs(20);

/// Maximum backlog of unsent requests per connection in an open loop.
const LATE_MAX: usize = 1_000_000;

/// When requests are sent.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Pace {
    /// Each connection keeps `depth` requests in flight.
    Closed {
        /// Requests in flight per connection.
        depth: usize,
    },
    /// Requests follow a fixed schedule, round-robin over the connections. Latency counts from the scheduled time,
    /// which avoids coordinated omission.
    Open {
        /// Requests per second, all connections together.
        per_second: f64,
    },
}

/// When a load ends.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Extent {
    /// After a time.
    Time {
        warmup: Duration,
        /// Length of the measurement.
        duration: Duration,
    },
    /// After a number of requests, all measured.
    Count {
        /// Requests of each connection.
        per_connection: u64,
    },
}

#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// Connections, each with a session of its own.
    pub connections: usize,
    /// Threads of the load generator.
    pub threads: usize,
    pub pace: Pace,
    pub extent: Extent,
    pub session_timeout_ms: i32,
}

/// Resource use of all server processes during a measurement.
#[derive(Debug, Clone, Copy)]
pub struct Cost {
    /// CPU time, in seconds.
    pub cpu_s: f64,
    /// Bytes written to storage.
    pub disk_bytes: Option<u64>,
    /// Memory at the end.
    pub memory: process::Memory,
}

pub struct Outcome {
    /// Latencies of correct replies, by kind of request.
    pub kinds: Vec<(&'static str, Latencies)>,
    /// Correct replies within the measurement window.
    pub answered: u64,
    /// When the measurement began.
    pub start: Instant,
    /// Length of the measurement.
    pub elapsed: Duration,
    /// Completions over time.
    pub timeline: Timeline,
    /// Includes faults outside the measurement window.
    pub faults: Faults,
    /// Resource use of the server, if its PID is known.
    pub cost: Option<Cost>,
    /// CPU time of the load generator, in seconds.
    pub client_cpu_s: f64,
    /// The connections, their sessions open.
    pub conns: Vec<Conn>,
}

impl Outcome {
    pub fn per_second(&self) -> f64 {
        self.answered as f64 / self.elapsed.as_secs_f64()
    }

    /// Replies per second of the server's CPU time.
    pub fn per_cpu_second(&self) -> Option<f64> {
        self.cost.map(|cost| self.answered as f64 / cost.cpu_s)
    }

    /// Closes the sessions without waiting for replies, since the measurement is already over.
    pub fn close_sessions(&mut self) {
        for mut conn in self.conns.drain(..) {
            let xid = conn.take_xid();
            wire::append(&mut conn.out, xid, &Request::CloseSession);
            let _ = conn.flush();
        }
    }

    /// Latencies of the kind at `index` of [`Script::KINDS`].
    pub fn latencies(&self, index: usize) -> &Latencies {
        &self.kinds[index].1
    }
}

/// The measurement window, relative to the start of the run.
#[derive(Debug, Clone, Copy)]
struct Window {
    start: Instant,
    measure_from: Duration,
    measure_to: Duration,
}

struct Sent<T> {
    xid: i32,
    /// When it was sent, or was due, after the start.
    at: Duration,
    what: T,
}

struct Client<S: Script> {
    conn: Conn,
    script: S,
    sent: VecDeque<Sent<S::Sent>>,
    /// Scheduled times of the requests not yet sent.
    late: VecDeque<Duration>,
    /// Highest zxid that a reply has shown.
    last_zxid: Zxid,
    remaining: u64,
    closed: bool,
    /// Whether a request was sent since the last [`Worker::keep_alive`] check.
    has_sent: bool,
    /// Pings without a reply yet.
    pings: u32,
}

/// Results of one thread.
struct Tally {
    kinds: Vec<Latencies>,
    answered: u64,
    timeline: Timeline,
    faults: Faults,
    conns: Vec<Conn>,
}

/// Opens the connections, runs the script that `make` gives for each (by its index) and measures.
pub fn run<S, F>(target: &Target, load: &Load, make: F) -> Result<Outcome>
where
    S: Script + Send,
    S::Sent: Send,
    F: Fn(usize) -> S,
{
    let address_of = |index| target.address_of(index);
    let swarm = Swarm::open_spread(address_of, load.connections, load.session_timeout_ms)?;
    // With this check interval, a connection is idle for at most half the session timeout.
    let idle_check_every = swarm.session_timeout() / 4;
    let threads = load.threads.clamp(1, load.connections.max(1));
    let mut groups: Vec<Vec<Client<S>>> = (0..threads).map(|_| Vec::new()).collect();
    for (index, conn) in swarm.into_conns()?.into_iter().enumerate() {
        groups[index % threads].push(Client::new(conn, make(index), load));
    }
    let own_pid = std::process::id();
    let pids = &target.pids[..];
    let usage = || process::cpu_seconds_of(pids).map(|cpu_s| (cpu_s, process::disk_bytes_of(pids)));
    let start = Instant::now();
    let (measure_from, measure_to) = match load.extent {
        Extent::Time { warmup, duration } => (warmup, warmup + duration),
        Extent::Count { .. } => (Duration::ZERO, Duration::MAX),
    };
    let window = Window { start, measure_from, measure_to };

    std::thread::scope(|scope| {
        let mut workers = Vec::with_capacity(threads);
        for (index, clients) in groups.into_iter().enumerate() {
            let arrivals = Arrivals::new(load.pace, index, threads);
            let worker = Worker::new(clients, window, load.pace, arrivals, idle_check_every)?;
            workers.push(scope.spawn(move || worker.run()));
        }
        sleep_until(start + measure_from);
        let (server_before, client_before) = (usage()?, process::cpu_seconds(own_pid)?);
        let mut spent = None;
        if let Extent::Time { .. } = load.extent {
            sleep_until(start + measure_to);
            spent = Some((usage()?, process::cpu_seconds(own_pid)?));
        }
        let mut outcome = Outcome {
            kinds: S::KINDS.iter().map(|&kind| (kind, Latencies::new())).collect(),
            answered: 0,
            start: start + measure_from,
            elapsed: measure_to.saturating_sub(measure_from),
            timeline: Timeline::default(),
            faults: Faults::default(),
            cost: None,
            client_cpu_s: 0.0,
            conns: Vec::with_capacity(load.connections),
        };
        for worker in workers {
            let tally = worker.join().expect("a load thread does not panic")?;
            for ((_, all), part) in outcome.kinds.iter_mut().zip(&tally.kinds) {
                all.merge(part);
            }
            outcome.answered += tally.answered;
            outcome.timeline.merge(&tally.timeline);
            outcome.faults.merge(tally.faults);
            outcome.conns.extend(tally.conns);
        }
        let (server_after, client_after) = match spent {
            Some(spent) => spent,
            None => {
                outcome.elapsed = start.elapsed();
                (usage()?, process::cpu_seconds(own_pid)?)
            }
        };
        if !pids.is_empty() {
            let cpu_s = server_after.0 - server_before.0;
            let disk_bytes =
                server_after.1.zip(server_before.1).map(|(after, before)| after.saturating_sub(before));
            outcome.cost = Some(Cost { cpu_s, disk_bytes, memory: process::memory_of(pids)? });
        }
        outcome.client_cpu_s = client_after - client_before;
        Ok(outcome)
    })
}

fn sleep_until(moment: Instant) {
    std::thread::sleep(moment.saturating_duration_since(Instant::now()));
}

/// One thread's schedule in an open loop.
struct Arrivals {
    interval: Option<Duration>,
    first: Duration,
    count: u32,
}

impl Arrivals {
    fn new(pace: Pace, thread: usize, threads: usize) -> Self {
        let interval = match pace {
            Pace::Closed { .. } => None,
            Pace::Open { per_second } => Some(Duration::from_secs_f64(threads as f64 / per_second)),
        };
        let first = interval.unwrap_or_default().mul_f64(thread as f64 / threads as f64);
        Arrivals { interval, first, count: 0 }
    }

    /// The next scheduled time, or `None` in a closed loop.
    fn peek(&self) -> Option<Duration> {
        self.interval.map(|interval| self.first + interval * self.count)
    }
}

impl<S: Script> Client<S> {
    fn new(conn: Conn, script: S, load: &Load) -> Self {
        let depth = match load.pace {
            Pace::Closed { depth } => depth,
            Pace::Open { .. } => 64,
        };
        let remaining = match load.extent {
            Extent::Time { .. } => u64::MAX,
            Extent::Count { per_connection } => per_connection,
        };
        Client {
            conn,
            script,
            sent: VecDeque::with_capacity(depth),
            late: VecDeque::new(),
            last_zxid: Zxid::ZERO,
            remaining,
            closed: false,
            has_sent: false,
            pings: 0,
        }
    }

    /// Encodes the next request, if the script has one now.
    fn next(&mut self, at: Duration) -> bool {
        if self.remaining == 0 || self.closed {
            return false;
        }
        let xid = self.conn.peek_xid();
        let Some(what) = self.script.next(xid, &mut self.conn.out) else { return false };
        self.conn.take_xid();
        self.remaining -= 1;
        self.has_sent = true;
        self.sent.push_back(Sent { xid, at, what });
        true
    }

    /// Encodes overdue requests, oldest first, until the script needs a reply.
    fn send_late(&mut self) {
        while let Some(&due) = self.late.front() {
            if !self.next(due) {
                break;
            }
            self.late.pop_front();
        }
    }
}

struct Worker<S: Script> {
    poller: Poller,
    timer: Timer,
    clients: Vec<Client<S>>,
    window: Window,
    pace: Pace,
    /// The load ends by count, not by time.
    counted: bool,
    arrivals: Arrivals,
    /// When the last reply came.
    answered_at: Duration,
    /// Round-robin state of [`Worker::keep_alive`]: the interval, the next time and the next connection.
    idle_check_step: Duration,
    idle_check_at: Duration,
    idle_check_next: usize,
    scratch: Vec<u8>,
    tally: Tally,
}

impl<S: Script> Worker<S> {
    fn new(
        clients: Vec<Client<S>>,
        window: Window,
        pace: Pace,
        arrivals: Arrivals,
        idle_check_every: Duration,
    ) -> Result<Self> {
        let poller = Poller::new().context("poll")?;
        for (index, client) in clients.iter().enumerate() {
            poller.add(&client.conn, index, false).context("poll")?;
        }
        let idle_check_step = (idle_check_every / clients.len().max(1) as u32).max(Duration::from_micros(1));
        Ok(Worker {
            timer: Timer::new(&poller).context("timerfd")?,
            poller,
            clients,
            window,
            pace,
            counted: window.measure_to == Duration::MAX,
            arrivals,
            answered_at: Duration::ZERO,
            idle_check_step,
            idle_check_at: idle_check_step,
            idle_check_next: 0,
            scratch: vec![0; SCRATCH_BYTES],
            tally: Tally {
                kinds: S::KINDS.iter().map(|_| Latencies::new()).collect(),
                answered: 0,
                timeline: Timeline::default(),
                faults: Faults::default(),
                conns: Vec::new(),
            },
        })
    }

    fn run(mut self) -> Result<Tally> {
        let mut events = poller::events();
        self.begin()?;
        loop {
            let now = self.window.start.elapsed();
            let sending = now < self.window.measure_to;
            if sending {
                self.arrive(now)?;
            }
            self.keep_alive(now)?;
            if (!sending || self.counted) && (self.done(sending) || self.overdue(now)) {
                break;
            }
            for ready in self.poller.wait(&mut events, Duration::from_millis(20)).context("poll")? {
                self.serve(ready)?;
            }
        }
        for client in self.clients {
            self.tally.faults.lost(client.sent.len() as u64, "request not answered");
            self.tally.faults.lost(client.late.len() as u64, "request too late to be sent");
            self.tally.conns.push(client.conn);
        }
        Ok(self.tally)
    }

    fn done(&self, sending: bool) -> bool {
        self.clients.iter().all(|client| {
            let all_sent = client.late.is_empty() && (!sending || client.remaining == 0);
            client.closed || client.sent.is_empty() && all_sent
        })
    }

    /// Whether the outstanding requests have timed out.
    fn overdue(&self, now: Duration) -> bool {
        let is_long_ago = |moment: Duration| now.saturating_sub(moment) > DRAIN;
        let waits = |client: &Client<S>| {
            !client.closed && client.sent.front().is_some_and(|sent| is_long_ago(sent.at))
        };
        match self.counted {
            true => is_long_ago(self.answered_at) && self.clients.iter().any(waits),
            false => is_long_ago(self.window.measure_to),
        }
    }

    /// Pings idle connections so that their sessions do not expire.
    fn keep_alive(&mut self, now: Duration) -> Result<()> {
        while self.idle_check_at <= now && !self.clients.is_empty() {
            let index = self.idle_check_next;
            self.idle_check_next = (index + 1) % self.clients.len();
            self.idle_check_at += self.idle_check_step;
            let client = &mut self.clients[index];
            if std::mem::take(&mut client.has_sent) || client.closed {
                continue;
            }
            let had_output = client.conn.has_output();
            client.conn.out.extend_from_slice(&wire::ping());
            client.pings += 1;
            if !had_output {
                self.flush(index, true)?;
            }
        }
        Ok(())
    }

    /// The first requests of a closed loop.
    fn begin(&mut self) -> Result<()> {
        if let Pace::Closed { depth } = self.pace {
            for index in 0..self.clients.len() {
                let now = self.window.start.elapsed();
                let client = &mut self.clients[index];
                while client.sent.len() < depth && client.next(now) {}
                self.flush(index, true)?;
            }
        }
        Ok(())
    }

    /// Sends the requests that are due, and sets the timer for the next one.
    fn arrive(&mut self, now: Duration) -> Result<()> {
        let Some(mut due) = self.arrivals.peek() else { return Ok(()) };
        let mut first = None;
        while due <= now {
            let index = self.arrivals.count as usize % self.clients.len();
            first.get_or_insert(self.arrivals.count);
            self.arrivals.count += 1;
            let client = &mut self.clients[index];
            if (client.late.len() as u64) < client.remaining {
                client.late.push_back(due);
            }
            if client.late.len() > LATE_MAX {
                return Err(Error::Usage("the server cannot keep up with this rate".into()));
            }
            due = self.arrivals.peek().unwrap_or(Duration::MAX);
        }
        // One write per connection, however many requests became due on it.
        if let Some(first) = first {
            let touched = (self.arrivals.count - first).min(self.clients.len() as u32);
            for k in 0..touched {
                let index = (first + k) as usize % self.clients.len();
                let client = &mut self.clients[index];
                let had_output = client.conn.has_output();
                client.send_late();
                if !had_output {
                    self.flush(index, true)?;
                }
            }
        }
        self.timer.set(due.saturating_sub(self.window.start.elapsed())).context("timerfd")
    }

    /// Reads and checks a connection's replies, then sends its next requests.
    fn serve(&mut self, Ready { index, readable, closing }: Ready) -> Result<()> {
        let Window { start, measure_from, measure_to } = self.window;
        let open_loop = matches!(self.pace, Pace::Open { .. });
        let Client { conn, script, sent, last_zxid, pings, .. } = &mut self.clients[index];
        let awaited = sent.len();
        let had_output = conn.has_output();
        let mut state = State::Open;
        let mut now = start.elapsed();
        let mut counted = 0;
        if readable {
            let Tally { kinds, answered, faults, .. } = &mut self.tally;
            let mut first = true;
            let read = conn.read(&mut self.scratch, closing, |frame, _| {
                if std::mem::take(&mut first) {
                    now = start.elapsed();
                }
                let Some((kind, at)) = check(script, sent, last_zxid, pings, frame, faults) else { return };
                // In an open loop, a request scheduled within the window counts however late its reply is.
                let moment = if open_loop { at } else { now };
                if moment >= measure_from && moment < measure_to {
                    kinds[kind].record((now.saturating_sub(at)).as_nanos() as u64);
                }
                if now >= measure_from && now < measure_to {
                    *answered += 1;
                    counted += 1;
                }
            });
            state = read.unwrap_or(State::Closed);
            if sent.len() < awaited {
                self.answered_at = now;
            }
        }
        if counted > 0 {
            self.tally.timeline.add(now - measure_from, counted);
        }
        let client = &mut self.clients[index];
        if state == State::Closed {
            return self.abandon(index);
        }
        match self.pace {
            Pace::Closed { depth } if now < measure_to => {
                while client.sent.len() < depth && client.next(now) {}
            }
            Pace::Closed { .. } => {}
            Pace::Open { .. } => client.send_late(),
        }
        self.flush(index, !had_output)
    }

    /// Writes pending output. `was_empty` is whether the previous write sent everything.
    fn flush(&mut self, index: usize, was_empty: bool) -> Result<()> {
        let conn = &mut self.clients[index].conn;
        match conn.flush() {
            Ok(all_sent) if all_sent != was_empty => {
                self.poller.set_writable(&*conn, index, !all_sent).context("poll")
            }
            Ok(_) => Ok(()),
            Err(_) => self.abandon(index),
        }
    }

    fn abandon(&mut self, index: usize) -> Result<()> {
        let client = &mut self.clients[index];
        if !std::mem::replace(&mut client.closed, true) {
            self.tally.faults.lost(1, "connection closed by the server");
            self.poller.remove(&client.conn).context("poll")?;
        }
        Ok(())
    }
}

/// Checks a reply against the oldest request in flight. If correct, returns the request's kind and time.
fn check<S: Script>(
    script: &mut S,
    sent: &mut VecDeque<Sent<S::Sent>>,
    last_zxid: &mut Zxid,
    pings: &mut u32,
    frame: &[u8],
    faults: &mut Faults,
) -> Option<(usize, Duration)> {
    let Ok((header, body)) = wire::split(frame) else {
        faults.invalid("reply", "no header");
        return None;
    };
    if header.xid == zk_proto::xid::PING && *pings > 0 {
        *pings -= 1;
        return None;
    }
    if header.xid < 0 {
        faults.invalid("reply", "unsolicited event or ping");
        return None;
    }
    let Some(Sent { xid, at, what }) = sent.pop_front() else {
        faults.invalid("reply", "no request in flight");
        return None;
    };
    let kind = S::kind(&what);
    if xid != header.xid {
        faults.invalid(S::KINDS[kind], "reply out of order");
        return None;
    }
    if header.zxid < std::mem::replace(last_zxid, header.zxid) {
        faults.invalid(S::KINDS[kind], "zxid decreased");
        return None;
    }
    match script.check(what, header, body) {
        Verdict::Right => return Some((kind, at)),
        Verdict::Wrong(why) => faults.invalid(S::KINDS[kind], why),
        Verdict::Failed => faults.error(S::KINDS[kind], header.err),
    }
    None
}
