"""Java's consumer calls a Java and a Rust provider of the same interface, and must see no difference."""

import os
import time
from collections import Counter

from peers import Store, check, equal, until
from ports import free_ports
from protocols import (
    DECLARATIONS,
    PROTOCOLS,
    RUST,
    SEED,
    TIMEOUT,
    VERSION,
    as_word,
    compare,
    run_scenarios,
)
from servers import run, say

HESSIAN = "prefer.serialization=hessian2"


def rust_provider(s, protocols, query="", service="shop.Store", host="127.0.0.1"):
    peer, ports = s.peer("Rust", [RUST, "curator"]), {name: port for port, name in enumerate(protocols, free_ports(len(protocols)))}
    addresses = (f"{name}://{host}:{port}" for name, port in ports.items())
    provider = peer.new("java-server", DECLARATIONS, f"{service}?warmup=0&timeout=30000&{query}", *addresses)
    provider.ports = ports
    return provider


def consumer(java, query):
    return java.new("store", f"consumer://127.0.0.1/shop.Store?{query}")


def generated_values(s):
    s.repair_hessian()
    count, differences = int(os.environ.get("ZK_VALUES", "1500")), {}
    provider, rust = s.java(PROTOCOLS, "retries=0", "shop.Generated"), rust_provider(s, PROTOCOLS, "group=rust", "shop.Generated")
    for protocol in PROTOCOLS:
        java = provider.new("consumer", f"{provider.urls[protocol]}&{HESSIAN}")
        java("rival", f"{protocol}://127.0.0.1:{rust.ports[protocol]}/shop.Generated?group=rust&retries=0&timeout=30000&{HESSIAN}")
        verdicts = Counter()
        # A value that Java's own provider cannot return does not count.
        for case in range(SEED, SEED + 2 * count):
            if verdicts["equal"] + verdicts["different"] == count:
                break
            _, java_type, arguments = java("generate", case)
            rust("prepare", as_word(arguments[1]))
            java("repeat")
            verdict = java("judge", as_word(rust("received")))
            if ":" in verdict:
                differences[java_type], verdict = f"{protocol}, case {case}, {java_type}: {verdict:.700}", "different"
            verdicts[verdict] += 1
        print(f"seed {SEED} over {protocol}: {dict(verdicts)}", flush=True)
        if verdicts["equal"] + verdicts["different"] < count:
            differences[protocol] = f"too few values were compared over {protocol}"
    check(not differences, "\n".join(differences[name] for name in sorted(differences, key=len)[:25]))


def features(s):
    for protocol in PROTOCOLS:
        s.java([protocol], f"group=java-{protocol}&version=1.0&token=true&{HESSIAN}", "shop.Store")
        rust_provider(s, [protocol], f"group=rust-{protocol}&version=1.0&token=true")
    java, differences = s.java(), []
    for protocol in PROTOCOLS:
        expected, found = (consumer(java, f"group={side}-{protocol}&version=1.0")("features") for side in ("java", "rust"))
        for name in expected:
            if found[name] != expected[name]:
                differences.append(f"{name} over {protocol}: {found[name]:.900} instead of {expected[name]:.900}")
            elif found[name].startswith("RpcException"):
                differences.append(f"{name} over {protocol} fails with both providers: {found[name]:.900}")
    check(not differences, "\n".join(differences))


def failures(s):
    """What only the Rust provider can do wrong. No method may run twice."""
    rust, java = rust_provider(s, PROTOCOLS, "token=secret"), s.java()
    for protocol in PROTOCOLS:
        store = consumer(java, f"protocol={protocol}")
        causes = {"panic": "a bug", "result": "result is invalid", "large": "payload"}
        causes |= {name: f"{name}: no" for name in ("shop.Unknown", "shop.Store$Order", "java.lang.UnsupportedOperationException")}
        for kind, cause in causes.items():
            outcome = store("fail", kind)
            check(outcome.startswith("java.lang.RuntimeException") and cause in outcome and outcome.endswith("runs 1"), f"{kind} over {protocol}: {outcome:.500}")
        # Dubbo 2.7 sends its timeout only with `enable-timeout-countdown`.
        equal(store("seconds-left"), "java.lang.RuntimeException: no deadline" if VERSION.startswith("2.") else "Long 30", "the time left")
        url, other = f"{protocol}://127.0.0.1:{rust.ports[protocol]}/shop.Store", "java" if VERSION.startswith("2.") else "fastjson2"
        for query, cause in [
            (f"token=wrong&{HESSIAN}", "Invalid token"),
            (f"token=secret&version=9&{HESSIAN}", "Service not found"),
            (f"token=secret&serialization={other}&prefer.serialization={other}", "not in Hessian 2"),
        ]:
            outcome = store("direct", f"{url}?timeout=30000&{query}")
            check(cause in outcome, f"{query} over {protocol}: {outcome:.900}")


def paths(s):
    for protocol in PROTOCOLS:
        java, rust = s.java([protocol], f"group=java-{protocol}&contextpath=api"), rust_provider(s, [protocol], f"group={protocol}&contextpath=api")

        def from_java(provider, group, java=java, protocol=protocol):
            url = f"{protocol}://127.0.0.1:{provider.ports[protocol]}/api/shop.Store?timeout=30000&{HESSIAN}"
            return consumer(java, f"group={group}")("direct", url)

        equal(from_java(rust, protocol), f"Integer {rust.ports[protocol]}", f"a Rust provider with a context path over {protocol}")
        if protocol == "tri" and VERSION.startswith("3.2"):
            outcome = from_java(s.java([protocol], "group=control&contextpath=api", "shop.Store"), "control")
            check("Bad path format" in outcome, f"Java's own consumer cannot call a provider with one either: {outcome:.500}")
        else:
            equal(s.client(f"group=java-{protocol}")("ports", "a"), [java.ports[protocol]], f"a Java provider with one over {protocol}")


def separate_metadata_centre(s):
    """A Rust provider stores its metadata only in the registry. Then an override changes its token."""
    if VERSION.startswith("2."):
        return
    centre = f"zookeeper://{s.ensemble.hosts().split(',')[0]}"
    s.jvm = [*s.jvm, f"-Ddubbo.metadata-report.address={centre}", "-Ddubbo.metadata-report.group=elsewhere",
             "-Ddubbo.registry.use-as-metadata-center=false", "-Ddubbo.application.service-discovery.migration=FORCE_APPLICATION"]
    store = Store(s.ensemble.hosts())
    s.callback(store.client.stop)
    for protocol in PROTOCOLS:
        java, rust = s.java([protocol], f"group={protocol}", "shop.Store"), rust_provider(s, [protocol], f"group={protocol}&token=old")
        client = consumer(s.java(), f"group={protocol}&retries=0")
        client("load", 1)

        def calls(provider, client=client, protocol=protocol):
            return client("counts").get(str(provider.ports[protocol]), 0)

        until(f"both providers get calls over {protocol}", lambda java=java, rust=rust: min(calls(java), calls(rust)) > 20, TIMEOUT)
        rule = f"configVersion: v3.0\nscope: service\nkey: shop.Store::{protocol}\nconfigs:\n- side: provider\n  addresses: ['0.0.0.0:{rust.ports[protocol]}']\n  parameters: {{token: new}}\n"
        store.client.create(f"/dubbo/config/dubbo/shop.Store::{protocol}.configurators", rule.encode(), makepath=True)
        # The earlier token counts for 30 s.
        time.sleep(35)
        before = calls(rust)
        until(f"the Rust provider gets calls with its new token over {protocol}", lambda rust=rust, before=before: calls(rust) > before + 20)
        equal([text for text in client("counts") if "token" in text], [], "refused calls")
        for peer in client.peer, java, rust.peer:
            peer.kill()


def migration(s):
    """Two Java providers are replaced by Rust and back, one at a time. One consumer repeats no call."""
    for protocol in PROTOCOLS:
        migrate(s, protocol)


def migrate(s, protocol):
    query = f"group={protocol}&token=true"
    providers = [s.java([protocol], query, "shop.Store") for _ in range(2)]
    # Dubbo 3.2 can miss a Triple provider of any language, because it closes the connection on which it has fetched the metadata.
    has_race = protocol == "tri" and VERSION.startswith("3.2.")
    java = s.peer("Java", [*s.jvm, *["-Ddubbo.application.service-discovery.migration=FORCE_INTERFACE"] * has_race, "ProtocolPeer"])
    java.new("application")
    stock, strict = (consumer(java, f"group={protocol}&retries={retries}") for retries in (2, 0))

    def failed(client):
        return {text: count for text, count in client("counts").items() if text.startswith("failed")}

    def reached(provider):
        port = str(provider.ports[protocol])
        until(f"both consumers call {provider.ports}", lambda: all(it("counts").get(port, 0) > 100 for it in (stock, strict)), TIMEOUT)
        return provider

    def drain(port):
        """As the guide says: Java's consumer fails the calls that race with the shutdown of a Java provider on Triple."""
        rule = f"configVersion: v3.0\nscope: service\nkey: shop.Store::{protocol}\nconditions:\n- 'address != no:0 => address != 127.0.0.1:{port}'\n"
        path = f"/dubbo/config/dubbo/shop.Store::{protocol}.condition-router"
        store.client.ensure_path(path)
        store.client.set(path, rule.encode())

        def is_idle():
            before = [it("counts").get(str(port)) for it in (stock, strict)]
            time.sleep(1)
            return before == [it("counts").get(str(port)) for it in (stock, strict)]

        until("the Java provider gets no calls", is_idle)

    store = Store(s.ensemble.hosts())
    s.callback(store.client.stop)
    stock("load", 4)
    strict("load", 4)
    for _ in range(2):
        providers.append(reached(rust_provider(s, [protocol], query)))
        old = providers.pop(0)
        if protocol == "tri":
            drain(old.ports[protocol])
        old.process.terminate()
        old.process.wait(TIMEOUT)
    for start in [rust_provider] * 4 + [lambda s, *arguments: s.java(*arguments, "shop.Store")] * 2:
        providers.append(reached(start(s, [protocol], query)))
        old = providers.pop(0)
        began = time.monotonic()
        old("stop")
        say(f"a Rust provider on {protocol} has stopped in {time.monotonic() - began:.1f} s")
        old.peer.kill()
    print(f"{protocol}: {sum(count for it in (stock, strict) for count in it('counts').values()) * 2} calls")
    equal(failed(stock), {}, f"failed calls over {protocol}")
    equal(failed(strict), {}, f"failed calls without retries over {protocol}")
    for process in [java, *providers]:
        process.kill()


def benchmark(s):
    s.prepare_benchmark()
    for protocol in PROTOCOLS:
        rust = rust_provider(s, [protocol], f"group=rust-{protocol}", host="192.0.2.1").peer
        providers = {"Java": s.java([protocol], f"group=java-{protocol}&{HESSIAN}", "shop.Store"), "Rust": rust}
        java = s.java()
        clients = {name: consumer(java, f"group={name.lower()}-{protocol}") for name in providers}
        compare(f"provider on {protocol}", {name: (clients[name], provider) for name, provider in providers.items()})
        for provider in providers.values():
            provider.kill()
        java.kill()


run(lambda: run_scenarios([generated_values, features, failures, paths, separate_metadata_centre, migration], benchmark))
