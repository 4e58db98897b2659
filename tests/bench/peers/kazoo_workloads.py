"""Runs the workloads of tests/bench/recipes that only kazoo has. recipes.py describes the commands."""

import sys
import threading
import time
from collections.abc import Callable
from datetime import timedelta

from kazoo.client import KazooClient
from kazoo.retry import KazooRetry


def step_of(row: str, zk: KazooClient, path: str, index: int) -> Callable[[], object]:
    if row == "value/counter":
        counter = zk.Counter(path)
        return lambda: counter + 1
    return lambda: zk.NonBlockingLease(f"{path}/{index}", timedelta(seconds=60), identifier=str(index))


def measure(row: str, address: str, path: str, sessions: int, seconds: float) -> None:
    # Short waits give it the most operations.
    retry = KazooRetry(max_tries=-1, delay=0.001, max_delay=0.02)
    clients = [KazooClient(address, timeout=60, command_retry=retry) for _ in range(sessions)]
    latencies: list[float] = []
    stop = threading.Event()

    def work(step: Callable[[], object]) -> None:
        while not stop.is_set():
            began = time.monotonic()
            step()
            latencies.append(time.monotonic() - began)

    for zk in clients:
        zk.start()
    threads = [threading.Thread(target=work, args=[step_of(row, zk, path, index)]) for index, zk in enumerate(clients)]
    for thread in threads:
        thread.start()
    while len(latencies) < sessions:
        time.sleep(0.001)
    print("begun", flush=True)
    first, start = len(latencies), time.monotonic()
    time.sleep(seconds)
    timed = sorted(latencies[first:])
    p99 = timed[len(timed) * 99 // 100] if timed else 0
    print(len(timed), round((time.monotonic() - start) * 1e6), round(p99 * 1e6), flush=True)
    stop.set()
    for thread, zk in zip(threads, clients, strict=True):
        thread.join()
        zk.stop()
        zk.close()


def main() -> None:
    for line in sys.stdin:
        row, address, path, sessions, _size, _hold, millis = line.split()
        measure(row, address, path, int(sessions), int(millis) / 1000)
        print("done", flush=True)


main()
