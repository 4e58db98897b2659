"""Leader changes among three zk-servers. The clients are on servers 1 and 2, and server 3 receives the signals.

Usage: leader_changes.py [ROUNDS [SCENARIO...]]"""

import sys

import wire
from counters import (
    TIMEOUT,
    Disturbed,
    await_leader,
    counting,
    running,
    terminate,
    total,
    transfer,
)
from servers import Failed, Server, run, say, until

KINDS = ["ours"] * 3
# Ten minutes, so that neither syncLimit nor the shutdown timeout can explain a result.
LONG_SYNC_TICKS = 1200
LONG_SHUTDOWN = "request_throttler.shutdownTimeout=600000"
# Keeps a member in its role while the others are frozen.
NO_LEADER_TIMEOUT = "leaderTimeout=0"
PENDING_WRITES = 50


def failures(rounds):
    """Each round stops the leader with SIGTERM and with SIGKILL. In between, the clients' servers lead and hand over."""
    transfers = 0
    with running("failures", KINDS) as ensemble, counting(ensemble, 1, 2) as counters:
        for number in range(1, rounds + 1):
            for signal, stop, successors in (("SIGTERM", terminate, [1 + number % 2, 3]), ("SIGKILL", Server.kill, [3])):
                for sid in successors:
                    transfers += transfer(ensemble, ensemble[sid])
                    counters.assert_undisturbed(f"the transfer to {sid} in round {number}")
                stop(ensemble[3])
                counters.assert_undisturbed(f"{signal} in round {number}")
                ensemble[3].start()
            if number % 10 == 0:
                say(f"  round {number} of {rounds}")
        await_leader(ensemble)
        writes = counters.finish()
    return f"{rounds} SIGTERMs, {rounds} SIGKILLs and {transfers} transfers unnoticed in {writes} writes"


def frozen(rounds):
    """With leaderTimeout, a frozen leader is replaced while the connections are held. It then rejoins."""
    rounds = max(1, rounds // 10)
    with (running("frozen", KINDS, "leaderTimeout=1000", sync_ticks=LONG_SYNC_TICKS) as ensemble,
          counting(ensemble, 1, 2) as counters):
        for number in range(1, rounds + 1):
            transfer(ensemble, ensemble[3])
            counters.assert_undisturbed(f"the transfer in round {number}")
            ensemble[3].pause()
            counters.assert_undisturbed(f"SIGSTOP in round {number}")
            ensemble[3].resume()
            await_leader(ensemble)
        counters.finish()
    return f"{rounds} SIGSTOPs unnoticed"


def terminate_with_pending_writes(ensemble, server):
    """Freezes the other servers, and sends SIGTERM once `server` has read writes that it cannot complete."""
    session = wire.Session(server.port, 120_000)
    session.socket.settimeout(TIMEOUT)
    path = f"/pending-{session.id:x}"
    session.call([wire.create(path)])
    others = [other for other in ensemble.servers if other is not server]
    for other in others:
        other.pause()
    session.send([wire.set_data(path, "x")] * PENDING_WRITES)
    until(TIMEOUT, f"{server} reads the writes", lambda: server.monitor("zk_outstanding_requests") == str(PENDING_WRITES))
    server.process.terminate()
    until(TIMEOUT, f"{server} stops accepting connections", lambda: not server.word("ruok"))
    if not server.alive():
        raise Failed(f"{server} exited with {PENDING_WRITES} requests unanswered")
    return session, others


def drain(_rounds):
    """A stopping follower, and a leader that finds no successor, answer the requests that they have read."""
    with running("drain", KINDS, LONG_SHUTDOWN, NO_LEADER_TIMEOUT, sync_ticks=LONG_SYNC_TICKS) as ensemble:
        for role in ("follower", "leader"):
            await_leader(ensemble)
            server = next(server for server in ensemble.servers if server.mode() == role)
            session, others = terminate_with_pending_writes(ensemble, server)
            for other in others:
                other.resume()
            for version in range(1, PENDING_WRITES + 1):
                try:
                    _, _, error, stat = session.reply()
                except wire.Gone:
                    raise Failed(f"the stopping {role} answered {version - 1} of {PENDING_WRITES} writes") from None
                if error or wire.data_version(stat) != version:
                    raise Failed(f"the stopping {role} answered write {version} with error {error} and stat {stat.hex()}")
            if status := server.process.wait(TIMEOUT):
                raise Failed(f"the {role} exited with status {status}")
            server.process = None
            server.start()
    return "stopping members answer"


def second_signal(_rounds):
    """A second SIGTERM ends a shutdown that would otherwise wait for ten minutes."""
    with running("second-signal", KINDS, LONG_SHUTDOWN, NO_LEADER_TIMEOUT, sync_ticks=LONG_SYNC_TICKS) as ensemble:
        leader = await_leader(ensemble)
        _session, _ = terminate_with_pending_writes(ensemble, leader)
        leader.process.terminate()
        until(10, "the leader exits on the second SIGTERM", lambda: not leader.alive())
    return "a second SIGTERM stops at once"


def control(_rounds):
    """Negative control: without holdConnections, every client must notice, and the latch must be lost."""
    with running("control", KINDS, "holdConnections=false") as ensemble:
        transfer(ensemble, ensemble[3])
        with counting(ensemble, 1, 2) as counters:
            counters.assert_undisturbed("a leader change before the signal")
            ensemble[3].kill()
            try:
                counters.assert_undisturbed("SIGKILL")
            except Disturbed:
                statuses = counters.send("status")
                if all(status.state_changes for status in statuses.values()) and total(statuses, "latch_changes") > 1:
                    return "all clients disconnect with holdConnections=false"
            raise Failed(f"not all clients noticed an election with holdConnections=false: {counters.send('status')}")


def main():
    scenarios = {scenario.__name__: scenario for scenario in (control, drain, second_signal, frozen, failures)}
    rounds, *names = sys.argv[1:] or [50]
    say("; ".join(reversed([scenarios[name](int(rounds)) for name in names or scenarios])))


if __name__ == "__main__":
    run(main)
