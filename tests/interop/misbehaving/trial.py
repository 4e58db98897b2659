"""Runs the plan of one seed on a new ensemble, and exits with status 1 if it finds anything. Usage: trial.py SEED"""

import contextlib
import os
import re
import resource
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor

import plan
import wire
import workloads
from bystanders import PATIENCE, Bystanders, zk
from connection import DISCONNECTED, TIMED_OUT, Pool
from findings import Findings
from hosts import BYSTANDER_ADDRESS, WORKLOAD_ADDRESS, Host, Hosts
from operations import NO_NODE, NODE_EXISTS, OK, Operation, create
from servers import WRONG, Failed, run, say
from workloads import Context, Nodes

# The time for a member to serve again once its disk and links are healthy, in seconds.
RECOVERY = 90
# The time for a quorum to serve after a restart beside a member that is too small. It is less than `initLimit`.
ELECTION = 12
# No workload takes this long, even against members that do not answer.
ROUND_LIMIT = 900


class MemberDown(Exception):
    """Ends a trial early, because whatever follows may be a consequence."""


class Trial:
    def __init__(self, seed: int) -> None:
        self.seed, self.plan, self.findings = seed, plan.draw(seed), Findings()
        self.hosts, self.threads, self.existing = Hosts(self.plan), ThreadPoolExecutor(4), Nodes()
        # The members that have room for the tree.
        self.fitting: list[Host] = self.hosts.servers
        self.observers = Pool(self.hosts.servers, BYSTANDER_ADDRESS)
        # The clients of each workload, and the outcomes that an ordinary one may see.
        self.pools: dict[Pool, set[int]] = {}

    def wait(self, seconds: float, condition: Callable[[], object], exit_means: str = "member-died") -> bool:
        """Watches the members until the condition holds. Returns False if the time runs out."""
        deadline = time.monotonic() + seconds
        while True:
            for host in (host for host in self.hosts.servers if host.process):
                if not host.alive():
                    self.findings.add(exit_means, f"server {host.sid}: {host.last_words(host.process.returncode)}")
                    raise MemberDown
                host.sample_memory()
            # `Server.mode` fails for a member that has just exited, which the next pass reports.
            with contextlib.suppress(Failed):
                if condition():
                    return True
            if time.monotonic() > deadline:
                return False
            time.sleep(0.1)

    def await_serving(self, exit_means: str = "member-died") -> Host:
        """Returns the leader, once all members that have room serve."""
        modes: dict[Host, str | None] = {}

        def all_serve() -> bool:
            modes.update((host, host.mode()) for host in self.fitting)
            return sorted(map(str, modes.values())) == ["follower"] * (len(modes) - 1) + ["leader"]

        if not self.wait(RECOVERY, all_serve, exit_means):
            away = next((host for host, mode in modes.items() if not mode), self.hosts[1])
            kind = "restart-failed" if exit_means == "restart-failed" else "member-away"
            self.findings.add(kind, f"server {away.sid} does not serve after {RECOVERY} s: {away.log()[-600:]}")
            self.check_printed_purge(away)
            raise MemberDown
        return next(host for host, mode in modes.items() if mode == "leader")

    def check_printed_purge(self, host: Host) -> None:
        """If a member that stays out has printed a purge command, that must bring it back."""
        command = re.search(r"`zk (purge --data-dir [^`]*)`", host.log())
        if not command or "Stays out: disk" not in host.word("srvr"):
            return
        say(f"purging server {host.sid}; free MiB: {[other.free_bytes() // plan.MIB for other in self.hosts.servers]}")
        if error := zk(*command[1].split()):
            self.findings.add("purge-failed", f"server {host.sid}: {error}")
        elif self.wait(RECOVERY, host.mode):
            say(f"server {host.sid} serves again after the purge")
        else:
            self.findings.add("purge-failed", f"server {host.sid} does not serve {RECOVERY} s after the purge: {host.log()[-600:]}")

    def call(self, host: Host, requests: list[Operation]) -> list[int]:
        return workloads.insist(Pool([host], BYSTANDER_ADDRESS).client(), requests, RECOVERY)

    def narrow_link(self, host: Host, mbits: int) -> None:
        """Limits what reaches the member, so the other two still have a fast link."""
        for other in self.hosts.others(host):
            self.hosts.shape(other, host, mbits=mbits)

    @contextlib.contextmanager
    def beside_small_member(self) -> Iterator[None]:
        with contextlib.ExitStack() as undo:
            if self.plan.small_member:
                small = self.hosts[self.plan.small_member]
                undo.callback(small.crowd("tenant", self.plan.fill.total_bytes // plan.MIB // 2).unlink)
                undo.callback(setattr, self, "fitting", self.fitting)
                self.fitting = self.hosts.others(small)
            yield

    def start_again(self, host: Host, down_ms: int) -> None:
        time.sleep(down_ms / 1000)
        host.start()
        if self.plan.small_member and not self.wait(ELECTION, lambda: all(other.mode() for other in self.fitting)):
            self.findings.add("no-quorum", f"server {host.sid} has run for {ELECTION} s: {host.log()[-600:]}")

    @contextlib.contextmanager
    def during(self, event: plan.Event, host: Host) -> Iterator[None]:
        with contextlib.ExitStack() as undo:
            undo.callback(self.hosts.repair)
            if event.kind == "restart":
                process, host.process = host.process, None
                process.terminate()
                if not self.wait(RECOVERY, lambda: process.poll() is not None):
                    self.findings.add("no-shutdown", f"server {host.sid} still runs {RECOVERY} s after SIGTERM")
                    process.kill()
                    process.wait()
                elif process.returncode:
                    self.findings.add("member-died", f"server {host.sid}, after SIGTERM: {host.last_words(process.returncode)}")
                    raise MemberDown
                self.start_again(host, event.down_ms)
            elif event.kind in ("kill", "replace"):
                host.kill()
                if event.kind == "replace":
                    host.wipe()
                    self.narrow_link(host, event.mbits)
                self.start_again(host, event.down_ms)
            elif event.kind == "snapshot":
                # It may be refused, for example if it does not fit.
                self.threads.submit(zk, "snapshot", "--connect", host.address(), env={**os.environ, "ZK_AUTH": "digest:super:test"})
            elif event.kind == "slow-disk":
                host.delay_syncs(event.sync_ms)
            elif event.kind == "narrow-link":
                self.narrow_link(host, event.mbits)
            elif event.kind == "crowd-disk":
                undo.callback(host.crowd("neighbour", event.free_mib).unlink)
            yield

    def start(self, workload: plan.Workload, seconds: float, may_disconnect: bool) -> Future[Nodes | None]:
        number, end = len(self.pools), time.monotonic() + seconds
        pool = Pool(self.hosts.servers, WORKLOAD_ADDRESS, self.seed + number)
        self.pools[pool] = {OK, NO_NODE, NODE_EXISTS, *([DISCONNECTED, TIMED_OUT] if may_disconnect else [])}
        context = Context(f"w{number}", pool, self.observers.client(), pool.member(self.seed // 4 + number), self.existing,
                          self.findings, lambda: time.monotonic() > end, self.plan.ordinary)

        def run_and_report() -> Nodes | None:
            nodes = workloads.run(workload, context)
            say(f"  {context.name}, {type(workload).__name__}, ended; requests by error code: {dict(pool.outcomes)}")
            return nodes

        return self.threads.submit(run_and_report)

    def judge_ordinary_clients(self) -> None:
        for number, (pool, expected) in enumerate(self.pools.items()):
            with pool.counting:
                if unexpected := {error: count for error, count in pool.outcomes.items() if error not in expected}:
                    self.findings.add("ordinary-refused", f"of {pool.outcomes.total()} requests of w{number}: {unexpected}")

    def finish(self, running: list[Future[Nodes | None]]) -> list[Nodes | None]:
        if not self.wait(ROUND_LIMIT, lambda: all(future.done() for future in running)):
            raise Failed(f"a workload did not end within {ROUND_LIMIT} s")
        return [future.result() for future in running]

    def play(self, number: int, round_: plan.Round) -> None:
        leader, end = self.await_serving(), time.monotonic() + round_.seconds
        followers = [host for host in self.fitting if host is not leader]
        host = leader if round_.event.on_leader else followers[number % len(followers)]
        say(f"round {number}: server {leader.sid} leads; {round_.event.kind} for server {host.sid}; "
            f"free MiB: {[host.free_bytes() // plan.MIB for host in self.hosts.servers]}; "
            f"{sum(bool(client.connection) for pool in self.pools for client in pool.clients)} clients connected")
        may_disconnect = round_.event.kind not in ("none", "snapshot")
        running = [self.start(workload, round_.seconds, may_disconnect) for workload in round_.workloads]
        with self.during(round_.event, host):
            self.wait(round_.seconds, lambda: time.monotonic() > end)
        self.finish(running)

    def check_bystanders(self, bystanders: Bystanders) -> None:
        since, limit = bystanders.attempts.copy(), 3 * PATIENCE
        if not self.wait(limit, lambda: not bystanders.pending(since)):
            for probe in bystanders.pending(since):
                self.findings.add(probe, f"no result within {limit} s")

    def check_restart(self, paths: list[str]) -> None:
        say("restarting all members")
        self.hosts.kill()
        for host in self.hosts.servers:
            if not self.plan.is_supported:
                host.enlarge()
            host.start()
        self.await_serving("restart-failed")
        for host in self.hosts.servers:
            # Opening the session is a write.
            read = self.threads.submit(self.call, host, [wire.get(path) for path in paths])
            self.wait(ROUND_LIMIT, read.done, "restart-failed")
            if any(errors := read.result()):
                self.findings.add("restart-failed", f"a new session on server {host.sid} reads {paths} with errors {errors}")

    def run(self) -> None:
        self.hosts.launch(self.hosts.servers)
        bystanders = Bystanders(self.hosts, self.findings)
        self.check_bystanders(bystanders)
        roots = [f"/w{number}" for number in range(1 + sum(len(round_.workloads) for round_ in self.plan.rounds))]
        if any(errors := self.call(self.hosts[1], [create(root) for root in roots])):
            raise Failed(f"cannot create the roots of the workloads: {errors}")
        with contextlib.suppress(MemberDown):
            with self.beside_small_member():
                [self.existing] = self.finish([self.start(self.plan.fill, 0, may_disconnect=False)])
                for number, round_ in enumerate(self.plan.rounds, 1):
                    self.play(number, round_)
            self.await_serving()
            self.check_bystanders(bystanders)
        if self.plan.ordinary:
            self.judge_ordinary_clients()
        # Clients that are still running would take the restart for a fault.
        bystanders.stop()
        for pool in (self.observers, *self.pools):
            pool.abandoned = True
        with contextlib.suppress(MemberDown):
            self.check_restart([roots[0], *bystanders.PERMANENT_PATHS])
        for host in self.hosts.servers:
            if line := next(filter(WRONG.search, host.logs().splitlines()), None):
                self.findings.add("internal-error", f"server {host.sid}: {line}")


def main() -> None:
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    trial = Trial(int(sys.argv[1]))
    say(plan.describe(trial.seed))
    trial.run()
    say(f"most memory in use, in MiB: {[host.peak_bytes // plan.MIB for host in trial.hosts.servers]}")
    if violations := trial.findings.violations(trial.plan.is_supported):
        raise Failed(f"seed {trial.seed} found: {', '.join(violations)}")


run(main)
