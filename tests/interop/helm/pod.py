"""A pod, as the API last described it, and its processes and logs on its node."""

import contextlib
import os
import signal
import subprocess
from pathlib import Path

from commands import run, succeeds, wait_until


class Pod:
    def __init__(self, cluster, item):
        self.cluster, self.object, self.gone = cluster, item, False
        self.name, self.uid = item["metadata"]["name"], item["metadata"]["uid"]
        self.container = self.spec["containers"][0]
        self.logs = cluster.work / "pods" / f"{self.name}.{len(cluster.pods)}"

    @property
    def spec(self):
        return self.object["spec"]

    @property
    def address(self):
        return self.object["status"].get("podIP")

    @property
    def ready(self):
        """A pod that is being deleted does not count, whatever its probe says."""
        conditions = self.object["status"].get("conditions", [])
        return not self.terminating() and any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)

    @property
    def status(self):
        """That of the first container."""
        statuses = self.object["status"].get("containerStatuses", [])
        return next((status for status in statuses if status["name"] == self.container["name"]), {"state": {}})

    def terminating(self):
        return "deletionTimestamp" in self.object["metadata"]

    def keep_logs(self):
        """Links the log files, which the kubelet deletes with the pod."""
        self.logs.mkdir(exist_ok=True)
        with contextlib.suppress(FileNotFoundError):
            directory = self.cluster.work / self.spec["nodeName"] / "logs" / f"{self.object['metadata']['namespace']}_{self.name}_{self.uid}"
            for file in directory.glob("*/*.log"):
                with contextlib.suppress(FileExistsError):
                    os.link(file, self.logs / f"{file.parent.name}.{file.name}")

    def log(self):
        self.keep_logs()
        return "".join(file.read_text() for file in sorted(self.logs.iterdir()))

    def process(self):
        """The directory in /proc of the container's first process, or None."""
        container = self.status.get("containerID", "none").removeprefix("containerd://")
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if f"/{container}\n" in (process / "cgroup").read_text() and "\t1\nNSpgid" in (process / "status").read_text():
                    return process
        return None

    def environment(self):
        return dict(entry.split("=", 1) for entry in (self.process() / "environ").read_text().split("\0")[:-1])

    def kill(self):
        os.kill(int(wait_until(f"{self.name} runs", self.process).name), signal.SIGKILL)

    def crash_and_wait_for_restart(self):
        restarts = self.status["restartCount"]
        self.kill()
        wait_until(f"the kubelet has restarted {self.name}", lambda: self.status["restartCount"] > restarts and self.process())

    def exec(self, *command, stdin=subprocess.DEVNULL):
        wait_until(f"{self.name} runs", lambda: "running" in self.status["state"])
        return run("kubectl", "exec", "--stdin", self.name, "--container", self.container["name"], "--", *command, stdin=stdin)

    def save(self, name, command):
        """Writes the output of a shell command to a file, and returns that."""
        succeeds(run("bash", "-c", 'kubectl exec "$1" -- sh -c "$2" >"$0"', file := self.cluster.work / name, self.name, command))
        return file
