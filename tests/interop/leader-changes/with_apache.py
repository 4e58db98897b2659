"""Handovers and held connections in ensembles with Apache members.

Usage: with_apache.py VERSION [SCENARIO...]"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import wire
from clients import Load, connect, equal_trees
from counters import (
    TIMEOUT,
    await_leader,
    counting,
    hold_metrics,
    running,
    terminate,
    transfer,
)
from kazoo.protocol.serialization import GetACL
from kazoo.protocol.states import ZnodeStat
from kazoo.security import OPEN_ACL_UNSAFE, make_acl
from servers import Failed, run, say, until

# Apache warns about every lost connection. These lines would instead mean that it rejects a packet or a transaction.
# A follower expects zxid 0x1 as the first proposal of every leader, so that one warning means nothing.
REJECTED = re.compile(r"\bERROR\b|Got zxid \S+ expected (?!0x1$)|Unknown packet|unexpected quorum packet|Failed to process")
# When a leader or follower leaves, each Apache thread that was using its socket logs an error.
CLOSED_SOCKET = re.compile(r"^.*\n(java\.io\.EOFException|java\.net\.SocketException)", re.MULTILINE)


def assert_clean_apache_logs(ensemble, version):
    for server in ensemble.servers:
        for path in server.log_paths(version):
            for line in CLOSED_SOCKET.sub("", Path(path).read_text(errors="replace")).splitlines():
                if REJECTED.search(line):
                    raise Failed(f"{path}: {line}")


def lead_with_server_3(ensemble):
    """Server 3 wins every election in which it takes part while the ensemble is idle."""
    if (leader := await_leader(ensemble)).kind != "ours":
        leader.kill()
        await_leader(ensemble)
        leader.start()
    transfer(ensemble, ensemble[3])


def move_session(ensemble):
    """Reconnects a session through each server. The leader logs every move, and the session keeps its node."""
    session = wire.Session(ensemble[1].port, 60_000)
    ((error, _),) = session.call([wire.create("/moving", ephemeral=True)])
    if error:
        raise Failed(f"creating /moving failed with error {error}")
    for version, sid in enumerate((2, 1, 1, 3, 2), 1):
        moved = wire.Session(ensemble[sid].port, 60_000, session.id, session.password)
        if moved.id != session.id:
            raise Failed(f"the session expired when it moved to {ensemble[sid]}")
        try:
            if not session.call([wire.set_data("/moving", "stale")])[0][0]:
                raise Failed(f"the old connection could still write after the move to {ensemble[sid]}")
        except wire.Gone:
            pass
        # An Apache follower matches commits to requests by xid, and may not have applied the last connection's write yet.
        moved.next = session.next
        ((error, stat),) = moved.call([wire.set_data("/moving", "x")])
        if error or wire.data_version(stat) != version:
            raise Failed(f"a write after the move to {ensemble[sid]} returned error {error} and stat {stat.hex()}")
        session = moved
    session.call([wire.delete("/moving")])


def await_writes(load):
    before = [worker.value for worker in load.workers]
    until(TIMEOUT, "every client completes more writes",
          lambda: all(worker.value > value + 10 for worker, value in zip(load.workers, before, strict=True)))


def hand_over_to_apache(name, version, hand_over):
    with running(name, [version, version, "ours"]) as ensemble:
        lead_with_server_3(ensemble)
        load = Load(ensemble)
        move_session(ensemble)
        await_writes(load)
        hand_over(ensemble)
        await_writes(load)
        # The successor must also be able to replay the moves and the handover's transaction from its log.
        successor = await_leader(ensemble)
        assert_clean_apache_logs(ensemble, version)
        successor.kill()
        successor.start()
        await_leader(ensemble)
        await_writes(load)
        load.end()


def transfer_to_apache(version):
    """Server 1 has the lowest ID, so it can only win with the highest zxid."""
    hand_over_to_apache("transfer", version, lambda ensemble: transfer(ensemble, ensemble[1]))
    return "transfer"


def sigterm(version):
    def restart(ensemble):
        terminate(ensemble[3])
        await_leader(ensemble)
        ensemble[3].start()

    hand_over_to_apache("sigterm", version, restart)
    return "SIGTERM"


def held(version):
    """A zk-server follower holds its connections for an Apache successor, but closes them when that leader dies."""
    with running("held", ["ours", version, "ours"]) as ensemble:
        lead_with_server_3(ensemble)
        with counting(ensemble, 1) as counters:
            transfer(ensemble, ensemble[2])
            counters.assert_undisturbed("the transfer to Apache")
            counters.finish()
            assert_clean_apache_logs(ensemble, version)
            ensemble[2].kill()
            until(TIMEOUT, "every client is disconnected",
                  lambda: all(status.state_changes for status in counters.send("status").values()))
            await_leader(ensemble)
            if (outcomes := hold_metrics(ensemble[1])).get("closed_leader_unsupported", 0) < len(counters.send("status")):
                raise Failed(f"the closed connections are not counted: {outcomes}")
    return "connections held for an Apache successor and closed after its death"


def start_writes(client, root):
    """Sends writes that succeed and writes that fail, alone and at each position of a multi, without waiting."""
    def multi(*operations):
        transaction = client.transaction()
        for name, path, *arguments in operations:
            getattr(transaction, name)(root + path, *arguments)
        return transaction.commit_async()

    operations = [("create", "/m"), ("set_data", "/m", b"x"), ("check", "/m", 1), ("delete", "/m")]
    replies = [multi(*operations)]
    replies += [multi(*operations[:at], ("delete", "/missing"), *operations[at:]) for at in range(len(operations) + 1)]
    for path in (f"{root}/a", f"{root}/missing/a"):
        replies += [client.create_async(path), client.create_async(f"{path}-", include_data=True, sequence=True),
                    client.set_async(path, b"x"), client.set_acls_async(path, OPEN_ACL_UNSAFE), client.delete_async(path)]
    return [*replies, client.create_async(f"{root}/last")]


def outcome(value, root):
    """A reply without what differs between two runs of the same writes."""
    if isinstance(value, ZnodeStat):
        return value.version, value.aversion, value.dataLength
    if isinstance(value, (list, tuple)):
        return [outcome(part, root) for part in value]
    return repr(value).replace(root, "")


def outcomes(replies, root):
    until(TIMEOUT, "every write has a reply", lambda: all(reply.ready() for reply in replies))
    return [outcome(reply.value if reply.successful() else reply.exception, root) for reply in replies]


def await_logged(server, text):
    logs = Path(server.directory, "data/version-2")
    until(TIMEOUT, f"{server} logs {text}", lambda: any(text.encode() in path.read_bytes() for path in logs.glob("log.*")))


def assert_sound(ensemble):
    equal_trees(ensemble)
    ensemble.check_logs()


def replies_from_a_diff(version):
    """Writes that an Apache successor has already applied when it sends them get the same replies as without a leader change."""
    with running("diff", ["ours", version, "ours", "ours observer"]) as ensemble:
        lead_with_server_3(ensemble)
        client = connect(f"127.0.0.1:{ensemble[4].port}", timeout=120)
        client.create("/calm")
        client.create("/held")
        expected = outcomes(start_writes(client, "/calm"), "/calm")
        ensemble[1].pause()
        ensemble[2].pause()
        replies = start_writes(client, "/held")
        await_logged(ensemble[3], "/held/last")
        ensemble[3].pause()
        ensemble[2].resume()
        await_logged(ensemble[2], "/held/last")
        ensemble[3].kill()
        ensemble[1].resume()
        if await_leader(ensemble) is not ensemble[2]:
            raise Failed("Apache is not the successor")
        for calm, after_change in zip(expected, outcomes(replies, "/held"), strict=True):
            if calm != after_change:
                raise Failed(f"a write returned {after_change} instead of {calm}")
        if (counts := hold_metrics(ensemble[4])) != {"resumed": 1}:
            raise Failed(f"the replies did not come from a DIFF: {counts}")
        client.stop()
        assert_sound(ensemble)
    return "the same replies from an Apache successor's DIFF"


def failed_multi_starts_an_epoch(version):
    """Apache's DIFF has other bytes for a failed multi than its proposal. Members with either form share one history."""
    with running("first", ["ours", version, "ours"]) as ensemble:
        lead_with_server_3(ensemble)
        session = wire.Session(ensemble[1].port, 120_000, socket_timeout=TIMEOUT)
        session.call([wire.create("/before")])
        for server in ensemble.servers:
            await_logged(server, "/before")
        ensemble[3].pause()
        session.send([wire.multi(wire.create("/m"), wire.delete("/missing"))])
        ensemble[3].kill()
        zxid = session.reply()[1]
        if await_leader(ensemble) is not ensemble[2] or zxid & 0xFFFFFFFF != 1:
            raise Failed(f"the multi with zxid {zxid:#x} does not start an epoch of Apache")
        ensemble[3].start()
        await_leader(ensemble)
        # The next start reads the epoch from the disk.
        ensemble[3].stop()
        ensemble[3].start()
        await_leader(ensemble)
        ensemble[2].kill()
        if "mode=SNAP" in await_leader(ensemble).log() or any("possible data loss" in ensemble[sid].log() for sid in (1, 3)):
            raise Failed("two members take one epoch for two")
        assert_sound(ensemble)
    return "an epoch that starts with a failed multi"


def acl_beyond_the_bmp(version):
    """Apache can read such an ACL id from a proposal, a snapshot, a request of zk-client and a forwarded identity."""
    with running("acl", ["ours", version, "ours"]) as ensemble:
        apache = ensemble[2]

        def set_acl(path):
            for command in (["create", path], ["acl", "set", "--force", path, "digest:\U0001F600:x:r,world:anyone:ra"]):
                subprocess.run([os.environ["ZK_INTEROP_CLI"], "--connect", f"127.0.0.1:{apache.port}", *command], check=True, timeout=TIMEOUT)

        def assert_intact(path, origin):
            # kazoo cannot decode the surrogate pair in Apache's reply.
            ((_, reply),) = wire.Session(apache.port, 60_000).call([wire.digest_auth("super:test"), (GetACL.type, wire.text(path))])[1:]
            if "\ud83d\ude00:".encode(errors="surrogatepass") not in reply:
                raise Failed(f"Apache reads {reply} from {origin}")

        lead_with_server_3(ensemble)
        set_acl("/proposed")
        assert_intact("/proposed", "a proposal")
        apache.kill()
        shutil.rmtree(f"{apache.directory}/data/version-2")
        apache.start()
        await_leader(ensemble)
        assert_intact("/proposed", "a snapshot")
        transfer(ensemble, apache)
        set_acl("/requested")
        assert_intact("/requested", "a request of zk-client")
        client = connect(f"127.0.0.1:{ensemble[1].port}")
        client.add_auth("digest", "\U0001F600:secret")
        client.create("/forwarded", acl=[make_acl("auth", "", all=True)])
        assert_intact("/forwarded", "a forwarded identity")
        for path in ("/proposed", "/requested", "/forwarded"):
            client.delete(path)
        client.stop()
        assert_sound(ensemble)
    return "an ACL id beyond the BMP"


def main():
    functions = (transfer_to_apache, sigterm, held, replies_from_a_diff, failed_multi_starts_an_epoch, acl_beyond_the_bmp)
    scenarios = {scenario.__name__: scenario for scenario in functions}
    version, *names = sys.argv[1:]
    results = [scenarios[name](version) for name in names or scenarios]
    say(f"with Apache {version}: {', '.join(results)}; all trees equal")


if __name__ == "__main__":
    run(main)
