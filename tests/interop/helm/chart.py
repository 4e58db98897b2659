"""Checks the Helm chart on a control plane. Usage: chart.py CHART WORK [SCENARIO...]"""

import logging
import os
import re
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import disruptions
import scenarios
import values
from cluster import Cluster
from kubelet import Kubelet

CHART, WORK = Path(sys.argv[1]), Path(sys.argv[2])
ALL = {"values": values.check} | {function.__name__: function for function in scenarios.ALL + disruptions.ALL}
logging.basicConfig(filename=WORK / "kazoo.log", format="%(asctime)s %(threadName)s %(message)s")
images = {f"zk:{image.name}": image for image in (WORK / "images").iterdir()}
version = re.search(r'appVersion: "(.*)"', (CHART / "Chart.yaml").read_text())[1]
kubelet = Kubelet(Cluster(WORK), {f"zk:{version}": images["zk:new"], "zk:unversioned": images["zk:0.1.2"]} | images)


def passes(name):
    try:
        ALL[name](kubelet, CHART)
    except Exception:  # noqa: BLE001 - The other scenarios continue.
        print(f"FAILED {name}: {traceback.format_exc()}The pods' logs are in {WORK}/pods", flush=True)
        return False
    print(f"passed {name}", flush=True)
    return True


names, last = sys.argv[3:] or ALL, disruptions.deleted_namespace.__name__
with ThreadPoolExecutor(3) as pool:
    results = list(pool.map(passes, [name for name in names if name != last]))
results += [passes(name) for name in names if name == last]
# The kubelet's threads never end, and can crash an interpreter that is shutting down.
os._exit(not all(results))
