"""An ensemble with its clients, and the measurement of one event."""

import contextlib
import json
import os
import random
import subprocess
import time
from collections.abc import Callable

import network
from members import Member
from servers import Failed, say

# At the full size, these have about 5,000 sessions, 1,000,000 watches and 200,000 ephemeral nodes.
POPULATION = {"provider": 400, "consumer": 3000, "contender": 1500, "spectator": 10}
SERVICES, LOCKS = 2000, 10_000
SETTLE_SECONDS, RECOVERY_SECONDS = 40, 120


class Program:
    """A process that answers each line of JSON with another."""

    def __init__(self, *command: object) -> None:
        self.process = subprocess.Popen([str(word) for word in command], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def request(self, command: object) -> dict:
        print(json.dumps(command), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())


class Fleet:
    def __init__(self, kind: str, percent: int, seed: int) -> None:
        self.percent, self.random = percent, random.Random(seed)
        self.members = [Member(sid, kind) for sid in network.MEMBER_IDS]
        # The members that the current event has stopped. Their clients must be disconnected.
        self.stopped: set[Member] = set()
        self.crashes = self.peak_memory = self.victims = 0
        self.is_late = False
        for member in self.members:
            member.start()
        clients, addresses = os.environ["ZK_INTEROP_CLIENTS"], [f"{member.host}:{member.port}" for member in self.members]
        self.simulated = Program(clients, "simulated", seed, self.scaled(SERVICES), *addresses)
        self.programs = [self.simulated]
        self.order("start", "installer", 0, 1)
        self.recover()
        for name, count in POPULATION.items():
            for first in range(0, self.scaled(count), 200):
                self.order("start", name, first, min(first + 200, self.scaled(count)))
                self.recover()
        self.order("start", "controller", 0, 1)
        self.rust = Program(clients, "holders", network.names(), network.BALANCER, self.scaled(LOCKS))
        curator = Program("java", "-Xmx64m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dlog4j2.level=OFF",
                          "-cp", os.environ["ZK_INTEROP_CLASSPATH"], "Holders", ",".join(addresses))
        self.programs += [self.rust, curator]
        self.recover()

    def scaled(self, count: int) -> int:
        return max(1, count * self.percent // 100)

    def order(self, command: str, kind: str, start: int, end: int) -> None:
        self.simulated.request({command: [kind, {"start": start, "end": end}]})

    def wait(self, seconds: float, condition: Callable[[], object] = bool) -> bool:
        """Returns whether the condition came true. Meanwhile restarts the members that crash, as a kubelet would."""
        end = time.monotonic() + seconds
        while (left := end - time.monotonic()) > 0:
            for member in self.members:
                memory = member.memory()
                self.peak_memory = max(self.peak_memory, memory)
                if member.process and (not member.alive() or memory > member.memory_limit):
                    say(f"  {member} has crashed, with {memory >> 20} MiB and exit status {member.process.poll()}")
                    self.crashes += 1
                    member.kill()
                    member.start()
            if condition():
                return True
            time.sleep(min(left, 0.2))
        return False

    def serving(self) -> list[Member]:
        """The running members with the leader first, or none unless they all serve."""
        with contextlib.suppress(Failed):
            modes = {member: member.mode() for member in self.members if member.process and not member.paused}
            if all(modes.values()) and "leader" in modes.values():
                return sorted(modes, key=lambda member: modes[member] != "leader")
        return []

    def unserved(self) -> list[int]:
        return [program.request("report")["busy"] for program in self.programs]

    def is_settled(self) -> bool:
        return not any(self.unserved()) and bool(self.serving())

    def settle(self, condition: Callable[[], object] | None = None) -> None:
        """Waits until everything is served. An event that has once failed to settle waits only for the members."""
        if not self.is_late and not self.wait(SETTLE_SECONDS, condition or self.is_settled):
            self.is_late = True
            say("  simulated, Rust and Curator clients that are not served:", self.unserved())
        self.wait(SETTLE_SECONDS, self.serving)

    def recover(self) -> None:
        """Lifts the CPU limit until everything is served, so that one event does not spoil the next."""
        for member in self.members:
            member.limit_cpu(None)
        if not self.wait(RECOVERY_SECONDS, self.is_settled):
            raise Failed(f"the fleet has not recovered: {self.unserved()} clients are not served")
        for member in self.members:
            member.limit_cpu()
            member.limit_memory()

    def stop(self, member: Member) -> None:
        self.stopped.add(member)
        member.process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            member.process.wait(30)
        member.kill()

    def totals(self) -> tuple[int, int]:
        return max(member.epoch() for member in self.members), sum(member.defences() for member in self.members)

    def measure(self, event: Callable[[Fleet, Member, Member, Member], None]) -> dict[str, float]:
        """Crashes a lock holder, runs the event, and waits until its effects are over."""
        self.recover()
        # Earlier events have moved the probes, and every member needs some.
        for command in ("close", "start"):
            self.order(command, "probe", 0, 6)
        self.victims += 1
        self.order("start", "victim", self.victims, self.victims + 1)
        roles = []
        while not roles:
            self.recover()
            roles = self.serving()
        (epoch, defences), began = self.totals(), time.monotonic()
        self.stopped, self.crashes, self.peak_memory, self.is_late = set(), 0, 0, False
        for program in self.programs:
            program.request("reset")
        self.order("kill", "victim", self.victims, self.victims + 1)
        event(self, roles[0], *self.random.sample(roles[1:], 2))
        self.settle(lambda: self.simulated.request("report")["freed"] and self.is_settled())
        simulated, rust, curator = (program.request("report") for program in self.programs)
        last_epoch, last_defences = self.totals()
        return {
            "expired": simulated["expired"] + rust["expired"],
            "lost": rust["lost"] + curator["lost"],
            "elections": last_epoch - epoch,
            "disconnects": sum(count for member, count in zip(self.members, simulated["disconnects"]) if member not in self.stopped),
            "gap": round(simulated["gap"], 1),
            "freed": round(simulated["freed"] or time.monotonic() - began, 1),
            "defences": last_defences - defences + simulated["refusals"],
            "failures": self.crashes + self.is_late,
            "rust": rust["expired"] + rust["lost"],
            "lease": round(rust["lease"] or 0, 1),
            "memory": self.peak_memory >> 20,
        }
