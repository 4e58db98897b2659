"""Spring applications and instances that the recipes register provide one HTTP service, and each side calls both.

The recipes only choose an instance, so this program serves and sends the HTTP requests of the Rust side.
"""

import signal
import sys
import threading
from contextlib import ExitStack
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from peers import Peer, Store, equal, until
from ports import free_ports
from servers import Ensemble, run, say

VERSION, RUST, *JAVA = sys.argv[1:]
TIMEOUT = 120


class PortHandler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(str(self.server.server_port).encode())

    def log_message(self, *_):
        pass


def provider(peer, *status):
    port = free_ports(1)
    if peer.name == "Rust":
        threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", port), PortHandler).serve_forever, daemon=True).start()
    handle = peer.new("spring-provider", "orders", port, *status)
    handle.port = port
    return handle


def rust_call(consumer):
    picked = consumer("pick")
    if not picked:
        return "failed"
    connection = HTTPConnection(picked["host"], picked["port"], timeout=20)
    try:
        connection.request("GET", "/port")
        return connection.getresponse().read().decode()
    except OSError:
        return "failed"
    finally:
        connection.close()


def scenarios(ensemble, start_peer):
    java, rust = start_peer("Java", 60_000), start_peer("Rust", 60_000)
    java_consumer, rust_consumer = java.new("spring-provider", "web", free_ports(1)), rust.new("spring-consumer", "orders")
    store = Store(ensemble.hosts())

    def expect(what, providers, registered=None):
        count = len(providers if registered is None else registered)
        until(what, lambda: len(store.client.retry(store.children, "/services/orders")) == count, TIMEOUT)
        ports = {str(handle.port) for handle in providers}
        for side, call in [("Spring", lambda: java_consumer("call", "orders")), ("Rust", lambda: rust_call(rust_consumer))]:
            until(f"{what}, for the {side} consumer", lambda call=call: {call() for _ in range(12)} == ports, TIMEOUT)
        say("ok", what)

    spring, described, bare = everyone = [provider(java), provider(rust, "UP"), provider(rust)]
    expect("calls reach Spring's instance, one with Spring's payload and one without a payload", everyone)
    wanted = {(f"http://127.0.0.1:{spring.port}", "java"), (f"http://127.0.0.1:{described.port}", "rust")}
    for side, instances in [("Spring", java_consumer("instances", "orders")), ("Rust", [rust_consumer("pick") for _ in range(3)])]:
        equal({(it["uri"], it["zone"]) for it in instances if it["uri"]}, wanted, f"URIs and metadata as {side} reads them")

    for drained, other in [(spring, described), (described, spring)]:
        drained("status", "OUT_OF_SERVICE")
        expect(f"a {drained.peer.name} instance is out of service", [other, bare], everyone)
        drained("status", "UP")
    spring("stop")
    bare("stop")
    expect("stopped instances disappear", [described])

    peers = [start_peer("Java", 8_000), start_peer("Rust", 8_000)]
    everyone = [described, *(provider(peer, "UP") for peer in peers)]
    expect("instances in other processes", everyone)
    for peer in peers:
        peer.process.send_signal(signal.SIGSTOP)
    expect("the sessions of paused instances expire", [described])
    for peer in peers:
        peer.process.send_signal(signal.SIGCONT)
    expect("instances register again after session expiry", everyone)

    ensemble.leader().kill()
    ensemble.settle()
    late = provider(rust, "UP")
    expect("consumers follow the registry after a leader kill", [*everyone, late])
    for peer in peers:
        peer.kill()
    expect("killed instances disappear", [described, late])


def main():
    ensemble = Ensemble("spring", ["ours"] * 3)
    with ExitStack() as stack:

        def start_peer(name, session_ms):
            peer = Peer(name, JAVA if name == "Java" else [RUST, "curator"], ensemble.hosts(), session_ms)
            stack.callback(peer.kill)
            return peer

        stack.callback(ensemble.kill)
        ensemble.start()
        scenarios(ensemble, start_peer)
    print(f"Spring Cloud Zookeeper {VERSION}: calls in both directions through drains, expiry and kills")


run(main)
