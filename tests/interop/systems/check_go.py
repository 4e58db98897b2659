"""go-zookeeper commits transactions under a digest ACL and watches them, while its lock passes between two processes."""

from cluster import SESSION_TIMEOUT_MS, cluster
from harness import require
from servers import WORK, run

PROGRAM = f"{WORK}/go-workload"


def main() -> None:
    with cluster("go-zookeeper kept its sessions, credentials, watches and lock through a leader kill") as go:
        arguments = go.hosts, f"{SESSION_TIMEOUT_MS}ms"
        go.start("first", [PROGRAM, "lock", *arguments, "first"])
        go.wait("the first process holds the lock", lambda: go.data("/holder") == b"first")
        go.start("second", [PROGRAM, "lock", *arguments, "second"])
        go.wait("the second process waits for the lock",
                lambda: any("/lock/" in server.word("wchc") for server in go.ensemble.servers))
        go.start_workload([PROGRAM], *arguments)
        go.start_writing()
        go.kill_ensemble_leader("/holder", *(f"/lock/{node}" for node in go.children("/lock")))
        require(go.data("/holder") == b"first", "the lock changed hands")

        go.kill("first")
        go.wait("the second process holds the lock", lambda: go.data("/holder") == b"second")
        go.await_progress()
        go.verify_records()


run(main)
