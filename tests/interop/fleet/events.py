"""The everyday events. Runs them on one fleet, and appends a line of JSON for each to a file.

Usage: events.py SERVER PERCENT SEED FILE [EVENT...]
"""

import json
import re
import sys

import network
from fleet import POPULATION, Fleet
from members import MEMORY, Member
from servers import Failed, run, say


def deployment(fleet: Fleet, *_: Member) -> None:
    """The application is replaced, half of it at a time."""
    for half in range(2):
        for command in ("close", "start"):
            for kind in ("provider", "consumer", "contender"):
                count = fleet.scaled(POPULATION[kind]) // 2
                fleet.order(command, kind, half * count, (half + 1) * count)
            fleet.settle()


def throttle_coarsely(fleet: Fleet) -> None:
    """The members get their CPU time once a second, as on a busy machine."""
    for member in fleet.members:
        member.limit_cpu(period_us=1_000_000)


def crash_providers(fleet: Fleet) -> None:
    """Half of the providers die together, and start again once their nodes are gone."""
    count = fleet.scaled(POPULATION["provider"]) // 2
    fleet.order("kill", "provider", 0, count)
    fleet.settle(lambda: fleet.simulated.request("report")["freed"])
    fleet.wait(4)
    fleet.order("start", "provider", 0, count)


def mass_expiry(fleet: Fleet, *_: Member) -> None:
    throttle_coarsely(fleet)
    crash_providers(fleet)


def expiry_in_one_tick(fleet: Fleet, *_: Member) -> None:
    """The providers were all busy until they died."""
    fleet.order("ping", "provider", 0, fleet.scaled(POPULATION["provider"]) // 2)
    fleet.wait(0.2)
    crash_providers(fleet)


def mass_reconnect(fleet: Fleet, *_: Member) -> None:
    fleet.simulated.request("reconnect")


def rolling_restart(fleet: Fleet, *members: Member) -> None:
    for member in reversed(members):
        fleet.stop(member)
        member.start()
        # Apache takes longer than this. A faster rollout would change the leader before the crashed holder has expired.
        fleet.wait(7)
        fleet.settle()


def full_restart(fleet: Fleet, *members: Member) -> None:
    fleet.stopped.update(members)
    # The leader is last, so that the others have no time to replace it.
    for member in reversed(members):
        member.kill()
    for member in members:
        member.start()


def die_silently(fleet: Fleet, member: Member) -> None:
    fleet.stopped.add(member)
    member.pause()
    network.set_reachable(member.sid, False)
    # Longer than any client takes to notice.
    fleet.wait(24)
    member.kill()
    network.set_reachable(member.sid, True)
    member.start()


def dead_leader(fleet: Fleet, leader: Member, *_: Member) -> None:
    die_silently(fleet, leader)


def dead_follower(fleet: Fleet, _leader: Member, follower: Member, _other: Member) -> None:
    die_silently(fleet, follower)


def pause(fleet: Fleet, member: Member, times: int) -> None:
    for _ in range(times):
        member.pause()
        fleet.wait(fleet.random.uniform(1.4, 2))
        member.resume()
        fleet.wait(5)


def leader_pauses(fleet: Fleet, leader: Member, *_: Member) -> None:
    pause(fleet, leader, 2)


def follower_pauses(fleet: Fleet, _leader: Member, follower: Member, other: Member) -> None:
    """One member is down, and the follower that the quorum needs keeps pausing."""
    fleet.stop(other)
    fleet.wait(3)
    pause(fleet, follower, 3)
    other.start()


def visit(fleet: Fleet, kind: str, count: int) -> None:
    for command in ("start", "close"):
        fleet.order(command, kind, 0, count)
        fleet.settle()


def bulk_multis(fleet: Fleet, *_: Member) -> None:
    throttle_coarsely(fleet)
    visit(fleet, "importer", fleet.scaled(120))


def hesitant_disk(fleet: Fleet, leader: Member, *_: Member) -> None:
    """Members without a CPU limit get bulk multis, just as the leader's log waits for 2 s, as on a busy machine."""
    for member in fleet.members:
        member.limit_cpu(None)
    leader.limit_disk_writes(100_000)
    fleet.order("start", "uploader", 0, fleet.scaled(120))
    fleet.wait(2)
    leader.limit_disk_writes(None)
    fleet.settle()
    fleet.order("close", "uploader", 0, fleet.scaled(120))


def batched_multis(fleet: Fleet, *_: Member) -> None:
    """The same import, in multis of 60 KB."""
    visit(fleet, "batcher", fleet.scaled(120))


def large_members(fleet: Fleet, *_: Member) -> None:
    """The bulk multis meet members whose memory was raised in place. Apache's heap cannot follow."""
    for member in fleet.members:
        member.limit_memory(8 * MEMORY)
    fleet.wait(1)
    visit(fleet, "importer", fleet.scaled(120))


def busy_rejoin(fleet: Fleet, _leader: Member, follower: Member, _other: Member) -> None:
    """A follower returns during heavy writes, and is slow to store the leader's snapshot. zk-server paces the writers."""
    count = fleet.scaled(300)
    fleet.stop(follower)
    fleet.order("start", "streamer", 0, count)
    fleet.rust.request({"writers": 4})
    fleet.wait(3)
    follower.start()
    fleet.wait(8, lambda: re.search("(receiving|Getting) a snapshot", follower.log()))
    follower.limit_disk_writes(1_500_000)
    fleet.wait(12)
    follower.limit_disk_writes(None)
    fleet.rust.request({"writers": 0})
    fleet.order("close", "streamer", 0, count)


def paused_readers(fleet: Fleet, *_: Member) -> None:
    visit(fleet, "reader", fleet.scaled(300))


def long_log(fleet: Fleet, _leader: Member, follower: Member, _other: Member) -> None:
    """After 1 GB of writes, a follower misses more transactions than the leader retains in memory."""
    for _ in range(fleet.scaled(20)):
        visit(fleet, "filler", 5)
    fleet.stop(follower)
    fleet.wait(6)
    follower.start()


def restart_with_name_servers(fleet: Fleet, leader: Member, *servers: str) -> None:
    network.use_name_servers(*servers)
    fleet.stop(leader)
    if network.NAME_SERVER in servers:
        fleet.rust.request({"connect": network.names("new")})
    fleet.wait(12, lambda: fleet.simulated.request("report")["freed"])
    network.use_name_servers(network.NAME_SERVER)
    leader.start()


def slow_dns(fleet: Fleet, leader: Member, *_: Member) -> None:
    """Each lookup takes 5 s, while the leader stops and a new client starts."""
    restart_with_name_servers(fleet, leader, network.SILENT_NAME_SERVER, network.NAME_SERVER)


def no_dns(fleet: Fleet, leader: Member, *_: Member) -> None:
    restart_with_name_servers(fleet, leader, network.SILENT_NAME_SERVER)


def busy_runtime(fleet: Fleet, *_: Member) -> None:
    """The Rust application blocks its runtime for longer than a session timeout."""
    fleet.rust.request({"block": 13})
    fleet.wait(1)


EVENTS = {event.__name__.replace("_", "-"): event for event in (
    deployment, mass_expiry, expiry_in_one_tick, mass_reconnect, rolling_restart, full_restart, dead_leader, dead_follower,
    leader_pauses, follower_pauses, bulk_multis, batched_multis, large_members, hesitant_disk, busy_rejoin, paused_readers,
    long_log, slow_dns, no_dns, busy_runtime)}
# These come last, because each later restart would replay their logs.
LAST = ("hesitant-disk", "busy-rejoin", "long-log", "batched-multis", "large-members")


def main() -> None:
    server, percent, seed, results, *names = sys.argv[1:]
    if unknown := set(names) - set(EVENTS):
        raise Failed(f"unknown event {unknown.pop()}; choose from {', '.join(EVENTS)}")
    key = {"server": server, "percent": int(percent), "seed": int(seed)}
    with open(results) as file:
        done = {row["event"] for row in map(json.loads, file) if key.items() <= row.items()}
    if not (names := [name for name in names or EVENTS if name not in done]):
        return
    network.set_up()
    fleet = Fleet(server, int(percent), int(seed))
    fleet.random.shuffle(names)
    for name in sorted(names, key=lambda name: LAST.index(name) if name in LAST else -1):
        figures = fleet.measure(EVENTS[name])
        say(*key.values(), name, *(f"{column}={value}" for column, value in figures.items()))
        with open(results, "a") as file:
            print(json.dumps({**key, "event": name, **figures}), file=file)


run(main)
