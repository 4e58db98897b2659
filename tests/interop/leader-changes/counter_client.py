"""A counter on kazoo. counters.py describes the protocol.

Usage: counter_client.py SESSION_TIMEOUT_MS NAME ADDRESS"""

import sys
import threading

from kazoo.client import KazooClient
from kazoo.exceptions import KazooException
from kazoo.protocol.states import EventType


class Counter(threading.Thread):
    def __init__(self, timeout_ms, name, address):
        super().__init__(name=name, daemon=True)
        self.acknowledged = self.errors = self.state_changes = self.events = 0
        self.stopping = threading.Event()
        self.client = KazooClient(address, timeout=int(timeout_ms) / 1000)
        self.client.add_listener(self.on_state)
        self.connected = False
        self.client.start(60)

    def on_state(self, _state):
        self.state_changes += self.connected
        self.connected = True

    def on_change(self, event):
        self.events += event.type == EventType.CHANGED

    def on_error(self, error):
        self.errors += 1
        print(f"{self.name}: {error}", file=sys.stderr)

    def run(self):
        path = f"/counters/{self.name}"
        while not self.stopping.wait(0.005):
            try:
                self.client.exists(path, watch=self.on_change)
                version = self.client.set(path, b"x").version
            except KazooException as error:
                self.on_error(repr(error))
                continue
            self.acknowledged += 1
            if version != self.acknowledged:
                self.on_error(f"write {self.acknowledged} produced version {version}")


def main():
    counter = Counter(*sys.argv[1:])
    for command in sys.stdin:
        if command == "start\n":
            counter.start()
        elif command == "stop\n":
            counter.stopping.set()
            counter.join()
        print(counter.name, counter.acknowledged, counter.errors, counter.state_changes, counter.events, 0, flush=True)


if __name__ == "__main__":
    main()
