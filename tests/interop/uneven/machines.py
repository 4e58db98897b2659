"""Ensembles whose members each have their own network namespace and sync delay. Run through isolate.sh.

Members and clients share a bridge. A link with a delay, a bandwidth or losses is routed through relay.py instead, so
the other links and all clients are unaffected by the relay.
"""

import fcntl
import itertools
import json
import os
import struct
import subprocess
import sys
import time
from pathlib import Path

import wire
from servers import WORK, Ensemble, Server, until

CLIENT_PORT, QUORUM_PORT, ELECTION_PORT = 2181, 2888, 3888
SETTINGS = ["tickTime=2000", "initLimit=10", "syncLimit=5", "maxClientCnxns=0", "admin.enableServer=false",
            "4lw.commands.whitelist=*"]
# The sync delay of a disk that hangs, in milliseconds.
HUNG = 3_600_000
TIMEOUT = 180
# Indexes into `Machines.roles`.
LEADER, FOLLOWER = 0, 1
SUBNETS = itertools.count(1)
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000


def ip(*commands, namespace=None):
    options = ["-netns", namespace] if namespace else []
    subprocess.run(["ip", *options, "-batch", "-"], input="\n".join(commands), text=True, check=True)


class Member(Server):
    def attach(self, subnet):
        """Creates the member's namespace. Returns the descriptor of its TUN device."""
        self.host = self.namespace = f"10.{subnet}.0.{self.sid}"
        device, cable = os.open("/dev/net/tun", os.O_RDWR), f"veth{subnet}-{self.sid}"
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"relay", IFF_TUN | IFF_NO_PI))
        ip(f"netns add {self.namespace}", f"link set relay netns {self.namespace}",
           f"link add {cable} type veth peer name eth0 netns {self.namespace}", f"link set {cable} master hub{subnet} up")
        ip(f"address add {self.host}/24 dev eth0", *(f"link set {name} up" for name in ("lo", "eth0", "relay")),
           namespace=self.namespace)
        # The two directions of a link can use different devices.
        subprocess.run([*self.enter(), "sh", "-c", "echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter >/dev/null"], check=True)
        return device

    def enter(self):
        return ["nsenter", f"--net=/run/netns/{self.namespace}"]

    def command(self):
        return [*self.enter(), "env", f"LD_PRELOAD={WORK}/slow_sync.so", f"SLOW_SYNC_FILE={self.directory}/sync-delay",
                *super().command()]

    def delay_syncs(self, milliseconds):
        staged = Path(self.directory, "sync-delay.new")
        staged.write_text(str(round(milliseconds * 1000)))
        staged.replace(staged.with_suffix(""))

    def epoch(self):
        return int(Path(self.directory, "data/version-2/currentEpoch").read_text().split()[0])

    def address(self):
        return f"{self.host}:{self.port}"

    def session(self, *resumed, socket_timeout=TIMEOUT):
        return wire.Session(self.port, 30_000, *resumed, host=self.host, socket_timeout=socket_timeout)


class Machines(Ensemble):
    """A context manager. `kinds` are those of `Ensemble`, and `lines` are added to each zoo.cfg."""

    member_class = Member

    def __init__(self, kinds, *lines):
        subnet = next(SUBNETS)
        self.name = f"ensemble-{subnet}"
        self.directory = f"{WORK}/{self.name}"
        self.servers = [self.member_class(self, sid, kind.split()[0], kind.endswith(" observer"))
                        for sid, kind in enumerate(kinds, 1)]
        self.shaped = set()
        ip(f"link add hub{subnet} type bridge", f"address add 10.{subnet}.0.254/24 dev hub{subnet}", f"link set hub{subnet} up")
        devices = [member.attach(subnet) for member in self.servers]
        self.relay = subprocess.Popen([sys.executable, Path(__file__).with_name("relay.py"), *map(str, devices)], text=True,
                                      pass_fds=devices, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        for device in devices:
            os.close(device)
        peers = [f"server.{member.sid}={member.host}:{QUORUM_PORT}:{ELECTION_PORT}" + ":observer" * member.observer
                 for member in self.servers]
        for member in self.servers:
            directory = f"{self.directory}/{member.sid}"
            own = [f"dataDir={directory}/data", f"clientPort={CLIENT_PORT}", *["peerType=observer"] * member.observer]
            member.configure(directory, CLIENT_PORT, [*SETTINGS, *own, *peers, *lines])
            member.delay_syncs(0)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()
        self.relay.communicate()

    def launch(self, members):
        for member in members:
            member.start()
        self.roles()

    def roles(self):
        """The leader and then the followers, once every running member serves."""

        def serving():
            modes = {member: member.mode() for member in self.servers if member.process and not member.paused}
            leaders, followers = ([member for member in modes if modes[member] == mode] for mode in ("leader", "follower"))
            return len(leaders) == 1 and all(modes.values()) and leaders + followers

        return until(TIMEOUT, "all running members serve", serving)

    def epoch(self):
        return self.roles()[0].epoch()

    def others(self, member):
        return [other for other in self.servers if other is not member]

    def delay_syncs(self, milliseconds):
        for member in self.servers:
            member.delay_syncs(milliseconds)

    def shape(self, source, destination, **link):
        """Sets one direction of a link. The keywords are the fields of `relay.Link`."""
        print(json.dumps([source.sid, destination.sid, link]), file=self.relay.stdin, flush=True)
        assert self.relay.stdout.readline(), "the relay has exited"
        ip(f"route replace {destination.host} dev relay src {source.host}", namespace=source.namespace)
        self.shaped.add(source)

    def shape_links_of(self, member, **link):
        for other in self.others(member):
            self.shape(member, other, **link)
            self.shape(other, member, **link)

    def set_round_trip(self, milliseconds):
        for source, destination in itertools.permutations(self.servers, 2):
            self.shape(source, destination, delay_ms=milliseconds / 2)

    def repair(self):
        """Makes every disk and link fast again."""
        self.delay_syncs(0)
        while self.shaped:
            ip("route flush dev relay", namespace=self.shaped.pop().namespace)

    def stop_leader(self, signal, writers):
        """Returns the longest write gap around the leader's exit, in seconds. The old leader stays down."""
        leader = self.roles()[0]
        for writer in writers:
            writer.await_progress()
        begin = time.monotonic()
        leader.process.send_signal(signal)
        until(TIMEOUT, f"{leader} exits", lambda: not leader.alive())
        leader.kill()
        self.roles()
        # Leave time for a second election to begin.
        time.sleep(0.5)
        return max(writer.gap_since(begin) for writer in writers)
