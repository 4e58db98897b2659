"""Fills a server with a large tree: Dubbo services, locks, elections and a job queue. Needs kazoo.

    large_tree.py HOST:PORT [--services 2000] [--locks 1000] [--jobs 100000]

Prints `ready` and then keeps running, because its sessions own the ephemeral nodes. Stop it with Ctrl-C or SIGTERM.
Use an empty test server: the jobs, rules and directories remain.

Faults to find:
- /locks/billing-run is held by `billing-0`, which has a session of its own, and has three waiters.
- Of every 100 jobs in /jobs, 2 have failed, 1 is cancelled and 2 are pending. No worker runs.
- Of every 100 services, one has a disabled provider, one a provider drained by an override, one a provider that a
  condition rule avoids, and one a consumer but no provider.
"""

import argparse
import json
import signal
import sys
import uuid
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice
from urllib.parse import quote

from kazoo.client import KazooClient

Node = tuple[str, bytes]

TEAMS = ["orders", "billing", "search", "catalog", "shipping", "accounts", "pricing", "reviews"]
ERRORS = ["connection refused: warehouse-db:5432", "disk full (exit status: 1)", "attempt timed out after 300s"]
DISABLED, DRAINED, AVOIDED, ORPHANED = 10, 20, 30, 40
WEEK_MS = 7 * 86_400_000


def create_all(zk: KazooClient, nodes: Iterable[Node], ephemeral: bool = False) -> None:
    """Creates the nodes in order, in pipelined transactions."""
    remaining, in_flight = iter(nodes), deque()
    while True:
        if batch := list(islice(remaining, 500)):
            transaction = zk.transaction()
            for path, data in batch:
                transaction.create(path, data, ephemeral=ephemeral)
            in_flight.append(transaction.commit_async())
        if not in_flight:
            return
        if len(in_flight) > 4 or not batch:
            errors = {type(result).__name__ for result in in_flight.popleft().get() if isinstance(result, Exception)}
            if errors:
                sys.exit(f"failed to create nodes ({', '.join(sorted(errors))}); use an empty server")


def interface(number: int) -> str:
    team = TEAMS[number % len(TEAMS)]
    return f"com.example.{team}.{team.title()}Service{number:04}"


def host(number: int, replica: int) -> str:
    return f"10.{replica}.{number // 250}.{number % 250 + 1}"


def service_directories(count: int) -> Iterator[Node]:
    yield from ((path, b"") for path in ("/dubbo", "/dubbo/config", "/dubbo/config/dubbo"))
    for number in range(count):
        name = interface(number)
        for suffix in ("", "/providers", "/consumers", "/configurators", "/routers"):
            yield f"/dubbo/{name}{suffix}", b""
        rule, head = f"/dubbo/config/dubbo/{name}:1.0.0:", f"configVersion: v3.0\nscope: service\nkey: '{name}:1.0.0'\n"
        if number % 100 == DRAINED:
            item = f"- side: consumer\n  providerAddresses: ['{host(number, 1)}:50051']\n  parameters:\n    disabled: true\n"
            yield f"{rule}.configurators", f"{head}configs:\n{item}".encode()
        if number % 100 == AVOIDED:
            yield f"{rule}.condition-router", f"{head}conditions:\n- '=> host != {host(number, 1)}'\n".encode()


def registrations(count: int) -> Iterator[Node]:
    for number in range(count):
        name, team = interface(number), TEAMS[number % len(TEAMS)]
        common = f"interface={name}&methods=create,get,list&release=3.3.6&version=1.0.0"
        for replica in () if number % 100 == ORPHANED else (1, 2, 3):
            flag = "&disabled=true" if (number % 100, replica) == (DISABLED, 1) else ""
            url = f"tri://{host(number, replica)}:50051/{name}?application={team}&{common}&side=provider{flag}"
            yield f"/dubbo/{name}/providers/{quote(url, safe='')}", b""
        url = f"consumer://{host(number, 9)}/{name}?application=storefront&category=consumers&{common}&side=consumer"
        yield f"/dubbo/{name}/consumers/{quote(url, safe='')}", b""


def jobs(count: int) -> Iterator[Node]:
    yield from ((f"/jobs{suffix}", b"") for suffix in ("", "/tasks", "/changes", "/job-schedules"))
    yield "/jobs/job-schedules/nightly-report", b'{"cron":"30 2 * * *","time_zone":"Europe/Berlin"}'
    yield "/jobs/job-schedules/nightly-report/payload", b'{"report":"revenue"}'
    for number in range(count):
        path, worker = f"/jobs/tasks/export-{number:06}", f"worker-{number % 4 + 1}"
        state = {7: "failed", 57: "failed", 13: "cancelled", 98: "pending", 99: "pending"}.get(number % 100, "succeeded")
        record = {"format": 8, "state": state, "options": {"max_attempts": 3, "retention_ms": WEEK_MS}}
        if state in ("failed", "succeeded"):
            assignment = {"worker": f"{worker}@0", "node": f"export-{number:06}@0"}
            record |= {"attempts": 1, "assignment": assignment, "duration_ms": 200 + number * 37 % 4000}
        if state == "failed":
            record |= {"attempts": 3, "failures": 3, "avoid": [worker], "error": ERRORS[number % len(ERRORS)]}
        payload = json.dumps({"customer": 40_000 + number, "format": "csv"})
        result = json.dumps({"rows": number % 977}) if state == "succeeded" else ""
        line = json.dumps(record | {"result_bytes": len(result)}, separators=(",", ":"))
        yield path, f"{line}\n{payload}{result}".encode()


def holder(path: str, name: str) -> Node:
    return f"{path}/_c_{uuid.uuid4()}-lock-0000000000", name.encode()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("connect")
    for option, default in (("--services", 2000), ("--locks", 1000), ("--jobs", 100_000)):
        parser.add_argument(option, type=int, default=default)
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    clients: list[KazooClient] = []

    def session() -> KazooClient:
        clients.append(KazooClient(args.connect, timeout=120))
        clients[-1].start(60)
        return clients[-1]

    try:
        zk, stuck = session(), session()
        create_all(zk, service_directories(args.services))
        create_all(zk, jobs(args.jobs))
        locks = [f"/locks/account-{number:04}" for number in range(1, args.locks)]
        directories = ["/locks", *locks, "/locks/billing-run", "/elections", "/elections/scheduler"]
        create_all(zk, ((path, b"") for path in directories))
        urls = registrations(args.services)
        # Servers limit the total size of a session's ephemeral paths.
        while share := list(islice(urls, 1000)):
            create_all(session(), share, ephemeral=True)
        create_all(zk, (holder(path, f"ledger-{n % 12}") for n, path in enumerate(locks)), ephemeral=True)
        # Sequential, so that real clients queue behind them.
        for path, kind, name, size in (("/locks/billing-run", "lock", "billing", 4), ("/elections/scheduler", "latch", "scheduler", 3)):
            for number in range(size):
                owner = stuck if (kind, number) == ("lock", 0) else zk
                owner.create(f"{path}/_c_{uuid.uuid4()}-{kind}-", f"{name}-{number}".encode(), ephemeral=True, sequence=True)
        print("ready", flush=True)
        while True:
            signal.pause()
    except KeyboardInterrupt:
        pass
    finally:
        for client in clients:
            client.stop()


if __name__ == "__main__":
    main()
