"""Patroni keeps its PostgreSQL primary through a ZooKeeper leader kill, and can still fail over afterwards."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import AbstractContextManager
from pathlib import Path

from harness import DEADLINE, client, fetch, kill_leader, process, require, three_servers
from ports import free_ports
from servers import WORK, Ensemble, run, say, until

PACKAGES, POSTGRES = sys.argv[1:]
LEADER_KEY = "/service/check/leader"


def patroni(name: str, port: int, ensemble: Ensemble) -> AbstractContextManager[subprocess.Popen[bytes]]:
    """A Patroni member with its REST API on `port` and PostgreSQL on the next one."""
    home = Path(WORK, name)
    home.mkdir()
    user = "nobody" if os.geteuid() == 0 else None
    if user:
        shutil.chown(home, user)
    api, database = f"127.0.0.1:{port}", f"127.0.0.1:{port + 1}"
    (home / "patroni.yml").write_text(json.dumps({
        "scope": "check",
        "name": name,
        "zookeeper": {"hosts": ensemble.hosts().split(",")},
        "restapi": {"listen": api, "connect_address": api},
        "watchdog": {"mode": "off"},
        "bootstrap": {"dcs": {"ttl": 90, "loop_wait": 1, "retry_timeout": 40}, "initdb": ["no-sync"]},
        "postgresql": {
            "listen": database,
            "connect_address": database,
            "bin_dir": POSTGRES,
            "data_dir": str(home / "data"),
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
            "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
            "basebackup": {"checkpoint": "fast"},
            "parameters": {"unix_socket_directories": "", "fsync": "off", "dynamic_shared_memory_type": "mmap"},
        },
    }))
    environment = {"PYTHONPATH": PACKAGES, "HOME": str(home), "PATH": os.defpath}
    return process(name, ["/usr/bin/python3", "-m", "patroni", str(home / "patroni.yml")], env=environment, user=user)


def sql(port: int, statement: str) -> str:
    """The output of a statement on the member with this API port; empty if it fails."""
    command = [f"{POSTGRES}/psql", "-XAt", f"host=127.0.0.1 port={port + 1} user=postgres", "-c", statement]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()


def main() -> None:
    with three_servers() as ensemble:
        first = free_ports(4)
        second = first + 2
        with patroni("first", first, ensemble) as primary:
            until(DEADLINE, "the first member is primary", lambda: fetch(first, "/primary"))
            require(sql(first, "create table t as select 1 as n"), "cannot create a table")
            with patroni("second", second, ensemble):
                until(DEADLINE, "the replica has the table", lambda: sql(second, "select sum(n) from t") == "1")
                with client(ensemble.hosts()) as session:
                    lock = session.get(LEADER_KEY)[1].czxid
                kill_leader(ensemble)
                seen = fetch(first, "/patroni")["dcs_last_seen"]
                until(DEADLINE, "Patroni reaches ZooKeeper", lambda: fetch(first, "/primary").get("dcs_last_seen", 0) > seen)
                with client(ensemble.hosts()) as session:
                    require(session.get(LEADER_KEY)[1].czxid == lock, "the primary lost its leader key")
                require(sql(first, "insert into t values (2)"), "the primary rejects writes")
                until(DEADLINE, "the replica has both rows", lambda: sql(second, "select sum(n) from t") == "3")
                primary.terminate()
                until(DEADLINE, "the replica is promoted", lambda: sql(second, "insert into t values (4)"))
                require(sql(second, "select sum(n) from t") == "7", "rows were lost in the failover")
    say("Patroni kept its primary through a leader kill, then failed over with all rows")


run(main)
