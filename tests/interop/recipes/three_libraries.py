"""This library's layout `CuratorAndKazoo` beside the default locks of Curator and kazoo, all on one path.

Usage: three_libraries.py HOST:PORT OURS CURATOR KAZOO, where the last three are the peers' commands.

Curator and kazoo do not exclude each other, so only holds that overlap one of ours are faults.
"""

import random
import shlex
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from peers import Handle, Peer, Store, answer, check, until

PATH = "/three-libraries"
HOLDS = 40

# A library, and the times between which one of its contenders certainly held the lock.
Hold = tuple[str, float, float]


def contend(library: str, lock: Handle, seed: int) -> list[Hold]:
    rng, holds = random.Random(seed), []
    for number in range(HOLDS):
        check(lock("acquire", 50_000), f"{library} does not get the lock")
        began = time.monotonic()
        # After a second, a holder in the default layout would have noticed kazoo.
        time.sleep(1.5 if number == seed else rng.uniform(0.002, 0.02))
        holds.append((library, began, time.monotonic()))
        lock("release")
        time.sleep(rng.uniform(0, 0.02))
    return holds


def overlaps(holds: list[Hold], one: str, other: str) -> int:
    return sum(a is not b and (a[0], b[0]) == (one, other) and a[1] < b[2] and b[1] < a[2] for a in holds for b in holds)


def main(hosts: str, *commands: str) -> None:
    peers = [Peer(name, shlex.split(command), hosts) for name, command in zip(("ours", "curator", "kazoo"), commands, strict=True)]
    try:
        store = Store(hosts)
        store.client.ensure_path(PATH)
        for peer in peers:
            answer(peer.ready)
        with ThreadPoolExecutor(6) as pool:
            runs = [pool.submit(contend, peer.name, peer.new("lock", PATH), seed) for seed, peer in enumerate(peers * 2)]
            holds = [hold for run in runs for hold in run.result()]
        found = {peer.name: overlaps(holds, "ours", peer.name) for peer in peers}
        unshared = overlaps(holds, "curator", "kazoo")
        print(f"{len(holds)} holds; overlaps with ours: {found}; of Curator with kazoo: {unshared}")
        check(not any(found.values()), "two holders")
        until("no node remains", lambda: not store.children(PATH), 10)
    finally:
        for peer in peers:
            peer.end()


main(*sys.argv[1:])
