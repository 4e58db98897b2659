"""Transactions that an Apache 3.9.3 leader keeps from an Apache 3.9.3 learner (ZOOKEEPER-4925).

A server of 3.9.3 that was itself synchronised by DIFF does not have those transactions in its list of the newest ones.
When it leads, it answers the next learner from that list: by a DIFF that goes on behind them, or by a TRUNC to what is
before them, although they were committed. The learner serves a tree that lacks them, also after a restart, and logs that
digests do not match. Servers of ours refuse both, and never send them. `left_out.py` shows it: at the leader's
TRUNC to 0x100000001, followed by 0x100000006, an observer of 3.9.3 loses four transactions, and one of ours asks for the
whole tree."""

import collections
import glob
import re
import struct

AFFECTED = "3.9.3"


def log_files(server):
    """The paths of a server's transaction logs, oldest first."""
    paths = glob.glob(f"{server.directory}/data/version-2/log.*")
    return sorted(paths, key=lambda path: int(path.rpartition(".")[2], 16))


def records(path):
    """The framed records of a transaction log."""
    with open(path, "rb") as file:
        content = file.read()
    at = 16
    while at + 12 <= len(content):
        (length,) = struct.unpack_from(">i", content, at + 8)
        end = at + 12 + length + 1
        # Padding or a torn write.
        if length < 20 or end > len(content) or content[end - 1] != 0x42:
            break
        yield content[at:end]
        at = end


def logged(server):
    """The zxids of all records in a server's directory, in file order."""
    # The checksum, length, session id and xid precede the zxid.
    return (struct.unpack_from(">q", record, 24)[0] for path in log_files(server) for record in records(path))


def not_logged(ensemble, server):
    """What to look at when trees differ: transactions that others have logged and this server has not, between those that
    it has; and what it says of gaps in what leaders have sent. What came with a snapshot is in no log."""
    own = set(logged(server))
    others = {zxid for other in ensemble.servers for zxid in logged(other)}
    missing = [f"{zxid:#x}" for zxid in sorted(others - own) if own and min(own) < zxid < max(own)]
    yield f"has not logged {len(missing)}: {' '.join(missing[:20])}"
    for path in server.log_paths(server.kind):
        with open(path, errors="replace") as log:
            yield from (f"\n    {line.strip()}" for line in log if "Got zxid" in line or "Getting a" in line)


def left_out(ensemble, server):
    """The gaps in what this server has for which a leader of 3.9.3 is to blame: pairs of zxids, what was between them is
    missing.

    Asked for is proof of both kinds: two servers of ours have logged what was between them; and the server says that a
    leader of 3.9.3, by DIFF or TRUNC, went on behind it."""
    if server.kind != AFFECTED:
        return []
    ours = collections.Counter(zxid for other in ensemble.servers if other.kind == "ours" for zxid in set(logged(other)))
    committed = {zxid for zxid, servers in ours.items() if servers > 1}
    own = sorted(logged(server))
    proven = []
    for path in server.log_paths(AFFECTED):
        leader_port, blamed, begin = None, False, None
        with open(path, errors="replace") as log:
            for line in log:
                if found := re.search(r"Successfully connected to leader, using address: .*:(\d+)", line):
                    leader_port, blamed = int(found[1]), False
                elif found := re.search(r"Truncating log to get in sync with the leader 0x([0-9a-f]+)", line):
                    blamed, begin = ensemble.leader_kind(leader_port, line) == AFFECTED, int(found[1], 16)
                elif "Getting a diff from the leader" in line:
                    blamed, begin = ensemble.leader_kind(leader_port, line) == AFFECTED, None
                elif "Getting a snapshot from leader" in line:
                    # Whatever was missing, this brings it.
                    proven, blamed = [], False
                elif blamed and (found := re.search(r"Got zxid 0x([0-9a-f]+) expected", line)):
                    end = int(found[1], 16)
                    if begin is None:
                        begin = max((zxid for zxid in own if zxid < end), default=0)
                    if any(begin < zxid < end for zxid in committed):
                        proven.append((begin, end))
                    # What follows in the stream follows this.
                    begin = None
    return proven
