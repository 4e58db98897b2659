"""Starts three members that are 2 ms apart, and runs workloads.py beside a follower. `distant-jobs` starts it."""

import shlex
import subprocess
import sys
from pathlib import Path

from machines import FOLLOWER, Machines
from servers import run


def main() -> None:
    peer, *options = sys.argv[1:]
    with Machines(["ours"] * 3, "maxSessionTimeout=60000") as ensemble:
        ensemble.launch(ensemble.servers)
        ensemble.set_round_trip(2)
        member = ensemble.roles()[FOLLOWER]
        ours = ["--ours", "zk-recipes", str(member.port), str(member.process.pid), shlex.quote(peer)]
        workloads = Path(__file__).with_name("workloads.py")
        subprocess.run([*member.enter(), sys.executable, workloads, *ours, *options], check=True)


run(main)
