"""An etcd cluster with default settings on the machines of tests/interop/uneven, and a writer for its JSON gateway."""

import base64
import contextlib
import http.client
import json
import threading
import time

from machines import QUORUM_PORT, Machines, Member
from servers import COMMANDS, Failed
from writers import NAMES, Writer

# etcd takes 7 s to give up a write that a lost leader dropped. A writer's 128 connections last for 2.5 s.
REQUEST_TIMEOUT = 2
UNANSWERED = (OSError, http.client.HTTPException)


def post(connection, path, request):
    connection.request("POST", f"/v3/{path}", json.dumps(request).encode())
    response = connection.getresponse()
    body = response.read()
    if response.status != 200:
        raise http.client.HTTPException(body)
    return json.loads(body)


def encode(text):
    return base64.b64encode(text.encode()).decode()


class EtcdMember(Member):
    def command(self):
        peers = {member: f"http://{member.host}:{QUORUM_PORT}" for member in self.ensemble.servers}
        return [*self.enter(), *COMMANDS["etcd"], f"--name={self.sid}", f"--data-dir={self.directory}/etcd",
                f"--listen-client-urls=http://{self.address()}", f"--advertise-client-urls=http://{self.address()}",
                f"--listen-peer-urls={peers[self]}", f"--initial-advertise-peer-urls={peers[self]}",
                "--initial-cluster=" + ",".join(f"{member.sid}={url}" for member, url in peers.items())]

    def connect(self):
        return contextlib.closing(http.client.HTTPConnection(self.host, self.port, timeout=REQUEST_TIMEOUT))

    def mode(self):
        if not self.alive():
            raise Failed(f"{self} has exited: {self.log()[-2000:]}")
        with contextlib.suppress(*UNANSWERED), self.connect() as connection:
            status = post(connection, "maintenance/status", {})
            return status.get("leader") and ("leader" if status["leader"] == status["header"]["member_id"] else "follower")


class Etcd(Machines):
    member_class = EtcdMember


class EtcdWriter(Writer):
    """Has one connection and one key for each write in flight."""

    def start(self):
        self.due, self.pacing = 0, threading.Lock()
        for _ in range(self.window):
            self.spawn(self.run)

    def await_turn(self):
        with self.pacing:
            self.due = max(self.due + self.interval, time.monotonic())
            due = self.due
        return not self.stopping.wait(due - time.monotonic())

    def run(self):
        while not self.stopping.is_set():
            # A write without a reply may still take effect, so its key is abandoned.
            request, version = {"key": encode(f"key-{next(NAMES)}"), "value": encode(self.value), "prev_kv": True}, 0
            with contextlib.suppress(*UNANSWERED), self.member.connect() as connection:
                while self.await_turn():
                    sent = time.monotonic()
                    reply = post(connection, "kv/put", request)
                    if int(reply.get("prev_kv", {}).get("version", 0)) != version:
                        raise Failed(f"the write after version {version} returned {reply}")
                    version += 1
                    with self.pacing:
                        self.writes.append((sent, time.monotonic()))
