"""A stand-in for the scheduler, the kubelet, the volume provisioner and cluster DNS.

Each pod has one container, after any init containers, which runs as a process with its own network, host name, root directory and user. An image is a
directory of programs. Probes, preStop hooks, grace periods, restarts, Secrets and ConfigMaps behave as on a node, except that
mounted files change only when the container restarts.
"""

import base64
import itertools
import os
import re
import shutil
import signal
import subprocess
import threading
import time
import traceback
from datetime import UTC, datetime

from cluster import NAMESPACE, NETWORK, get, run, shell

ENTER_ROOT = """cd "$0"; hostname "$HOSTNAME"
    for name in usr bin lib lib64 proc dev; do [ ! -e /$name ] || { mkdir -p $name; mount --rbind /$name $name; }; done
    while read -r source target mode; do mount --bind -o "$mode" "$source" ".$target"; done <mounts
    exec chroot --userspec="$1" . "${@:2}" """


class Waiting(Exception):
    """The container cannot start yet."""


class Kubelet:
    def __init__(self, cluster, images):
        self.cluster, self.images, self.work = cluster, images, cluster.work
        self.pods, self.numbers = {}, itertools.count(2)
        # Names of pods that are not scheduled, and of pods whose container does not start.
        self.unschedulable, self.broken = set(), set()
        # By name, for how many seconds a new pod cannot reach the API.
        self.api_delays = {}
        self.hosts = self.work / "hosts"
        self.hosts.write_text("")
        shell(f"mount --bind {self.hosts} /etc/hosts")
        self.spawn(self.watch)

    def spawn(self, function):
        def guarded():
            try:
                function()
            except Exception:  # noqa: BLE001 - The check cannot go on without its kubelet.
                traceback.print_exc()
                os._exit(1)

        threading.Thread(target=guarded, daemon=True).start()

    def watch(self):
        while True:
            listed = {item["metadata"]["uid"]: item for item in self.cluster.core("pods")["items"]}
            for uid, item in listed.items():
                if uid in self.pods:
                    self.pods[uid].object = item
                elif item["metadata"]["name"] not in self.unschedulable:
                    self.pods[uid] = Pod(self, item, next(self.numbers))
                    self.spawn(self.pods[uid].live)
            for uid in self.pods.keys() - listed.keys():
                self.pods[uid].object["metadata"]["deletionGracePeriodSeconds"] = 0
            self.publish_names()
            time.sleep(0.5)

    def publish_names(self):
        """A service's name resolves to its ready pods directly, so there is no proxy."""
        lines = ["127.0.0.1 localhost\n"]
        for service in self.cluster.core("services")["items"]:
            name, spec = service["metadata"]["name"], service["spec"]
            for pod in self.running():
                selected = spec["selector"].items() <= pod.object["metadata"]["labels"].items()
                if selected and (pod.ready or spec.get("publishNotReadyAddresses")):
                    host = f"{pod.name}.{name}" if pod.spec.get("subdomain") == name else name
                    lines.append(f"{pod.address} {host}.{NAMESPACE}.svc.cluster.local {host}\n")
        # Overwritten in place and at one length, so that a reader never sees an empty file.
        with self.hosts.open("r+") as file:
            file.write("".join(lines).ljust(8191) + "\n")

    def running(self):
        return [pod for pod in list(self.pods.values()) if not pod.gone]

    def pod(self, prefix):
        return next((pod for pod in self.running() if pod.name.startswith(prefix)), None)

    def volume(self, claim):
        """The directory of a claim, which is bound at its first use."""
        found = self.cluster.core(f"persistentvolumeclaims/{claim}")
        if not found:
            raise Waiting(f"no claim {claim}")
        self.cluster.core(f"persistentvolumeclaims/{claim}/status", {"status": {"phase": "Bound"}}, "PATCH")
        return self.work / "volumes" / f"{claim}-{found['metadata']['uid']}"


class Pod:
    def __init__(self, kubelet, item, number):
        self.kubelet, self.cluster, self.object, self.spec = kubelet, kubelet.cluster, item, item["spec"]
        self.name, self.uid, self.number = item["metadata"]["name"], item["metadata"]["uid"], number
        [self.container] = self.spec["containers"]
        self.address = f"{NETWORK}.{number // 256}.{number % 256}"
        self.root = kubelet.work / "pods" / f"{self.name}.{number}"
        self.log = kubelet.work / "pods" / f"{self.name}.{number}.log"
        self.process = self.status = None
        self.ready = self.gone = self.is_node_dead = False
        self.pending_containers, self.crashes = list(self.spec.get("initContainers", [])), 0
        # Without IDs in the pod, the cluster chooses them, as OpenShift does.
        security = self.spec["securityContext"]
        self.group = security.get("fsGroup", 1000660000)
        self.user = f"{security.get('runAsUser', 1000660000)}:{self.group}"

    def terminating(self):
        return "deletionGracePeriodSeconds" in self.object["metadata"]

    def grace_period(self):
        return self.object["metadata"]["deletionGracePeriodSeconds"]

    def live(self):
        (self.root / "etc").mkdir(parents=True)
        (self.root / "etc/hosts").touch()
        self.log.touch()
        self.cluster.core(f"pods/{self.name}/binding", {"metadata": {"name": self.name, "uid": self.uid}, "target": {"name": "node"}})
        self.network = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec sleep infinity"], stdout=subprocess.PIPE)
        self.network.stdout.readline()
        shell(f"""ip link add name pod{self.number} up master pods type veth peer name eth0 netns {self.network.pid}
            nsenter -t {self.network.pid} -n sh -ec 'ip link set lo up; ip link set eth0 up
                ip address add {self.address}/16 dev eth0'""")
        if delay := self.kubelet.api_delays.get(self.name):
            rule = f"nsenter -t {self.network.pid} -n ip rule %s ipproto tcp dport 6443 prohibit"
            shell(rule % "add")
            threading.Timer(delay, shell, [rule % "del"]).start()
        while not self.terminating() and not self.is_node_dead:
            self.step()
            time.sleep(1)
        self.report("Running", False)
        if self.is_node_dead:
            self.kill()
        self.terminate()
        self.gone = True
        # Each pod has a copy of `zk`, which would fill the disk.
        shutil.rmtree(f"{self.root}.agent", ignore_errors=True)
        # kazoo would spend its whole session timeout on connecting to a silent address.
        shell(f"ip route add unreachable {self.address}")
        self.network.kill()
        self.network.wait()
        if not self.is_node_dead:
            self.cluster.core(f"pods/{self.name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}, "DELETE")

    def step(self):
        code = self.process and self.process.poll()
        if self.process and code is None:
            self.report("Running", self.passes("readinessProbe"))
        elif self.process and self.spec["restartPolicy"] == "Never":
            self.report("Failed" if code else "Succeeded", False)
        else:
            self.report("Running" if self.process else "Pending", False)
            try:
                self.start()
            except Waiting as reason:
                with self.log.open("a") as log:
                    print(f"kubelet: {reason}", file=log)

    def report(self, phase, ready):
        self.ready, self.crashes = ready, 0 if ready else self.crashes
        if self.status != (phase, ready, self.crashes > 2):
            self.status = (phase, ready, self.crashes > 2)
            since = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
            conditions = [{"type": "Ready", "status": str(ready), "lastTransitionTime": since}]
            state = {"waiting": {"reason": "CrashLoopBackOff"}} if self.crashes > 2 else {}
            status = {"phase": phase, "conditions": conditions, "containerStatuses": [{"name": self.container["name"], "state": state}]}
            if (self.cluster.core(f"pods/{self.name}") or {"metadata": {}})["metadata"].get("uid") == self.uid:
                self.cluster.core(f"pods/{self.name}/status", {"status": status}, "PATCH")

    def terminate(self):
        if not self.process or self.process.poll() is not None:
            return
        started = time.monotonic()
        try:
            if hook := self.container.get("lifecycle", {}).get("preStop"):
                output = self.exec(*hook["exec"]["command"], timeout=self.grace_period()).stdout
                self.log.with_suffix(".hook.log").write_text(output)
            self.process.terminate()
            # A second deletion can shorten the grace period.
            while self.process.poll() is None and time.monotonic() < started + max(self.grace_period(), 2):
                time.sleep(0.2)
        except subprocess.TimeoutExpired:
            pass
        self.kill()

    def kill(self):
        try:
            os.killpg(self.process.pid, signal.SIGKILL)
        except ProcessLookupError:
            pass
        self.process.wait()

    def data(self, kind, name):
        found = self.cluster.core(f"{kind}/{name}")
        if not found:
            raise Waiting(f"no {kind}/{name}")
        decode = base64.b64decode if kind == "secrets" else str.encode
        return {key: decode(text) for key, text in found.get("data", {}).items()}

    def files(self, volume):
        """The content and the mode of a volume's files."""
        if source := volume.get("configMap"):
            return self.data("configmaps", source["name"]), source["defaultMode"]
        if source := volume.get("secret"):
            return self.data("secrets", source["secretName"]), source["defaultMode"]
        assert volume["name"].startswith("kube-api-access"), volume
        token = self.cluster.core(f"serviceaccounts/{self.spec['serviceAccountName']}/token", {"spec": {"expirationSeconds": 7200}})
        if not token:
            raise Waiting("no service account")
        files = {"token": token["status"]["token"].encode(), "namespace": NAMESPACE.encode()}
        return files | self.data("configmaps", "kube-root-ca.crt"), 0o644

    def mount(self, mount):
        """Prepares a volume, and returns its line for `ENTER_ROOT`."""
        [volume] = [volume for volume in self.spec["volumes"] if volume["name"] == mount["name"]]
        claim = volume.get("persistentVolumeClaim")
        source = self.kubelet.volume(claim["claimName"]) if claim else self.root.with_name(f"{self.root.name}.{mount['name']}")
        source.mkdir(parents=True, exist_ok=True)
        os.chown(source, 0, self.group)
        source.chmod(0o2775)
        writable = claim or "emptyDir" in volume
        if not writable:
            self.refresh(source, volume)
        (self.root / mount["mountPath"][1:]).mkdir(parents=True, exist_ok=True)
        return f"{source} {mount['mountPath']} {'rw' if writable and not mount.get('readOnly') else 'ro'}\n"

    def refresh(self, directory, volume):
        try:
            files, mode = self.files(volume)
        except Waiting:
            # A mounted volume keeps its files when its source is deleted.
            if self.process:
                return
            raise
        for old in directory.iterdir():
            old.unlink()
        for name, content in files.items():
            (directory / name).write_bytes(content)
            (directory / name).chmod(mode)

    def expand(self, text):
        return re.sub(r"\$\$|\$\((\w+)\)", lambda found: self.environment.get(found[1], found[0]) if found[1] else "$", text)

    def start(self):
        if self.process:
            # A container's processes end with its first one.
            self.kill()
        while self.pending_containers:
            if self.launch(self.pending_containers[0]).wait():
                raise Waiting("an init container has failed")
            self.pending_containers.pop(0)
        self.crashes, self.process = self.crashes + bool(self.process), self.launch(self.container)

    def launch(self, container):
        if self.name in self.kubelet.broken or container["image"] not in self.kubelet.images:
            raise Waiting("cannot pull the image")
        self.environment = {
            "PATH": "/usr/local/bin:/usr/sbin:/usr/bin", "HOSTNAME": self.name,
            "KUBERNETES_SERVICE_HOST": f"{NETWORK}.0.1", "KUBERNETES_SERVICE_PORT": "6443",
        }
        for variable in container.get("env", []):
            if "valueFrom" not in variable:
                self.environment[variable["name"]] = self.expand(variable.get("value", ""))
                continue
            if field := variable["valueFrom"].get("fieldRef"):
                self.environment[variable["name"]] = self.object["metadata"][field["fieldPath"].removeprefix("metadata.")]
                continue
            source = variable["valueFrom"]["secretKeyRef"]
            if (value := self.data("secrets", source["name"]).get(source["key"])) is not None:
                self.environment[variable["name"]] = value.decode()
            elif not source.get("optional"):
                raise Waiting(f"no key {source['key']} in {source['name']}")
        image = self.kubelet.images[container["image"]]
        mounts = [f"{image} /usr/local/bin ro\n", f"{self.kubelet.hosts} /etc/hosts ro\n"]
        (self.root / "mounts").write_text("".join(mounts + [self.mount(mount) for mount in container["volumeMounts"]]))
        command = self.entering([self.expand(word) for word in container["command"] + container.get("args", [])])
        with self.log.open("a") as log:
            return subprocess.Popen(
                command, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )

    def entering(self, command):
        namespaces = ["nsenter", "-t", str(self.network.pid), "-n", "unshare", "--mount", "--uts"]
        return [*namespaces, "bash", "-ec", ENTER_ROOT, self.root, self.user, *command]

    def exec(self, *command, stdin=subprocess.DEVNULL, **options):
        """Like `kubectl exec`."""
        return run(*self.entering(command), env=self.environment, stdin=stdin, **options)

    def url(self, port, path):
        [number] = [entry["containerPort"] for entry in self.container["ports"] if entry["name"] == port]
        return f"http://{self.address}:{number}{path}"

    def passes(self, probe):
        probe = self.container.get(probe, {})
        if "exec" in probe:
            return self.exec(*probe["exec"]["command"]).returncode == 0
        return not probe or get(self.url(probe["httpGet"]["port"], probe["httpGet"]["path"])) is not None
