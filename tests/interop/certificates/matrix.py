"""zk-server never admits a certificate that Apache refuses, and refuses only those listed in docs/reference/security.md.

Each server is the only voter of an ensemble whose observer is played by this program. That gives three ways to present a
certificate without a restart: as a client, as a member that connects, and as a member that the server dials."""

import contextlib
import socket
import ssl
import struct
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from cases import COMMON_NAME, DIALED_HOST, WILDCARD, Matrix, Store, run_java
from pki import Certificate
from ports import free_ports
from servers import COMMANDS, WORK, Failed, Server, run, say, until
from wire import text

DEADLINE = 120
SERVER_ID, OBSERVER_ID = 2, 1
HEADING = "Certificates that Apache accepts and this server refuses"
WHO_AM_I, CLOSE = 107, -11
# The identities of a client, `True` for a member, or `None` after a refusal.
Outcome = bytes | bool | None


def context(certificate: Certificate, protocol: int = ssl.PROTOCOL_TLS_CLIENT) -> ssl.SSLContext:
    """Presents the certificate however weak it is, and accepts any peer."""
    tls = ssl.SSLContext(protocol)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    tls.set_ciphers("DEFAULT:@SECLEVEL=0")
    tls.load_cert_chain(certificate.store())
    return tls


def framed(body: bytes) -> bytes:
    return struct.pack(">i", len(body)) + body


def receive(connection: socket.socket, count: int) -> bytes:
    data = b""
    while len(data) < count:
        chunk = connection.recv(count - len(data))
        if not chunk:
            raise ConnectionResetError
        data += chunk
    return data


def receive_frame(connection: socket.socket) -> bytes:
    return receive(connection, *struct.unpack(">i", receive(connection, 4)))


def unless_refused(exchange: Callable[[], Outcome]) -> Outcome:
    """A timeout, or a port that is not open, is no refusal and fails the check."""
    try:
        return exchange()
    except (ssl.SSLError, ConnectionResetError, BrokenPipeError):
        return None


class Voter(Server):
    def __init__(self, kind: str, name: str, member: Certificate, settings: list[str]) -> None:
        super().__init__(None, SERVER_ID, kind)
        self.member, self.next_id, self.name = member, 1000, f"{kind}-{name}"
        directory, port = Path(WORK, self.name), free_ports(6)
        self.secure_port, quorum_port, self.election_port, unused, self.observer_port = range(port + 1, port + 6)
        self.config = directory / "zoo.cfg"
        self.configure(directory, port, [
            f"dataDir={directory}/data", "tickTime=2000", "initLimit=30", "syncLimit=30", "standaloneEnabled=false",
            f"clientPort={port}", f"secureClientPort={self.secure_port}", "clientPortAddress=127.0.0.1",
            "secureClientPortAddress=127.0.0.1", "admin.enableServer=false", "maxClientCnxns=0", "forceSync=no",
            "sslQuorum=true", f"server.{OBSERVER_ID}=localhost:{unused}:{self.observer_port}:observer",
            f"server.{SERVER_ID}=localhost:{quorum_port}:{self.election_port}",
            *["serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory"] * (kind != "ours"), *settings])

    @contextlib.contextmanager
    def running(self) -> Iterator[Voter]:
        self.start()
        try:
            until(DEADLINE, f"{self.name} serves", lambda: not self.alive() or self.mode() == "leader")
            if not self.alive():
                raise Failed(f"{self.name} did not start: {self.log()[-2000:]}")
            yield self
        finally:
            self.kill()

    def connect(self, port: int, tls: ssl.SSLContext) -> ssl.SSLSocket:
        connection = socket.create_connection(("127.0.0.1", port), DEADLINE)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return tls.wrap_socket(connection)

    def hello(self, sid: int) -> bytes:
        return struct.pack(">qq", -65536, sid) + text(f"localhost:{self.observer_port}")

    def as_client(self, certificate: Certificate, version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3) -> Outcome:
        tls = context(certificate)
        tls.minimum_version = tls.maximum_version = version

        def exchange() -> Outcome:
            with self.connect(self.secure_port, tls) as connection:
                connection.sendall(framed(struct.pack(">iqiqi", 0, 0, 40_000, 0, 16) + bytes(17)))
                receive_frame(connection)
                connection.sendall(framed(struct.pack(">ii", 1, WHO_AM_I)) + framed(struct.pack(">ii", 2, CLOSE)))
                identities = receive_frame(connection)[20:]
                # The servers order the identities differently.
                return identities.replace(text("ip") + text("127.0.0.1"), b"")

        return unless_refused(exchange)

    def as_tls12_client(self, certificate: Certificate) -> Outcome:
        return self.as_client(certificate, ssl.TLSVersion.TLSv1_2)

    def as_connecting_member(self, certificate: Certificate) -> Outcome:
        """A server answers the vote of a non-voter with its own."""
        tls = context(certificate)
        self.next_id += 1

        def exchange() -> Outcome:
            with self.connect(self.election_port, tls) as connection:
                vote = struct.pack(">iqqqqi", 0, self.next_id, 0, 1, 0, 1)
                connection.sendall(self.hello(self.next_id) + framed(vote))
                return bool(receive_frame(connection))

        return unless_refused(exchange)

    def as_dialed_member(self, certificate: Certificate) -> Outcome:
        """A server that a member with a lower ID connects to closes that connection and dials the member."""
        tls = context(certificate, ssl.PROTOCOL_TLS_SERVER)

        def exchange() -> Outcome:
            with tls.wrap_socket(self.await_dial(), server_side=True) as connection:
                return receive(connection, 16)[8:] == struct.pack(">q", SERVER_ID)

        # A server abandons a dial without an alert if the member has connected again meanwhile.
        def exchange_until_decided() -> Outcome:
            for _ in range(3):
                with contextlib.suppress(ssl.SSLEOFError, ConnectionResetError, BrokenPipeError):
                    return exchange()
            return None

        return unless_refused(exchange_until_decided)

    def await_dial(self) -> socket.socket:
        with socket.create_server(("127.0.0.1", self.observer_port)) as listener:
            listener.settimeout(0.1)

            def dialed() -> socket.socket | None:
                with self.connect(self.election_port, context(self.member)) as connection:
                    connection.sendall(self.hello(OBSERVER_ID))
                    with contextlib.suppress(ssl.SSLError, ConnectionResetError):
                        connection.recv(1)
                with contextlib.suppress(TimeoutError):
                    return listener.accept()[0]
                return None

            accepted = until(DEADLINE, f"{self.name} dials its observer", dialed)
        accepted.settimeout(DEADLINE)
        return accepted


def store_settings(kind: str, file: Path, password: str = "") -> list[str]:
    keys = [f"{prefix}.{kind}Store" for prefix in ("ssl", "ssl.quorum")]
    return [f"{key}.location={file}" for key in keys] + [f"{key}.password={password}" for key in keys if password]


def applies(reason: str, role: Callable[..., Outcome]) -> bool:
    if reason == DIALED_HOST:
        return role is Voter.as_dialed_member
    return reason not in (COMMON_NAME, WILDCARD) or role in (Voter.as_dialed_member, Voter.as_connecting_member)


def compare_certificates(matrix: Matrix, version: str, trust_store: Path) -> list[str]:
    settings = store_settings("key", matrix.plain.store()) + store_settings("trust", trust_store)
    members = (Voter.as_connecting_member, Voter.as_dialed_member)
    problems, differing, counts = [], set(), {"accepted": 0, "refused": 0, "refused on purpose": 0}
    for mode, roles in (("true", (Voter.as_client, Voter.as_tls12_client, *members)), ("false", members)):
        lines = [*settings, f"fips-mode={mode}", "ssl.enabledProtocols=TLSv1.2,TLSv1.3"]
        with (Voter(version, mode, matrix.plain, lines).running() as apache,
              Voter("ours", mode, matrix.plain, lines).running() as ours):
            for case in matrix.cases:
                for role in roles:
                    expected, actual = role(apache, case.certificate), role(ours, case.certificate)
                    where = f"{case.name}, {role.__name__}, fips-mode={mode}"
                    if case.name == "plain" and not (expected and actual):
                        raise Failed(f"{where}: Apache {expected}, zk-server {actual}")
                    if expected == actual:
                        counts["refused" if actual is None else "accepted"] += 1
                    elif actual is None and any(applies(reason, role) for reason in case.refused):
                        counts["refused on purpose"] += 1
                        differing.add(case)
                    else:
                        problems.append(f"{where}: Apache {expected}, zk-server {actual}")
        problems += [f"not in words: {line}" for line in ours.log().splitlines() if "Other(" in line]
    problems += [f"{case.name}: listed, but no difference" for case in matrix.cases if case.refused and case not in differing]
    say(f"{len(matrix.cases)} certificates:", ", ".join(f"{count} handshakes {what}" for what, count in counts.items()))
    return problems


def compare_wildcards(matrix: Matrix, classpath: str, trust_store: Path) -> list[str]:
    """Java's clients match hosts with the JDK's rules. `--check-config` matches a server's host as its peers would."""
    patterns = ("zk1.corp.test", "zk1.corp.test.", "*", "*.", "zk*", "*.corp.test", "*.corp.test.", "ZK*.Corp.Test", "*1.corp.test",
                "x*.corp.test", "*.test", "*.*.test", "zk1.*.test", "zk1.corp.*", "zk1.corp.t*")
    hosts = ("zk1", "zk1.corp.test", "xn--bcher-kva.corp.test", "corp.test")
    certificates = {pattern: matrix.issue(matrix.ca, f"subjectAltName=DNS:{pattern}") for pattern in patterns}
    in_java = run_java(classpath, [["host", own.file, host] for own in certificates.values() for host in hosts]).splitlines()
    problems = []
    for index, (pattern, own) in enumerate(certificates.items()):
        settings = store_settings("key", own.store()) + store_settings("trust", trust_store)
        config = Voter("ours", f"wildcard-{index}", own, settings).config
        original = config.read_text()
        for host in hosts:
            config.write_text(original.replace(f"server.{SERVER_ID}=localhost", f"server.{SERVER_ID}={host}"))
            check = subprocess.run([*COMMANDS["ours"], "--check-config", config], capture_output=True, text=True, check=False)
            expected, actual = f"matches {own.file} {host}" in in_java, f"not valid for {host}" not in check.stderr
            # Java 17 still matches a wildcard in a later label; Java 25 does not.
            if actual != (expected and "*" not in pattern.partition(".")[2]):
                problems.append(f"{pattern} for {host}: Java {expected}, zk-server {actual}")
    say(f"{len(patterns) * len(hosts)} pairs of a pattern and a host, of which Java matches {len(in_java)}")
    return problems


def is_usable(matrix: Matrix, store: Store, trust_store: Path) -> bool:
    """Whether zk-server completes handshakes on both kinds of port with this store."""
    files = {"key": (matrix.plain.store(), ""), "trust": (trust_store, ""), store.kind: (store.file, store.password)}
    settings = [line for kind, file in files.items() for line in store_settings(kind, *file)]
    server = Voter("ours", store.file.name, matrix.plain, settings)
    check = subprocess.run([*COMMANDS["ours"], "--check-config", server.config], capture_output=True, text=True, check=False)
    if "would not start" in check.stdout:
        return False
    with server.running():
        return all(role(server, matrix.plain) for role in (Voter.as_client, Voter.as_tls12_client, Voter.as_connecting_member))


def compare_stores(matrix: Matrix, trust_store: Path) -> list[str]:
    """A store format admits no peer, so zk-server may read more formats than Apache."""
    problems = []
    for store in matrix.stores:
        in_apache, in_ours = store in matrix.usable_in_apache, is_usable(matrix, store, trust_store)
        if bool(store.refused) != (in_apache and not in_ours):
            problems.append(f"{store.file.name}: usable in Apache: {in_apache}, in zk-server: {in_ours}")
    say(f"{len(matrix.stores)} stores, of which Apache reads {len(matrix.usable_in_apache)}")
    return problems


def undocumented(matrix: Matrix) -> list[str]:
    section = (Path(__file__).parents[3] / "docs/reference/security.md").read_text().partition(HEADING)[2].partition("\n#")[0]
    reasons = {reason for item in [*matrix.cases, *matrix.stores] for reason in item.refused}
    return [f"not in docs/reference/security.md: {reason}" for reason in sorted(reasons) if f"| {reason}" not in section]


def main() -> None:
    version, classpath = sys.argv[1:]
    matrix = Matrix(Path(WORK, "pki"), classpath)
    trust_store = Path(WORK, "trusted.pem")
    trust_store.write_text("".join(certificate.file.read_text() for certificate in matrix.trusted))
    problems = undocumented(matrix) + compare_certificates(matrix, version, trust_store) + compare_stores(matrix, trust_store)
    problems += compare_wildcards(matrix, classpath, trust_store)
    if problems:
        raise Failed("\n".join([*problems, f"{len(problems)} unexpected differences"]))
    say(f"{len(matrix.cases)} certificates and {len(matrix.stores)} stores: no unlisted difference from Apache {version}")


run(main)
