"""Draws a trial from a seed: the volumes, what the clients do, and what happens to the members meanwhile.

A plan knows the members' memory, but none of the server's own limits, so that it applies to every release.
`plan.py SEED...` prints plans.
"""

import random
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Literal, get_args

KIB, MIB = 1 << 10, 1 << 20
MEMORY = 512 * MIB
# More than any member can hold, so the workload is refused. Unless it deletes nodes, it keeps trying until the trial ends.
UNBOUNDED = 4 * MEMORY
# What a node is taken to cost besides its name, data and ACL.
NODE_OVERHEAD = 128
# The least volume that docs/operating/sizing.md supports, and the snapshots that it must hold.
SUPPORTED_VOLUME_MIB = 1024
SUPPORTED_SNAPSHOTS = 10
SMALLEST_VOLUME_MIB = 384


@dataclass(frozen=True)
class Grow:
    """Creates nodes, and deletes some of them again."""

    total_bytes: int
    data_bytes: int
    name_bytes: int = 10
    # "nested" gives each node a parent of its own, and "container" makes that a container.
    layout: Literal["flat", "buckets", "top-level", "nested", "container"] = "flat"
    # "session" is an ephemeral node in a session of its own.
    lifetime: Literal["persistent", "ttl", "ephemeral", "session"] = "persistent"
    # Entries of an ACL that no other node has.
    acl_entries: int = 0
    per_multi: int = 1
    deleted_tenths: int = 0
    # Each further cycle replaces the deleted bytes, with values that are `size_factor` times as large.
    cycles: int = 1
    size_factor: int = 1


@dataclass(frozen=True)
class Rewrite:
    """Overwrites the nodes of the trial's first workload in turn, or one node of its own."""

    target: Literal["existing", "own"]
    # Applies to the own node. Existing nodes keep their size.
    data_bytes: int
    operation: Literal["data", "acl", "recreate"] = "data"
    per_multi: int = 1
    bytes_per_second: int | None = None


@dataclass(frozen=True)
class Read:
    """Many sessions on one member read the nodes of the trial's first workload at the same moment."""

    operation: Literal["data", "children", "multi", "acl", "count"]
    sessions: int
    pipelined: int
    reads_replies: bool


@dataclass(frozen=True)
class Watch:
    """Sessions that each own a lock node set watches, and then move to one member, which has to restore them."""

    operation: Literal["exists", "data", "children", "persistent", "recursive"]
    sessions: int
    watches: int
    name_bytes: int
    moves: bool


@dataclass(frozen=True)
class Churn:
    """Leaves nodes for the server to delete: the containers of released locks, or nodes whose TTL has passed."""

    leaves: Literal["container", "ttl"]
    per_second: int


@dataclass(frozen=True)
class Connect:
    """Opens sessions on one member and keeps them."""

    sessions: int
    # "partial" sends all but the last byte of a request, and "identities" logs in under many names.
    then: Literal["idle", "partial", "identities"]
    request_bytes: int


@dataclass(frozen=True)
class Flood:
    """Many sessions on all members write at the same moment, again and again."""

    operation: Literal["create", "data"]
    sessions: int
    data_bytes: int


Workload = Grow | Rewrite | Read | Watch | Churn | Connect | Flood
# "replace" wipes the volume and restarts behind a narrow link. "crowd-disk" fills the volume with another program's files.
EventKind = Literal["none", "restart", "kill", "replace", "snapshot", "slow-disk", "narrow-link", "crowd-disk"]
EVENTS: tuple[EventKind, ...] = get_args(EventKind)


@dataclass(frozen=True)
class Event:
    """Affects one member during a round. The other two form a quorum, unless one of them is too small."""

    kind: EventKind
    on_leader: bool
    sync_ms: int
    mbits: int
    free_mib: int
    # How long a member stays down after a kill or a restart.
    down_ms: int = 0


@dataclass(frozen=True)
class Round:
    workloads: tuple[Workload, ...]
    event: Event
    seconds: int


@dataclass(frozen=True)
class Plan:
    # An ordinary trial stays within the documented sizes, so none of its requests may be refused.
    ordinary: bool
    volume_mib: int
    # If set, other files leave only this much of each volume.
    free_mib: int | None
    purging: bool
    fill: Grow
    rounds: tuple[Round, ...]
    # The member whose volume is eight times as large, if any.
    large_member: int | None = None
    # The member on whose volume other files leave less than the tree needs, until the last round has ended.
    small_member: int | None = None

    @property
    def is_supported(self) -> bool:
        """On smaller volumes, the members need only survive, keep their data, and restart once there is room."""
        return self.volume_mib >= SUPPORTED_VOLUME_MIB


def draw_grow(rng: random.Random) -> Grow:
    data_bytes = rng.choice([0, 200, 1000, 4000, 10_000, 60_000, 500_000])
    cycles = rng.choice([1, 1, 1, 5])
    return Grow(
        total_bytes=rng.choice([48 * MIB, 168 * MIB, 200 * MIB, UNBOUNDED, UNBOUNDED]),
        data_bytes=data_bytes,
        name_bytes=rng.choice([10, 40, 40, 400]),
        layout=rng.choice(["flat", "flat", "flat", "buckets", "top-level", "nested", "container", "container"]),
        lifetime=rng.choice(["persistent"] * 4 + ["ttl", "ephemeral", "session"]),
        acl_entries=rng.choice([0, 0, 0, 0, 1, 100]),
        per_multi=rng.choice([1, 1, 10, 500]),
        deleted_tenths=rng.choice([5, 9, 9] if cycles > 1 else [0, 0, 0, 1, 10]),
        cycles=cycles,
        size_factor=rng.choice([1, 2, 4]),
    )


def draw_rewrite(rng: random.Random) -> Rewrite:
    return Rewrite(
        target=rng.choice(["existing", "existing", "own"]),
        data_bytes=rng.choice([100, 4000, 4000, 200_000, 1_000_000]),
        operation=rng.choice(["data"] * 4 + ["acl", "recreate"]),
        per_multi=rng.choice([1, 1, 10, 200]),
    )


def draw_read(rng: random.Random) -> Read:
    return Read(
        operation=rng.choice(["children"] * 4 + ["data", "multi", "acl", "count"]),
        sessions=rng.choice([5, 55, 55, 400]),
        pipelined=rng.choice([1, 8, 200]),
        reads_replies=rng.random() < 0.5,
    )


def draw_watch(rng: random.Random) -> Watch:
    return Watch(
        operation=rng.choice(["exists"] * 3 + ["data", "children", "persistent", "recursive"]),
        sessions=rng.choice([1, 2, 3, 6]),
        watches=rng.choice([20_000, 1_000_000, 1_000_000]),
        name_bytes=rng.choice([40, 400, 4000]),
        moves=rng.random() < 0.7,
    )


def draw_churn(rng: random.Random) -> Churn:
    return Churn(leaves=rng.choice(["container", "ttl"]), per_second=rng.choice([100, 1000, 1000]))


def draw_connect(rng: random.Random) -> Connect:
    return Connect(
        sessions=rng.choice([100, 1000, 5000]),
        then=rng.choice(["idle", "partial", "identities"]),
        request_bytes=rng.choice([1000, 60_000, 1_000_000]),
    )


def draw_workload(rng: random.Random) -> Workload:
    return rng.choice([draw_grow, draw_rewrite, draw_read, draw_watch, draw_churn, draw_connect])(rng)


def draw_event(rng: random.Random, kinds: Sequence[EventKind]) -> Event:
    return Event(
        kind=rng.choice(kinds),
        on_leader=rng.random() < 0.4,
        sync_ms=rng.choice([20, 200, 700]),
        mbits=rng.choice([8, 40]),
        free_mib=rng.choice([0, 10, 50]),
    )


def draw_leak(rng: random.Random, **fixed: object) -> Grow:
    """Growth that continues until it is refused, with values large enough to get there soon."""
    leak = {"total_bytes": UNBOUNDED, "data_bytes": rng.choice([1000, 4000, 10_000, 60_000]), "deleted_tenths": 0, "cycles": 1}
    return replace(draw_grow(rng), **leak | fixed)


def ordinary(rng: random.Random, tree_mib: int, volume_mib: int, free_mib: int | None, rewrite_rate: int,
             events: Sequence[EventKind]) -> Plan:
    def draw_round() -> Round:
        other = rng.choice([draw_churn(rng), Read("data", 20, 8, reads_replies=True), Watch("data", 6, 2000, 40, moves=True)])
        return Round((Rewrite("existing", 0, bytes_per_second=rewrite_rate), other), draw_event(rng, events), seconds=20)

    fill = Grow(total_bytes=tree_mib * MIB, data_bytes=rng.choice([1000, 10_000, 10_000]), layout="buckets")
    return Plan(ordinary=True, volume_mib=volume_mib, free_mib=free_mib, purging=True, fill=fill,
                rounds=(draw_round(), draw_round()))


def misbehaving(rng: random.Random, fill: Grow, main: Callable[[random.Random], Workload],
                events: Sequence[EventKind] = EVENTS, volumes: Sequence[int] = (SUPPORTED_VOLUME_MIB, 2048, 2048)) -> Plan:
    """Each round has a workload from `main`, and half of them have an unrelated one beside it."""

    def draw_round() -> Round:
        others = [draw_workload(rng)] if rng.random() < 0.5 else []
        return Round((main(rng), *others), draw_event(rng, events), seconds=rng.choice([10, 25]))

    return Plan(ordinary=False, volume_mib=rng.choice(volumes), free_mib=None, purging=rng.random() < 0.8, fill=fill,
                rounds=tuple(draw_round() for _ in range(3)))


def documented_volume(rng: random.Random) -> Plan:
    tree_mib = rng.choice([16, 48, 96, 160])
    volume_mib = max(SUPPORTED_VOLUME_MIB, SUPPORTED_SNAPSHOTS * tree_mib)
    return ordinary(rng, tree_mib, volume_mib, None, rng.choice([5 * MIB, 20 * MIB]), ["none", "none", "restart", "snapshot"])


def shared_disk(rng: random.Random) -> Plan:
    """Other files leave little space on all volumes, or take the space of one member for a while."""
    if rng.random() < 0.5:
        return ordinary(rng, 4, 4096, 100, 200 * KIB, ["none", "restart", "snapshot"])
    return ordinary(rng, 16, 1024, None, MIB, ["crowd-disk"])


def leaks(rng: random.Random) -> Plan:
    return misbehaving(rng, draw_leak(rng), draw_leak)


def fragmentation(rng: random.Random) -> Plan:
    fill = draw_leak(rng, total_bytes=rng.choice([168 * MIB, UNBOUNDED]), data_bytes=rng.choice([200, 1000, 4000]),
                     lifetime="persistent", deleted_tenths=9, cycles=5, size_factor=rng.choice([2, 4]))
    return misbehaving(rng, fill, draw_workload)


def transfers(rng: random.Random) -> Plan:
    fill = draw_leak(rng, total_bytes=rng.choice([200 * MIB, UNBOUNDED]), lifetime="persistent")
    return misbehaving(rng, fill, draw_rewrite, events=["replace", "replace", "snapshot", "narrow-link", "slow-disk"])


def replies(rng: random.Random) -> Plan:
    fill = Grow(total_bytes=rng.choice([32 * MIB, 96 * MIB]), data_bytes=rng.choice([0, 200]), name_bytes=rng.choice([40, 400]),
                layout=rng.choice(["flat", "top-level"]), per_multi=500)
    return misbehaving(rng, fill, draw_read)


def watches(rng: random.Random) -> Plan:
    return misbehaving(rng, replace(draw_grow(rng), cycles=1), draw_watch)


def logs(rng: random.Random) -> Plan:
    fill = draw_leak(rng, data_bytes=rng.choice([1000, 4000]), lifetime="persistent")
    return misbehaving(rng, fill, draw_rewrite, volumes=[SMALLEST_VOLUME_MIB, SUPPORTED_VOLUME_MIB])


def anything(rng: random.Random) -> Plan:
    return misbehaving(rng, draw_grow(rng), draw_workload, volumes=[SMALLEST_VOLUME_MIB, SUPPORTED_VOLUME_MIB, 2048])


def floods(rng: random.Random) -> Plan:
    """One burst of writes exceeds the reserve of the small volumes. Each event leaves a quorum with at least one member of that size."""

    def draw_round() -> Round:
        flood = Flood(rng.choice(["create", "create", "data"]), sessions=rng.choice([10, 50, 100]),
                      data_bytes=rng.choice([200_000, 1_000_000, 1_000_000]))
        return Round((flood,), draw_event(rng, ["none", "restart", "kill", "slow-disk"]), seconds=10)

    return Plan(ordinary=False, volume_mib=rng.choice([48, 64, 128, *[SUPPORTED_VOLUME_MIB] * 3]), free_mib=None, purging=True,
                fill=Grow(total_bytes=MIB, data_bytes=1000), rounds=tuple(draw_round() for _ in range(3)),
                large_member=rng.choice([None, 1, 2, 3]))


def small_member(rng: random.Random) -> Plan:
    """One voter can hold no leader's data, so the other two must find each other after every restart."""

    def draw_round() -> Round:
        event = replace(draw_event(rng, ["kill", "kill", "kill", "restart"]), down_ms=rng.choice([0, 300, 1000, 2000, 4000]))
        return Round((Rewrite("existing", 0, bytes_per_second=100 * KIB),), event, seconds=6)

    return Plan(ordinary=False, volume_mib=SUPPORTED_VOLUME_MIB, free_mib=None, purging=True,
                fill=Grow(total_bytes=rng.choice([12, 24, 48]) * MIB, data_bytes=rng.choice([1000, 60_000]), layout="buckets"),
                rounds=tuple(draw_round() for _ in range(8)), small_member=rng.choice([1, 2, 3]))


# Independent draws rarely press on one resource long enough to exhaust it, so consecutive seeds take turns in what they stress.
THEMES = (documented_volume, shared_disk, leaks, fragmentation, transfers, replies, watches, logs, anything)


def theme_of(seed: int) -> Callable[[random.Random], Plan]:
    return {2: small_member, 7: floods}.get(seed % 10, THEMES[seed % len(THEMES)])


def draw(seed: int) -> Plan:
    return theme_of(seed)(random.Random(seed))


def describe(seed: int) -> str:
    plan, theme = draw(seed), theme_of(seed).__name__.replace("_", " ")
    free = f", {plan.free_mib} MiB free" if plan.free_mib else ""
    large = f", more on server {plan.large_member}" if plan.large_member else ""
    small = f", too little on server {plan.small_member}" if plan.small_member else ""
    lines = [f"seed {seed}, {theme}: volumes of {plan.volume_mib} MiB{free}{large}{small}, purging {'on' if plan.purging else 'off'}",
             f"  {plan.fill}"]
    for number, round_ in enumerate(plan.rounds, 1):
        lines += [f"round {number}, {round_.seconds} s: {round_.event}", *(f"  {workload}" for workload in round_.workloads)]
    return "\n".join(lines)


if __name__ == "__main__":
    for argument in sys.argv[1:]:
        print(describe(int(argument)))
