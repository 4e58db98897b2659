"""Measures ensembles with slow disks and links in interleaved rounds, and prints a Markdown table."""

import argparse
import contextlib
import os
import signal
import statistics
import sys
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

from etcd import Etcd, EtcdWriter
from machines import FOLLOWER, HUNG, LEADER, Machines
from servers import COMMANDS, run
from writers import STEADY, Writer, measure, writing

WINDOW = 8
HANG_SECONDS = 3


def load(ensemble, members, **options):
    return writing(members, EtcdWriter if isinstance(ensemble, Etcd) else Writer, **options)


def speed(ensemble, where, members):
    with load(ensemble, members, window=WINDOW) as writers:
        latency, rate = measure(writers, args.seconds)
    return {f"{where}: p50 in ms": latency, f"{where}: writes per second": rate}


def catch_up(ensemble):
    """Waits until every member has applied the backlog of the last measurement."""
    with load(ensemble, [member for member in ensemble.servers if member.process]):
        pass


def even_disks(ensemble, sync_ms):
    ensemble.delay_syncs(sync_ms)
    return speed(ensemble, "clients on all members", ensemble.roles())


def one_bad_member(ensemble, role, degrade):
    results = {}
    for where in "clients on it", "clients elsewhere":
        others = ensemble.roles()
        bad = others.pop(role)
        degrade(bad)
        results |= speed(ensemble, where, [bad] if where == "clients on it" else others)
        ensemble.repair()
        catch_up(ensemble)
    return results


def slow_disk(ensemble, role):
    def degrade(member):
        ensemble.delay_syncs(5)
        member.delay_syncs(50)

    return one_bad_member(ensemble, role, degrade)


def narrow_link(ensemble):
    return one_bad_member(ensemble, FOLLOWER, lambda member: ensemble.shape_links_of(member, mbits=10, delay_ms=1))


def hung_disk(ensemble, role):
    ensemble.delay_syncs(5)
    with load(ensemble, ensemble.roles(), **STEADY) as writers:
        begin = time.monotonic()
        writers[role].member.delay_syncs(HUNG)
        time.sleep(HANG_SECONDS)
        ensemble.delay_syncs(5)
        gaps = [writer.gap_since(begin) * 1000 for writer in writers]
    return {"clients on it: write gap in ms": gaps.pop(role), "clients elsewhere: write gap in ms": max(gaps)}


def round_trip(ensemble, milliseconds):
    ensemble.set_round_trip(milliseconds)
    leader, *followers = ensemble.roles()
    return speed(ensemble, "clients on the leader", [leader]) | speed(ensemble, "clients on the followers", followers)


def far_observer(ensemble):
    observer = ensemble[4]
    ensemble.shape_links_of(observer, delay_ms=75)
    return speed(ensemble, "clients on it", [observer]) | speed(ensemble, "clients elsewhere", ensemble.roles())


def failover(ensemble, stop_signal, round_trip_ms, sync_ms):
    leader, *followers = ensemble.roles()
    with load(ensemble, followers, **STEADY) as writers:
        if round_trip_ms:
            ensemble.set_round_trip(round_trip_ms)
            time.sleep(0.5)
        ensemble.delay_syncs(sync_ms)
        gap = ensemble.stop_leader(stop_signal, writers)
        ensemble.repair()
    ensemble.launch([leader])
    return {"write gap in ms": gap * 1000}


# Title, whether etcd takes part, function and arguments. The rows that restart members, and so lose the JIT's work, are last.
ROWS = {
    "disks-5": ("all syncs 5 ms", False, even_disks, 5),
    "disks-25": ("all syncs 25 ms", False, even_disks, 25),
    "slow-follower": ("a follower's syncs 50 ms", False, slow_disk, FOLLOWER),
    "slow-leader": ("the leader's syncs 50 ms", False, slow_disk, LEADER),
    "hung-follower": ("a follower's disk hangs", False, hung_disk, FOLLOWER),
    "hung-leader": ("the leader's disk hangs", False, hung_disk, LEADER),
    "rtt-2": ("2 ms round trips", True, round_trip, 2),
    "rtt-60": ("60 ms round trips", True, round_trip, 60),
    "far-observer": ("an observer 150 ms away", False, far_observer),
    "narrow-link": ("a follower on 10 Mbit/s", True, narrow_link),
    "sigterm-rtt-60": ("SIGTERM, 60 ms round trips", True, failover, signal.SIGTERM, 60, 0),
    "sigkill-rtt-60": ("SIGKILL, 60 ms round trips", True, failover, signal.SIGKILL, 60, 0),
    "sigterm-sync-2s": ("SIGTERM, all syncs 2 s", False, failover, signal.SIGTERM, 0, 2000),
    "sigkill-sync-2s": ("SIGKILL, all syncs 2 s", False, failover, signal.SIGKILL, 0, 2000),
}


def log(text):
    print(f"{time.monotonic() - BEGIN:6.1f} {text}", file=sys.stderr, flush=True)


def warm_up(ensemble, seconds):
    with load(ensemble, [member for member in ensemble.servers if member.process], window=32):
        time.sleep(seconds)


def summary(values):
    median, low, high = (f"{value:,.0f}" if value >= 100 else f"{value:.{3 if value >= 1 else 2}g}"
                         for value in (statistics.median(values), min(values), max(values)))
    return f"{median} ({low}–{high})"


def compare(name, ensembles):
    """Measures one row, and returns its lines of the table."""
    title, with_etcd, function, *arguments = ROWS[name]
    kinds = [kind for kind in ensembles if with_etcd or kind != "etcd"]
    samples = defaultdict(lambda: defaultdict(list))

    def sample(kind):
        results = function(ensembles[kind], *arguments)
        ensembles[kind].repair()
        catch_up(ensembles[kind])
        log(f"{name}, {kind}: " + "; ".join(f"{metric} {value:.1f}" for metric, value in results.items()))
        return kind, results

    observers = [ensembles[kind][4] for kind in kinds if function is far_observer]
    for observer in observers:
        observer.ensemble.launch([observer])
        warm_up(observer.ensemble, args.warmup / 4 if observer.kind == "apache" else 0)
    # With syncs of seconds, the servers are idle and can be measured at the same time.
    with ThreadPoolExecutor(len(kinds) if name.endswith("sync-2s") else 1) as pool:
        for number in range(args.rounds):
            os.sync()
            first = number % len(kinds)
            for kind, results in pool.map(sample, kinds[first:] + kinds[:first]):
                for metric, value in results.items():
                    samples[metric][kind].append(value)
    for observer in observers:
        observer.kill()

    for metric, values in samples.items():
        cells = [title, metric, summary(values["ours"])]
        for peer in values["apache"], values["etcd"]:
            cells += [summary(peer), summary([our / their for our, their in zip(values["ours"], peer)])] if peer else ["–"] * 2
        yield f"| {' | '.join(cells)} |"


def main():
    with contextlib.ExitStack() as stack:
        ensembles = {kind: stack.enter_context(Machines([kind] * 3 + [f"{kind} observer"])) for kind in ("ours", "apache")}
        if any(ROWS[name][1] for name in args.rows):
            ensembles["etcd"] = stack.enter_context(Etcd(["etcd"] * 3))
        for kind, ensemble in ensembles.items():
            log(f"starting {kind}")
            ensemble.launch(ensemble.servers[:3])
            warm_up(ensemble, args.warmup if kind == "apache" else 1)
        lines = ["| condition | measurement | zk-server | Apache {} | ratio | etcd {} | ratio |".format(*args.versions),
                 "|---|---|--:|--:|--:|--:|--:|"]
        try:
            for name in ROWS:
                lines += compare(name, ensembles) if name in args.rows else []
        finally:
            print("\n".join(lines))


parser = argparse.ArgumentParser(prog="uneven", description=__doc__)
parser.add_argument("--versions", nargs=2, help=argparse.SUPPRESS)
parser.add_argument("--server", metavar="PATH", help="the zk-server program; default: a release build")
parser.add_argument("--rows", type=lambda text: text.split(","), default=list(ROWS), help=f"default: {', '.join(ROWS)}")
parser.add_argument("--rounds", type=int, default=3, help="default: %(default)s")
parser.add_argument("--seconds", type=float, default=1.5, help="length of each measurement of speed; default: %(default)s")
parser.add_argument("--warmup", type=float, default=30, help="seconds of writes that warm up Apache; default: %(default)s")
args = parser.parse_args()
if unknown := set(args.rows) - set(ROWS):
    parser.error(f"unknown rows {sorted(unknown)}; choose from {', '.join(ROWS)}")
if args.rounds < 1 or args.seconds < 0.1 or args.warmup < 0:
    parser.error("--rounds must be at least 1, --seconds at least 0.1, and --warmup at least 0")
if args.server:
    COMMANDS["ours"] = [args.server]
BEGIN = time.monotonic()
run(main)
