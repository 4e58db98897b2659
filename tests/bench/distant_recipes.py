"""Starts an ensemble of each server, with members that are 2 ms apart, and runs recipes.py on a follower of each."""

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from machines import FOLLOWER, Machines, ip
from servers import run


def main() -> None:
    ip("link set lo up")
    with ExitStack() as stack:
        followers = []
        for kind in ("ours", "apache"):
            ensemble = stack.enter_context(Machines([kind] * 3, "maxSessionTimeout=60000", "extendedTypesEnabled=true"))
            ensemble.launch(ensemble.servers)
            ensemble.set_round_trip(2)
            followers.append(ensemble.roles()[FOLLOWER].address())
        recipes = Path(__file__).with_name("recipes.py")
        subprocess.run([sys.executable, recipes, "--servers", *followers, "--no-count", *sys.argv[1:]], check=True)


run(main)
