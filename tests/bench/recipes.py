"""Measures every recipe beside its peer in interleaved rounds, and prints a Markdown table. `recipes` starts it.

A peer is a program that reads the command `ROW ADDRESS PATH SESSIONS SIZE HOLD_MILLIS MILLIS`, and starts a worker in each of that many
sessions. Once as many steps have ended, it prints `begun`. At the first step that ends MILLIS later, it prints
`OPERATIONS MICROS P99_MICROS`, and after it has closed the sessions, `done`. It exits at the first wrong result.
"""

import argparse
import itertools
import os
import re
import shlex
import statistics
import subprocess
import sys
from dataclasses import dataclass

from counting_relay import CountingRelay, Traffic

SLOW_HOLD_MS = 5
COUNTED_ROUND_TRIP = 0.01
# In seconds, for each recipe.
JVM_WARM_UP = 5
PATHS = (f"/bench-{os.getpid()}-{number}" for number in itertools.count())


@dataclass(frozen=True)
class Recipe:
    row: str
    peer: str | None = "Curator"
    # The sessions and the size: as usual, and ten times that.
    sizes: tuple[tuple[int, int], ...] = ((3, 1), (30, 1))
    can_be_slow: bool = False


BACKLOGS, IDLE = ((3 + 3, 300), (3 + 30, 3000)), ((3 + 3, 3), (3 + 30, 3))
TREES = ((1, 2000), (1, 20_000))
RECIPES = [
    Recipe("hold/lock", sizes=((30, 1), (300, 1)), can_be_slow=True),
    Recipe("hold/lock-alone", sizes=((1, 1), (10, 1))),
    *(Recipe(f"hold/{name}", can_be_slow=True) for name in (
        "multi-lock", "rw-lock", "single-node-lock", "semaphore-mutex", "latch", "election", "barrier", "double-barrier")),
    Recipe("hold/semaphore", sizes=((6, 2), (60, 20)), can_be_slow=True),
    Recipe("hold/barrier-queue", None),
    Recipe("hold/lease", "kazoo"),
    *(Recipe(f"value/{name}") for name in ("atomic-long", "cached-long", "shared-count", "ids", "stm")),
    Recipe("value/atomic-long-tasks", sizes=((1, 10), (1, 100))),
    Recipe("value/counter", "kazoo"),
    *(Recipe(f"queue/{name}", sizes=BACKLOGS, can_be_slow=True) for name in ("work-queue", "fifo")),
    *(Recipe(f"queue/{name}-idle", sizes=IDLE) for name in ("work-queue", "fifo")),
    Recipe("queue/sharded-queue", None, BACKLOGS),
    Recipe("queue/bus", None, ((1 + 3, 1000), (1 + 3, 10_000))),
    Recipe("queue/bus-catch-up", None, ((1, 1000), (1, 10_000))),
    Recipe("queue/scheduler", None),
    Recipe("cache/config", sizes=((1 + 3, 1), (1 + 30, 1))),
    *(Recipe(f"cache/tree-{name}", sizes=TREES) for name in ("load", "burst", "expiry")),
    *(Recipe(f"member/{name}") for name in ("node", "ttl-node", "group", "register")),
    Recipe("member/pick", sizes=((1, 100), (1, 1000))),
    *(Recipe(f"member/{name}", None) for name in ("resolver", "heartbeat", "progress")),
]


@dataclass(frozen=True)
class Case:
    row: str
    sessions: int
    size: int
    hold_ms: int


@dataclass(frozen=True)
class Sample:
    operations: int
    seconds: float
    p99_ms: float
    traffic: Traffic

    @property
    def rate(self) -> float:
        return self.operations / self.seconds


class System:
    """A library and a server."""

    def __init__(self, command: str, address: str) -> None:
        self.address = address
        self.relay = CountingRelay(address, COUNTED_ROUND_TRIP)
        self.process = subprocess.Popen(shlex.split(command), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def reply(self, case: Case) -> list[str]:
        assert self.process.stdout
        words: list[str] = self.process.stdout.readline().split()
        return words or sys.exit(f"{self.process.args!r} failed during {case}")

    def measure(self, case: Case, seconds: float, *, is_counted: bool = False) -> Sample:
        address = self.relay.address if is_counted else self.address
        command = case.row, address, next(PATHS), case.sessions, case.size, case.hold_ms, round(seconds * 1000)
        print(*command, file=self.process.stdin, flush=True)
        self.reply(case)
        before = self.relay.traffic
        operations, micros, p99 = map(int, self.reply(case))
        traffic = self.relay.traffic - before
        self.reply(case)
        return Sample(operations, micros / 1e6, p99 / 1000, traffic)


def figure(value: float) -> str:
    """Three significant digits."""
    return f"{float(f'{value:.3g}'):,.10g}"


def ratio(ours: list[Sample], theirs: list[Sample]) -> str:
    ratios = [our.rate / their.rate for our, their in zip(ours, theirs, strict=True) if their.rate]
    return figure(statistics.median(ratios)) if ratios else "–"


def costs(sample: Sample) -> list[str]:
    """The requests, sequential round trips and bytes of an operation."""
    totals = sample.traffic.requests, sample.seconds / COUNTED_ROUND_TRIP, sample.traffic.bytes
    return [figure(total / sample.operations) if sample.operations else "–" for total in totals]


def compare(case: Case, systems: list[System], args: argparse.Namespace) -> str:
    """The systems are ours, then any peer, and then our library on the peer's server."""
    samples: list[list[Sample]] = [[] for _ in systems]
    for number in range(args.rounds):
        for index in ((number + offset) % len(systems) for offset in range(len(systems))):
            samples[index].append(systems[index].measure(case, args.seconds))
    columns = []
    for system, timed in zip(systems[:2], samples, strict=False):
        medians = statistics.median(it.rate for it in timed), statistics.median(it.p99_ms for it in timed)
        counted = costs(system.measure(case, args.seconds, is_counted=True)) if args.count and not case.hold_ms else ["–"] * 3
        columns.append([*map(figure, medians), *counted])
    ratios = [ratio(samples[index], samples[1]) for index in (0, 2)] if len(systems) > 1 else ["–", "–"]
    name = case.row.partition("/")[2] + (f", {case.hold_ms} ms" if case.hold_ms else "")
    cells = [name, str(case.sessions), str(case.size), *ratios, *(" / ".join(values) for values in zip(*columns, strict=True))]
    return f"| {' | '.join(cells)} |"


def main() -> None:
    parser = argparse.ArgumentParser(prog="recipes")
    parser.add_argument("--servers", nargs=2, help=argparse.SUPPRESS)  # ours and Apache's
    parser.add_argument("--library", nargs=2, action="append", help=argparse.SUPPRESS)  # its name and its command
    parser.add_argument("--rows", default="", help="a regular expression for the recipes, such as lock$|queue/")
    parser.add_argument("--rounds", type=int, default=3, help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=1, help="length of each measurement; default: %(default)s")
    parser.add_argument("--warmup", type=float, default=1, help="factor for the warm-up time; default: %(default)s")
    parser.add_argument("--count", action=argparse.BooleanOptionalAction, default=True, help="count the traffic; default: yes")
    parser.add_argument("--slow", action=argparse.BooleanOptionalAction, default=True, help="add slow holders; default: yes")
    args = parser.parse_args()
    recipes = [recipe for recipe in RECIPES if re.search(args.rows, recipe.row)]
    if not recipes or args.rounds < 1:
        parser.error("--rows must match a recipe, and --rounds must be at least 1")

    commands, (our_server, apache) = dict(args.library), args.servers
    ours = System(commands["zk-recipes"], our_server)
    on_apache = {name: System(command, apache) for name, command in commands.items()}
    print("| recipe | sessions | size | ratio | on Apache | operations per second | p99 in ms | requests | round trips | bytes |")
    print("|---" + "|--:" * 9 + "|")
    for recipe in recipes:
        systems = [ours, on_apache[recipe.peer], on_apache["zk-recipes"]] if recipe.peer in on_apache else [ours]
        if len(systems) > 1:
            systems[1].measure(Case(recipe.row, *recipe.sizes[0], 0), JVM_WARM_UP * args.warmup)
        for hold_ms in [0, SLOW_HOLD_MS] if recipe.can_be_slow and args.slow else [0]:
            for sessions, size in recipe.sizes:
                print(compare(Case(recipe.row, sessions, size, hold_ms), systems, args), flush=True)


main()
