"""The name server and the load balancer of a run, in its private network and mount namespaces."""

import socket
import subprocess
import threading
from pathlib import Path

from servers import WORK

NAME_SERVER, SILENT_NAME_SERVER, BALANCER = "127.0.0.53", "127.0.0.54", "127.0.0.100"
PORT = 2181
MEMBER_IDS = (1, 2, 3)


def address(sid: int) -> str:
    return f"127.0.0.1{sid}"


def names(domain: str = "fleet") -> str:
    """A connect string. Every domain resolves."""
    return ",".join(f"zk{sid}.{domain}.test:{PORT}" for sid in MEMBER_IDS)


def iptables(rule: str) -> None:
    subprocess.run(["iptables", *rule.split()], check=True)


def set_reachable(sid: int, reachable: bool) -> None:
    iptables(f"{'-D' if reachable else '-A'} INPUT -d {address(sid)} -j DROP")


def use_name_servers(*servers: str) -> None:
    Path(WORK, "resolv.conf").write_text("".join(f"nameserver {server}\n" for server in servers))


def answer_queries(server: socket.socket) -> None:
    """Resolves zkN.* to the IPv4 address of member N."""
    while True:
        query, sender = server.recvfrom(512)
        question = query[12:query.index(0, 12) + 5]
        answers = []
        if question.startswith(b"\x03zk") and question.endswith(b"\0\1\0\1"):
            answers.append(bytes.fromhex("c00c 0001 0001 00000005 0004") + socket.inet_aton(address(int(question[3:4]))))
        header = query[:2] + bytes.fromhex(f"8180 0001 {len(answers):04x} 0000 0000")
        server.sendto(header + question + b"".join(answers), sender)


def set_up() -> None:
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((NAME_SERVER, 53))
    threading.Thread(target=answer_queries, args=[server], daemon=True).start()
    iptables(f"-A INPUT -d {SILENT_NAME_SERVER} -j DROP")
    use_name_servers(NAME_SERVER)
    subprocess.run(["mount", "--bind", f"{WORK}/resolv.conf", "/etc/resolv.conf"], check=True)
    # Like a Kubernetes Service that has not noticed a failure, it picks any member for each connection.
    for sid in reversed(MEMBER_IDS):
        iptables(f"-t nat -A OUTPUT -p tcp -d {BALANCER} -m statistic --mode random --probability {1 / sid} "
                 f"-j DNAT --to-destination {address(sid)}")
