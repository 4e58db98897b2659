"""A Kubernetes cluster: the control plane, nodes that run containerd and the kubelet, and storage that all nodes share."""

import itertools
import os
import shutil
import subprocess
import threading
import time
from pathlib import Path

from commands import run, shell, succeeds, wait_until
from control_plane import NETWORK, ControlPlane
from pod import Pod


class Node:
    def __init__(self, cluster, number, pool):
        self.cluster, self.name, self.directory = cluster, f"node-{number}", cluster.work / f"node-{number}"
        self.directory.mkdir()
        namespaces = ["unshare", "--mount", "--propagation=slave", "--net", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc"]
        options = [f"--node-labels=pool={pool}", f"--register-with-taints=pool={pool}:NoSchedule"] if pool else []
        with (cluster.work / f"{self.name}.log").open("w") as log:
            images = cluster.work / ("pool-images.tar" if pool else "images.tar")
            command = [*namespaces, Path(__file__).with_name("node.sh"), str(number), self.directory, images, *options]
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log)
        wait_until("the node has its network", lambda: os.readlink(f"/proc/{self.process.pid}/ns/net") != os.readlink("/proc/self/ns/net"))
        shell(f"""ip link add name {self.name} up type veth peer name eth0 netns {self.process.pid}
            ip route add {NETWORK}.0.{number} dev {self.name} src {NETWORK}.0.1
            ip route add {NETWORK}.{number}.0/24 via {NETWORK}.0.{number} src {NETWORK}.0.1""")
        self.addresses = f"{NETWORK}.{number}.0/24"
        self.process.stdin.write(b"\n")
        self.process.stdin.close()

    def is_ready(self):
        assert self.process.poll() is None, f"{self.name} has failed:\n{self.directory.with_suffix('.log').read_text()[-3000:]}"
        conditions = (self.cluster.api(f"/api/v1/nodes/{self.name}") or {}).get("status", {}).get("conditions", [])
        return any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)

    def die(self):
        """Stops without a word: packets to its pods get no reply."""
        shell(f"ip route replace {self.addresses} dev router onlink via {NETWORK}.0.254; ip link set {self.name} down")
        self.process.kill()
        self.process.wait()

    def remove(self):
        if self.process.poll() is None:
            self.die()
        succeeds(run("kubectl", "delete", "node", self.name))


class Cluster(ControlPlane):
    def __init__(self, work):
        super().__init__(work)
        self.pods, self.pools, self.numbers, self.unschedulable = {}, {}, itertools.count(2), set()
        for name in "pods", "volumes", "faults/broken", "faults/late":
            (work / name).mkdir(parents=True)
        # The nodes see what is mounted in `volumes` later. No host has the address of the route of dead nodes.
        shell(f"""mount --bind --make-shared {work}/volumes {work}/volumes
            ip neighbour add {NETWORK}.0.254 lladdr 02:00:00:00:00:01 dev router""")
        [node] = self.add_nodes(1)
        # One proxy serves all nodes, so replies must return through it. The last option would set a limit of the whole machine.
        self.spawn("kube-proxy", "--kubeconfig=kubeconfig", "--proxy-mode=nftables", f"--hostname-override={node.name}", "--masquerade-all", "--conntrack-max-per-core=0")
        self.claims = {}
        self.watch("pods", self.update_pod)
        self.watch("persistentvolumeclaims", self.update_claim)
        threading.Thread(target=self.keep_logs, daemon=True).start()

    def add_nodes(self, count, pool=None):
        """Only the pods with the values `in_pool(pool)` run on the nodes of a pool, which have only the image zk:new."""
        nodes = [Node(self, next(self.numbers), pool) for _ in range(count)]
        wait_until("the nodes are ready", lambda: all(node.is_ready() for node in nodes))
        return nodes

    def update_pod(self, item, is_gone):
        pod = self.pods.setdefault(item["metadata"]["uid"], Pod(self, item))
        pod.object, pod.gone = item, is_gone

    def keep_logs(self):
        while True:
            for pod in self.running():
                pod.keep_logs()
            time.sleep(1)

    def running(self):
        """The pods that have a node."""
        return [pod for pod in list(self.pods.values()) if not pod.gone and "nodeName" in pod.spec]

    def pod(self, prefix):
        """The newest pod whose name starts with `prefix`."""
        return next((pod for pod in reversed(self.running()) if pod.name.startswith(prefix)), None)

    def update_claim(self, claim, _is_gone=False):
        """Provisions a directory for each claim."""
        name, uid = claim["metadata"]["name"], claim["metadata"]["uid"]
        self.claims[name] = claim
        directory = self.work / "volumes" / f"{name}-{uid}"
        if directory.exists() or name.removeprefix("data-") in self.unschedulable:
            return
        directory.mkdir(exist_ok=True)
        anywhere = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}]}
        self.api("/api/v1/persistentvolumes", {"metadata": {"name": directory.name}, "spec": {
            "capacity": claim["spec"]["resources"]["requests"], "accessModes": claim["spec"]["accessModes"],
            "local": {"path": str(directory)}, "nodeAffinity": {"required": anywhere},
            "claimRef": {"namespace": claim["metadata"]["namespace"], "name": name, "uid": uid},
        }})

    def allow_scheduling(self, pod):
        """Ends the wait of a pod in `unschedulable` for its volume."""
        self.unschedulable.remove(pod)
        self.update_claim(self.claims[f"data-{pod}"])

    def create_claim(self, name):
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
        self.core("persistentvolumeclaims", {"metadata": {"name": name}, "spec": spec})
        return self.volume(name)

    def volume(self, claim):
        directory = self.work / "volumes" / f"{claim}-{self.core(f'persistentvolumeclaims/{claim}')['metadata']['uid']}"
        wait_until(f"{claim} has a volume", directory.exists)
        return directory

    def erase(self, claim):
        for path in self.volume(claim).iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()

    def fault(self, kind, pod):
        """The file that gives the pods of this name a fault of runtime.sh."""
        return self.work / "faults" / kind / pod


def with_nodes(count, pool):
    """Gives a scenario these nodes in `cluster.pools`. They start before any scenario, because importing their images stalls all pods."""

    def declare(scenario):
        scenario.pools = {pool: count}
        return scenario

    return declare


def in_pool(pool):
    return {"nodeSelector": {"pool": pool}, "tolerations": [{"key": "pool", "value": pool}]}
