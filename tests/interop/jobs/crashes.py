"""Every job gets one result despite crashes, retention leaves nothing, and the cost per job is flat."""

import os
import socket
import socketserver
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import IO

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "ensemble"))

from kazoo.client import KazooClient
from kazoo.retry import KazooRetry
from servers import WORK, Ensemble, Failed, run, say, until

RETENTION_SECONDS = 45
# Logs each execution to the file $0 and returns the same line as the result.
SCRIPT = 'read -r n; line="$n $ZK_FENCING_TOKEN"; echo "$line" >>"$0"; echo "$line"'


class CountingProxy(socketserver.ThreadingTCPServer):
    """Forwards client connections to one server and counts the bytes in both directions."""

    daemon_threads = True

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.target, self.bytes, self.lock = port, 0, threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, request: socket.socket, client_address: object) -> None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as server:
            threading.Thread(target=self.forward, args=(request, server), daemon=True).start()
            self.forward(server, request)

    def forward(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                with self.lock:
                    self.bytes += len(data)
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


def cpu_seconds(process: subprocess.Popen[bytes]) -> float:
    """CPU time of a process that has not been reaped, without that of its children."""
    fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def check_results(jobs: int, executions: Path, results: Path) -> None:
    """Each job must have one result: that of its execution with the highest fencing token."""
    runs = sorted(tuple(map(int, line.split())) for line in executions.read_text().splitlines())
    if any(len(execution) != 2 for execution in runs):
        raise Failed("a command ran without its payload")
    newest = dict(runs)
    if results.read_text().splitlines() != [f"{n} {newest.get(n)}" for n in range(jobs)]:
        raise Failed("results are missing, duplicated or from a superseded attempt")
    say(f"{jobs} results from {len(runs)} executions")


def measure(kind: str, jobs: int, cleanup: ExitStack) -> tuple[float, float]:
    """Runs the scenario, and returns the CPU microseconds and client bytes per job."""
    ensemble = Ensemble(f"jobs-{jobs}", [kind] * 3)
    cleanup.callback(ensemble.kill)
    ensemble.start()
    proxies = [CountingProxy(server.port) for server in ensemble.servers]
    hosts = ",".join(f"127.0.0.1:{proxy.server_address[1]}" for proxy in proxies)
    observer = KazooClient(ensemble.hosts(), timeout=60, command_retry=KazooRetry(max_tries=60, max_delay=1))
    observer.start(60)
    cleanup.callback(observer.stop)
    payloads, executions, results = (Path(WORK, f"{name}-{jobs}") for name in ("payloads", "executions", "results"))
    payloads.write_text("".join(f"{n}\n" for n in range(jobs)))
    executions.touch()
    limit = 120 + jobs / 20

    def start(verb: str, *args: str, **streams: IO[str]) -> subprocess.Popen[bytes]:
        options = ["--connect", hosts, "--connect-timeout", "60s", "--session-timeout", "10s"]
        process = subprocess.Popen([os.environ["ZK_INTEROP_CLI"], "job", verb, *options, *args], **streams)
        cleanup.callback(process.wait)
        cleanup.callback(process.kill)
        return process

    def count(directory: str) -> int:
        return observer.retry(observer.exists, f"/jobs/{directory}").numChildren

    def master_at(fraction: float) -> str:
        until(limit, f"{fraction:.0%} of the jobs run", lambda: executions.read_bytes().count(b"\n") >= fraction * jobs)
        return observer.retry(observer.get, "/jobs/leader")[0].decode()

    def kill(role: str, process: subprocess.Popen[bytes]) -> float:
        say(f"kill -9 {role}")
        used = cpu_seconds(process)
        process.kill()
        return used

    began = time.monotonic()
    cpu = -sum(cpu_seconds(server.process) for server in ensemble.servers)
    workers = {name: start("work", "--name", name, "-j", "8", "--", "sh", "-c", SCRIPT, str(executions)) for name in "abcd"}
    with payloads.open() as stdin, results.open("w") as stdout:
        client = start("submit", "--lines", "--wait", "--id", "job", "--retention", f"{RETENTION_SECONDS}s",
                       stdin=stdin, stdout=stdout)
    cpu += kill("a worker", workers.pop(min(workers.keys() - {master_at(0.2)})))
    cpu += kill("the master", workers.pop(master_at(0.4)))
    leader = ensemble.leader()
    master_at(0.6)
    cpu += kill("the ensemble's leader", leader.process)
    leader.kill()

    until(limit, "the client exits", lambda: os.waitid(os.P_PID, client.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT))
    seconds = time.monotonic() - began
    cpu += cpu_seconds(client)
    if client.wait() != 0:
        raise Failed(f"the client exited with {client.returncode}")
    check_results(jobs, executions, results)
    until(RETENTION_SECONDS + 120, "retention removes all jobs", lambda: count("tasks") + count("changes") == 0)
    cpu += sum(map(cpu_seconds, [*workers.values(), *(server.process for server in ensemble.servers if server.process)]))
    for worker in workers.values():
        worker.terminate()
        if worker.wait(60) != 0:
            raise Failed(f"a drained worker exited with {worker.returncode}")
    until(60, "no worker or assignment remains", lambda: count("workers") + count("assign") == 0)
    cost = cpu * 1e6 / jobs, sum(proxy.bytes for proxy in proxies) / jobs
    say(f"{jobs} jobs on {kind} in {seconds:.0f} s: {cost[0]:.0f} us of CPU and {cost[1]:.0f} bytes per job")
    return cost


def main() -> None:
    costs = []
    for jobs in filter(str.isdigit, sys.argv[1:]):
        with ExitStack() as cleanup:
            costs.append(measure(os.environ["ZK_INTEROP_KIND"], int(jobs), cleanup))
        if any(last > 1.5 * first for first, last in zip(costs[0], costs[-1])):
            raise Failed("the cost per job is more than 1.5 times that of the first run")


run(main)
