"""Three bookies store a ledger per record, then lose their auditor and re-replicate its ledgers."""

import re

from cluster import SESSION_TIMEOUT_MS, Cluster, cluster, java, properties_file
from harness import require
from ports import free_ports
from servers import WORK, run

ELECTION = "/ledgers/underreplication/auditorelection"


def auditor(bookkeeper: Cluster) -> str | None:
    votes = bookkeeper.children(ELECTION)
    found = votes and re.search(r"127\.0\.0\.1:\d+", bookkeeper.data(f"{ELECTION}/{votes[0]}").decode())
    return found[0] if found else None


def main() -> None:
    with cluster("BookKeeper survived a leader kill and re-replicated a lost bookie") as bookkeeper:
        uri = f"zk+hierarchical://{bookkeeper.hosts.replace(',', ';')}/ledgers"
        bookkeeper.start_workload(java("BookKeeperWorkload"), uri, str(SESSION_TIMEOUT_MS))
        bookkeeper.call("format")
        first = free_ports(3)
        bookies = {f"127.0.0.1:{port}": port for port in range(first, first + 3)}
        for bookie, port in bookies.items():
            settings = properties_file(f"bookie-{port}", {
                "metadataServiceUri": uri,
                "zkTimeout": SESSION_TIMEOUT_MS,
                "bookiePort": port,
                "advertisedAddress": "127.0.0.1",
                "listeningInterface": "lo",
                "allowLoopback": "true",
                "journalDirectories": f"{WORK}/bookie-{port}/journal",
                "ledgerDirectories": f"{WORK}/bookie-{port}/ledgers",
                "diskUsageThreshold": 0.999,
                "diskUsageWarnThreshold": 0.999,
                "autoRecoveryDaemonEnabled": "true",
            })
            bookkeeper.start(bookie, [*java("org.apache.bookkeeper.server.Main"), "--conf", settings])
        bookkeeper.wait("all bookies are registered", lambda: set(bookies) <= set(bookkeeper.children("/ledgers/available")))
        bookkeeper.wait("all bookies stand for auditor", lambda: len(bookkeeper.children(ELECTION)) == len(bookies))
        bookkeeper.start_writing()
        bookkeeper.kill_ensemble_leader(*(f"/ledgers/available/{bookie}" for bookie in bookies),
                                        *(f"{ELECTION}/{vote}" for vote in bookkeeper.children(ELECTION)))

        failed = auditor(bookkeeper)
        require(failed in bookkeeper.call("bookies").split(), f"{failed} holds no ledger")
        bookkeeper.kill(failed)
        bookkeeper.wait("another bookie is the auditor", lambda: auditor(bookkeeper) not in (None, failed))
        bookkeeper.await_progress()
        bookkeeper.verify_records()
        bookkeeper.wait("the surviving bookies hold all ledgers",
                        lambda: set(bookkeeper.call("bookies").split()) == set(bookies) - {failed})


run(main)
