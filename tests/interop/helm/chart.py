"""Checks the Helm chart on a cluster. Usage: chart.py CHART WORK [SCENARIO...]"""

import logging
import os
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import backups
import disruptions
import operations
import scenarios
import values
from cluster import Cluster
from commands import run

CHART, WORK = Path(sys.argv[1]), Path(sys.argv[2])
SCENARIOS = operations.ALL + scenarios.ALL + backups.ALL + disruptions.ALL
ALL = {"values": values.check} | {function.__name__: function for function in SCENARIOS}
logging.basicConfig(filename=WORK / "kazoo.log", format="%(asctime)s %(threadName)s %(message)s")
cluster = Cluster(WORK)


def passes(name):
    started = time.monotonic()
    try:
        ALL[name](cluster, CHART)
    except Exception:  # noqa: BLE001 - The other scenarios continue.
        (WORK / f"{name}.txt").write_text(run("kubectl", "describe", "pods").stdout)
        print(f"FAILED {name}: {traceback.format_exc()}The pods' logs are in {WORK}/pods", flush=True)
        return False
    print(f"passed {name} in {time.monotonic() - started:.0f} s", flush=True)
    return True


if sys.argv[3:4] == ["--"]:
    os._exit(os.spawnvp(os.P_WAIT, sys.argv[4], sys.argv[4:]))
names, last = sys.argv[3:] or ALL, disruptions.deleted_namespace.__name__
cluster.pools = {pool: cluster.add_nodes(count, pool) for name in names for pool, count in getattr(ALL[name], "pools", {}).items()}
with ThreadPoolExecutor(7) as pool:
    results = list(pool.map(passes, [name for name in names if name != last]))
results += [passes(name) for name in names if name == last]
# The watches never end, and can crash an interpreter that is shutting down.
os._exit(not all(results))
