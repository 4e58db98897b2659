"""The console drains and restores providers while a consumer in each language calls them. `check-drain` starts this."""

import json
import os
import subprocess
import time
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import Request, urlopen

from calls import CART, TIMEOUT, at_level, condition_rule, run_scenarios
from peers import Peer, check, equal, until
from ports import free_ports
from servers import run


class Console:
    def __init__(self, s):
        command = [os.environ["ZK"], "ui", "--write", "--json", "--connect", s.ensemble.hosts()]
        process = subprocess.Popen(command, stdout=subprocess.PIPE)
        s.callback(process.kill)
        self.url, _, self.token = json.loads(process.stdout.readline())["url"].partition("#token=")
        until("the console is connected", lambda: self.call("GET", "session")["server"], TIMEOUT)

    def call(self, method, route, **query):
        url = f"{self.url}api/{route}?{urlencode(query)}"
        try:
            return json.load(urlopen(Request(url, method=method, headers={"X-Console-Token": self.token})))
        except HTTPError as error:
            return json.load(error)

    def change(self, verb, provider, group="dubbo"):
        reply = self.call("POST", f"providers/{verb}", path=f"/{group}/{CART}", address=provider.address)
        equal((reply.get("error"), reply.get("notes")), (None, []), f"the findings of {verb}")
        return reply


def drain_and_restore(s, service, key):
    providers = [s.provider(s.java, service), s.provider(s.rust, service), s.provider(s.rust, service)]
    peer = Peer("Go", ["env", "DUBBO_IP_TO_REGISTRY=127.0.0.1", os.environ["GO_PEER"]], s.ensemble.hosts())
    s.callback(peer.kill)
    go, console = peer.new("consumer", "web?group="), Console(s)

    def expect(what, called):
        for url in (service, at_level("application", service), at_level("interface", service)):
            s.expect(f"{what}, for {url}", called, url, key, ["Rust", "Java"])
        expected, deadline = {f"{provider.port} {key}" for provider in called}, time.monotonic() + TIMEOUT
        while (found := set(go("calls", f"consumer://127.0.0.1/{service}", 200, "get"))) != expected:
            check(time.monotonic() < deadline, f"{what}: the Go consumer called {found} instead of {expected}")
            time.sleep(0.2)

    expect("before", providers)
    # The second round finds the consumers with rules that were created and deleted.
    for _ in range(2):
        console.change("drain", providers[0])
        expect("one is drained", providers[1:])
        console.change("drain", providers[1])
        expect("two are drained", providers[2:])
        reply = console.call("POST", "providers/drain", path=f"/dubbo/{CART}", address=providers[2].address)
        check("is the last provider" in reply.get("error", ""), f"draining the last provider: {reply}")
        console.change("restore", providers[0])
        expect("one is restored", [providers[0], providers[2]])
        console.change("restore", providers[1])
        expect("both are restored", providers)


def without_rules(s):
    drain_and_restore(s, CART, CART)
    equal(s.store.children("/dubbo/config/dubbo"), [], "the rules that are left")


def beside_other_rules(s):
    key = f"eu/{CART}:1.0"
    rules = {
        f"{CART}:1.0:eu.configurators": f"# the team's\nconfigVersion: v2.7\nscope: service\nkey: {key}\nenabled: true\n"
        "configs:\n  - side: consumer\n    parameters:\n      timeout: 30000\n",
        f"{CART}:1.0:eu.condition-router": condition_rule("service", key, "method = buy => port = 1", "true"),
    }
    for name, text in rules.items():
        s.rule(name, text)
    drain_and_restore(s, f"{CART}?group=eu&version=1.0", key)
    for name, text in rules.items():
        equal(s.store.client.get(f"/dubbo/config/dubbo/{name}")[0].decode(), text, name)


def beside_a_rule_with_destinations(s):
    rule = condition_rule("service", CART, "", "true").replace("v3.0", "v3.1")
    s.rule(f"{CART}::.condition-router", rule.replace("''", "{from: {match: method = buy}, to: [{match: port = 1}]}"))
    drain_and_restore(s, CART, CART)


def in_a_group(s, java_options):
    s.group = "prod"
    providers = [s.provider(s.rust), s.provider(s.rust)]
    s.java_consumer = s.consumer_jvm.new("application", f"web?{java_options}&metadata-service-port={free_ports(1)}")
    s.callback(s.java_consumer, "stop")
    s.expect("before", providers)
    return Console(s), providers


def group_as_a_property(s, java_options="group=prod"):
    console, providers = in_a_group(s, java_options)
    for verb, called in [("drain", providers[1:]), ("restore", providers)]:
        console.change(verb, providers[0], s.group)
        for level in ("application", "interface"):
            s.expect(f"{verb} at the {level} level", called, at_level(level))


def group_in_the_address(s):
    group_as_a_property(s, "address-group=prod")


def without_a_configuration_center(s):
    console, providers = in_a_group(s, "group=prod&use-as-config-center=false")
    reply = console.change("drain", providers[0], s.group)
    check("use-as-config-center=false" in reply["caveat"], f"the reply: {reply}")
    s.expect("even a new reference ignores the drain", providers, at_level("interface"), sides=["Java"])


SCENARIOS = [without_rules, beside_other_rules, beside_a_rule_with_destinations, group_as_a_property, group_in_the_address,
             without_a_configuration_center]
run(lambda: run_scenarios(SCENARIOS, "Draining", "with Java, Go and Rust consumers"))
