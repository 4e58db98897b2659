//! Relays signals to a command.
//!
//! The command of `zk lock` shares the process group of `zk`, so a signal to the group, such as Ctrl-C, has reached
//! it already and must not be repeated. A receiver cannot see how a signal was addressed. The witness, an idle
//! helper in the same group, reveals it: it receives the signals to the group, but not those to `zk` alone.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::Signal::{SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGWINCH};
use nix::sys::signal::{SigSet, Signal as Number, kill};
use nix::unistd::{Pid, getpgrp};

use super::signals::{RELAYED, Signal, Signals, not_ignored};
use super::tree::Member;
use super::{Process, WITNESS, exit_code, helper};
use crate::platform::Termination;

/// Handles signals on behalf of a command that runs in the foreground.
pub struct SignalRelay {
    signals: Signals,
    witness: Witness,
    /// The signals that arrived while the command ran.
    received: SigSet,
    /// Whether one of them was a SIGINT to the process group, as from Ctrl-C.
    interrupted: bool,
    /// `Some` once the command has exited: the signals to the group that it may have seen before `zk` did.
    before_exit: Option<SigSet>,
    /// The signal that cut the cleanup short, after the command had exited.
    after_exit: Option<Signal>,
}

impl SignalRelay {
    pub fn new() -> io::Result<Self> {
        Ok(SignalRelay {
            witness: Witness::start()?,
            signals: Signals::of(not_ignored(RELAYED))?,
            received: SigSet::empty(),
            interrupted: false,
            before_exit: None,
            after_exit: None,
        })
    }

    /// Waits for a signal that is fatal while there is no command. Cancel safe.
    pub async fn fatal(&mut self) -> Signal {
        loop {
            let signal = self.signals.recv().await;
            self.witness.take(signal.0);
            if signal.0 != SIGWINCH {
                return signal;
            }
        }
    }

    /// Relays signals. Returns after relaying one that starts the grace period.
    pub async fn until_stop(&mut self, process: &Process) {
        loop {
            let signal = tokio::select! {
                biased;
                status = process.exited(), if self.before_exit.is_none() => {
                    self.note_exit();
                    if !self.received.contains(SIGINT) || status.is_ok_and(|status| status.success()) {
                        continue;
                    }
                    // The other processes are still responding to SIGINT, unless it has missed them.
                    let group = (self.interrupted && !process.has_own_group()).then(getpgrp);
                    let missed = move |member: &Member| {
                        member.ignores(SIGINT) || group.is_some_and(|group| group != member.group)
                    };
                    return process.signal_if(Signal::TERMINATE, missed).await;
                }
                signal = self.signals.recv() => signal,
            };
            let number = signal.0;
            let was_pending = self.before_exit.is_some_and(|pending| pending.contains(number));
            self.before_exit.iter_mut().for_each(|pending| pending.remove(number));
            let to_group = self.witness.take(number) || was_pending;
            let is_late = self.before_exit.is_some() && !was_pending;
            if is_late && matches!(number, SIGHUP | SIGINT | SIGQUIT | SIGTERM) {
                self.after_exit = Some(signal);
                return process.signal_all(Signal::TERMINATE).await;
            }
            self.record(number, to_group);
            match (number, to_group && !process.has_own_group()) {
                (SIGTERM, true) => {
                    return process.signal_if(signal, |member| member.group != getpgrp()).await;
                }
                (SIGTERM | SIGHUP, _) => return process.signal_all(Signal::TERMINATE).await,
                (SIGINT, false) => return process.signal_all(signal).await,
                (_, false) => process.signal_command(signal),
                (_, true) => {}
            }
        }
    }

    fn record(&mut self, signal: Number, to_group: bool) {
        self.received.add(signal);
        self.interrupted |= to_group && signal == SIGINT;
    }

    fn note_exit(&mut self) {
        if self.before_exit.is_none() {
            let pending: SigSet = RELAYED.into_iter().filter(|signal| self.witness.take(*signal)).collect();
            pending.iter().for_each(|signal| self.record(signal, true));
            self.before_exit = Some(pending);
        }
    }

    /// How `zk` passes on the command's status. As with `flock`, it terminates by a signal only if it received one.
    pub fn termination(&mut self, status: ExitStatus) -> Termination {
        self.note_exit();
        if !status.success() && self.interrupted {
            return Termination::Signal(Signal(SIGINT));
        }
        let cause = self.received.iter().find(|signal| status.signal() == Some(*signal as i32));
        cause
            .map(Signal)
            .or(self.after_exit)
            .map_or(Termination::Code(exit_code(status)), Termination::Signal)
    }
}

struct Witness {
    process: Child,
    socket: UnixStream,
}

impl Witness {
    fn start() -> io::Result<Self> {
        let (socket, remote) = UnixStream::pair()?;
        let mut command = helper(WITNESS);
        command.stdin(OwnedFd::from(remote.try_clone()?)).stdout(OwnedFd::from(remote)).stderr(Stdio::null());
        let mut witness = Witness { process: command.spawn()?, socket };
        drop(command);
        // The first reply shows that its handlers are installed.
        witness.take(SIGWINCH);
        Ok(witness)
    }

    /// Whether the process group received `signal` since the last call.
    fn take(&mut self, signal: Number) -> bool {
        // `zk` may have been resumed without the rest of its group.
        let _ = kill(Pid::from_raw(self.process.id().cast_signed()), SIGCONT);
        let mut byte = [signal as u8];
        self.socket.write_all(&byte).and_then(|()| self.socket.read_exact(&mut byte)).is_ok() && byte == [1]
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// Answers [`Witness::take`]. It has one thread, so a pending signal is handled before the next query is read.
pub fn run_witness() -> io::Result<()> {
    let mut flags = HashMap::<u8, Arc<AtomicBool>>::new();
    for signal in not_ignored(RELAYED) {
        signal_hook::flag::register(signal as i32, flags.entry(signal as u8).or_default().clone())?;
    }
    for signal in io::stdin().lock().bytes() {
        let received = flags.get(&signal?).is_some_and(|flag| flag.swap(false, Ordering::SeqCst));
        io::stdout().write_all(&[received.into()]).and_then(|()| io::stdout().flush())?;
    }
    Ok(())
}
