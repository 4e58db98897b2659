//! Finds the processes of a command.

use std::collections::{HashMap, HashSet};
use std::fs::{self, Metadata};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::process::Command;

use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;

/// Whether the supervisor becomes the parent of orphans. Elsewhere they are found by their process group.
pub const ADOPTS_ORPHANS: bool = cfg!(target_os = "linux");

#[derive(Clone, Copy)]
pub struct Tree {
    pub supervisor: Pid,
    pub command: Pid,
    /// Whether the command leads a process group.
    pub own_group: bool,
    /// Whether the command has been reaped, after which its ID may be reused.
    pub exited: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member {
    pub id: Pid,
    pub parent: Pid,
    pub group: Pid,
}

impl Tree {
    /// Lists the processes, parents first.
    pub fn members(&self) -> Vec<Member> {
        let by_group = self.own_group && !(self.exited && ADOPTS_ORPHANS);
        let is_root = |process: &Member| {
            process.parent == self.supervisor
                || (process.id == self.command && !self.exited)
                || (process.group == self.command && by_group)
        };
        let Some(processes) = read_proc().or_else(run_ps) else {
            // A negative ID addresses the process group.
            let id = if self.own_group { Pid::from_raw(-self.command.as_raw()) } else { self.command };
            let member = Member { id, parent: self.supervisor, group: self.command };
            return Vec::from_iter((by_group || !self.exited).then_some(member));
        };
        let roots: HashSet<Pid> = processes.iter().filter(|p| is_root(p)).map(|p| p.id).collect();
        let (mut members, mut children) = (Vec::new(), HashMap::<Pid, Vec<Member>>::new());
        for process in processes {
            if roots.contains(&process.id) && !roots.contains(&process.parent) {
                members.push(process);
            } else {
                children.entry(process.parent).or_default().push(process);
            }
        }
        let mut next = 0;
        while let Some(parent) = members.get(next).map(|member| member.id) {
            members.extend(children.remove(&parent).unwrap_or_default());
            next += 1;
        }
        members
    }

    pub fn kill(&self) {
        self.members().iter().for_each(|member| member.signal(Signal::SIGKILL));
    }
}

impl Member {
    /// Sends `signal`, and resumes the process so that it can handle the signal.
    pub fn signal(&self, signal: Signal) {
        let _ = kill(self.id, signal).and_then(|()| kill(self.id, Signal::SIGCONT));
    }

    pub fn ignores(&self, signal: Signal) -> bool {
        ignored_signals(&self.id.to_string()).is_some_and(|ignored| ignored.contains(signal))
    }

    /// Whether the standard input of the process is a pipe other than `input`.
    pub fn reads_other_pipe(&self, input: &Metadata) -> bool {
        fs::metadata(format!("/proc/{}/fd/0", self.id)).is_ok_and(|own| {
            own.file_type().is_fifo() && (own.dev(), own.ino()) != (input.dev(), input.ino())
        })
    }
}

/// The signals that a process ignores, by its name in /proc.
pub fn ignored_signals(process: &str) -> Option<SigSet> {
    let status = fs::read(format!("/proc/{process}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    let mask = u128::from_str_radix(mask.trim(), 16).ok()?;
    Some(Signal::iterator().filter(|signal| mask >> (*signal as i32 - 1) & 1 == 1).collect())
}

fn read_proc() -> Option<Vec<Member>> {
    // The file system may be absent, or belong to another PID namespace.
    parse_stat(&fs::read("/proc/self/stat").ok()?).filter(|own| own.id == Pid::this())?;
    let read = |entry: fs::DirEntry| {
        entry.file_name().to_str()?.parse::<u32>().ok()?;
        parse_stat(&fs::read(entry.path().join("stat")).ok()?)
    };
    Some(fs::read_dir("/proc").ok()?.flatten().filter_map(read).collect())
}

/// Parses `ID (NAME) STATE PARENT GROUP ...`, where the name may contain any byte.
fn parse_stat(stat: &[u8]) -> Option<Member> {
    let stat = String::from_utf8_lossy(stat);
    let (start, end) = stat.rsplit_once(") ")?;
    parse_ids(start.split(' ').take(1).chain(end.split(' ').skip(1)))
}

fn run_ps() -> Option<Vec<Member>> {
    if cfg!(target_os = "linux") {
        // `ps` would read /proc too.
        return None;
    }
    let output = Command::new("/bin/ps").args(["-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid="]).output();
    let text = String::from_utf8(output.ok().filter(|output| output.status.success())?.stdout).ok()?;
    Some(text.lines().filter_map(|line| parse_ids(line.split_whitespace())).collect())
}

fn parse_ids<'a>(mut fields: impl Iterator<Item = &'a str>) -> Option<Member> {
    let mut next = || fields.next()?.parse().ok().map(Pid::from_raw);
    Some(Member { id: next()?, parent: next()?, group: next()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_name_does_not_shift_the_fields() {
        let [id, parent, group] = [7, 8, 9].map(Pid::from_raw);
        assert_eq!(parse_stat(b"7 (a) S 1 1 \xff) R 8 9 10 0\n"), Some(Member { id, parent, group }));
    }
}
