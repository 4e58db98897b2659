"""Works around ZOOKEEPER-4394, which makes an Apache 3.8.0 follower log transactions twice.

The follower aborts its synchronization and logs the same DIFF again on the next attempt. After a restart it replays both
copies and can end with a wrong tree. This also happens in an ensemble of Apache servers only. Removing the second copy
before the restart keeps the server in every comparison."""

import re

from holes import log_files, records

AFFECTED = "3.8"
CONNECTED = re.compile(r"(.*Successfully connected to leader, using address: .*:(\d+))")
ABORTED = re.compile(r"NullPointerException.*\n.*Learner\.syncWithLeader")


def aborted_under(ensemble, server) -> set[str]:
    """The kinds of leader under which the server aborted a synchronization since its last start."""
    parts = CONNECTED.split(server.log())
    attempts = zip(parts[1::3], parts[2::3], parts[3::3])
    return {ensemble.leader_kind(int(port), line) for line, port, text in attempts if ABORTED.search(text)}


def remove_duplicates(ensemble, server) -> int:
    """Removes identical records from a stopped server's logs if only Apache leaders were involved. Returns their number."""
    if server.kind != AFFECTED or not server.lives or server.lives[-1][1] != AFFECTED:
        return 0
    leaders = aborted_under(ensemble, server)
    if not leaders or "ours" in leaders:
        return 0
    removed = 0
    for path in log_files(server):
        written = list(records(path))
        unique = dict.fromkeys(written)
        if len(unique) < len(written):
            removed += len(written) - len(unique)
            with open(path, "r+b") as file:
                file.seek(16)
                file.write(b"".join(unique))
                file.truncate()
    return removed
