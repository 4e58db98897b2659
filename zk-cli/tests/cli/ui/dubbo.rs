//! Draining providers and checking rules. The `console-drain` interop check makes real calls in three languages.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use zk_recipes::discovery::balance::{Call, RoundRobin};
use zk_recipes::dubbo::{Registry, Url};
use zk_test_support::wait_until;

use super::Console;
use crate::support::Fixture;

const OVERRIDES: &str = "/dubbo/config/dubbo/shop.Cart:1.0:eu.configurators";
const CONDITIONS: &str = "/dubbo/config/dubbo/shop.Cart:1.0:eu.condition-router";
const GROUP_CONDITIONS: &str = "/staging/config/dubbo/shop.Cart:1.0:eu.condition-router";
const SERVICE: &str = "shop.Cart?version=1.0&group=eu";
const ADDRESSES: [&str; 3] = ["10.0.0.1:50051", "10.0.0.2:50051", "10.0.0.3:50051"];

fn register(zk: &Fixture, root: &str, addresses: &[&str]) {
    for address in addresses {
        let url: Url = format!("tri://{address}/{SERVICE}&application=shop").parse().unwrap();
        zk.run(&["create", "--parents", &format!("{root}/shop.Cart/providers/{}", url.node_name())]);
    }
}

fn start(addresses: &[&str]) -> (Fixture, Console) {
    let zk = Fixture::new();
    register(&zk, "/dubbo", addresses);
    let console = Console::start(&zk, &["ui", "--write"]);
    (zk, console)
}

/// The status and the error of `drain` or `restore`.
fn post(console: &Console, verb: &str, address: &str) -> (u16, String) {
    let request = format!("POST /api/providers/{verb}?path=/dubbo/shop.Cart&address={address}");
    let (status, reply) = console.call(&request, "");
    (status, reply["error"].as_str().unwrap_or_default().to_owned())
}

fn ok(console: &Console, verb: &str, address: &str) {
    assert_eq!(post(console, verb, address), (200, String::new()), "{verb} {address}");
}

/// Drains or restores the first address in the registry group `staging`.
fn in_group(console: &Console, verb: &str) -> (u16, Value) {
    console.call(&format!("POST /api/providers/{verb}?path=/staging/shop.Cart&address={}", ADDRESSES[0]), "")
}

fn text(console: &Console, path: &str) -> String {
    use base64::prelude::{BASE64_STANDARD, Engine};
    let node = console.get(&format!("node?path={path}"));
    String::from_utf8(BASE64_STANDARD.decode(node["base64"].as_str().unwrap()).unwrap()).unwrap()
}

#[test]
fn calls_leave_a_drained_provider_and_return_and_other_rules_are_preserved() {
    let (zk, console) = start(&ADDRESSES);
    let rule = "# by the cart team\r\nconfigVersion: v3.0\r\nenabled: true\r\nforce: true\r\nconditions:\r\n  \
                # soon\r\n  - method = buy => port = 1 # why\r\nscope: service";
    zk.run(&["create", "--parents", CONDITIONS, rule]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (_client, directory) = runtime.block_on(async {
        let client = zk_client::Client::connect(&zk.server.connect_string()).await.unwrap();
        let consumer = format!("consumer://10.0.0.9/{SERVICE}").parse().unwrap();
        let directory = Registry::new(&client).subscribe(&consumer).await.unwrap();
        (client, directory)
    });
    let expect_calls = |expected: &[&str]| {
        let balancer = RoundRobin::default();
        wait_until("the consumer follows the rules", || {
            let picked = (0..12).filter_map(|_| directory.pick(&balancer, Call::new("get")));
            picked.map(|provider| provider.address().to_owned()).collect::<BTreeSet<_>>().iter().eq(expected)
        });
    };
    expect_calls(&ADDRESSES);
    for address in [ADDRESSES[0], ADDRESSES[1], ADDRESSES[0]] {
        ok(&console, "drain", address);
    }
    expect_calls(&ADDRESSES[2..]);
    assert!(text(&console, CONDITIONS).contains("dubbo-golang* => host != 10.0.0.2"));
    let page = console.get("recipe?path=/dubbo/shop.Cart");
    assert_eq!(page["drained"], json!(ADDRESSES[..2]));
    assert!(page["view"]["warning"].is_null(), "{page}");
    ok(&console, "restore", ADDRESSES[1]);
    expect_calls(&ADDRESSES[1..]);
    ok(&console, "restore", ADDRESSES[0]);
    expect_calls(&ADDRESSES);
    assert_eq!(text(&console, CONDITIONS), rule);

    let rule =
        "{configVersion: v3.1, enabled: true, conditions: [{from: {match: ''}, to: [{match: 'port != 1'}]}]}";
    zk.run(&["set", CONDITIONS, rule]);
    ok(&console, "drain", ADDRESSES[2]);
    expect_calls(&ADDRESSES[..2]);
    assert_eq!(console.get("recipe?path=/dubbo/shop.Cart")["view"]["counts"]["drained"], 1);
    ok(&console, "restore", ADDRESSES[2]);
    expect_calls(&ADDRESSES);
    assert_eq!(text(&console, CONDITIONS), rule);
}

#[test]
fn of_simultaneous_drains_none_is_lost_and_the_last_needs_a_confirmation() {
    let (zk, console) = start(&ADDRESSES);
    let (address, headers) = (&console.address, &console.headers);
    let statuses = std::thread::scope(|scope| {
        let drain = |target| {
            let request = format!("POST /api/providers/drain?path=/dubbo/shop.Cart&address={target}");
            scope.spawn(move || super::send(address, &request, headers, "").0)
        };
        ADDRESSES.map(drain).map(|thread| thread.join().unwrap())
    });
    assert_eq!(statuses.iter().filter(|status| **status == 200).count(), 2, "{statuses:?}");
    let last = ADDRESSES[statuses.iter().position(|status| *status == 422).unwrap()];
    assert!(post(&console, "drain", last).1.contains("is the last provider of eu/shop.Cart:1.0"));
    ok(&console, "drain", &format!("{last}&force=true"));
    wait_until("all are drained", || {
        console.get("recipe?path=/dubbo/shop.Cart")["view"]["counts"]["drained"] == 3
    });
    // Also once the providers have stopped.
    zk.run(&["delete", "-r", "/dubbo/shop.Cart/providers"]);
    ADDRESSES.iter().for_each(|address| ok(&console, "restore", address));
    assert_eq!(zk.run(&["ls", "/dubbo/config/dubbo"]), "");
}

#[test]
fn a_drain_that_would_not_work_changes_nothing_and_says_why() {
    let (zk, console) = start(&["10.0.0.1:1", "10.0.0.1:2", "10.0.0.2:1"]);
    let preview = console.get("providers/drain?path=/dubbo/shop.Cart&address=10.0.0.1:1");
    assert!(preview["notes"][0].as_str().unwrap().starts_with("dubbo-go consumers will keep"), "{preview}");
    assert!(post(&console, "drain", "10.0.0.7:1").1.contains("no provider"));
    assert!(post(&console, "restore", "10.0.0.1:1").1.contains("has not drained"));
    zk.run(&["create", "--parents", CONDITIONS]);
    for (rule, cause) in [
        ("conditions: [", "first: invalid rule"),
        ("enabled: no\nconditions: ['=> port = 1']", "is disabled"),
        ("all: &all ['=> port = 1']\nconditions: *all", "cannot edit"),
    ] {
        zk.run(&["set", CONDITIONS, rule]);
        let (status, error) = post(&console, "drain", "10.0.0.2:1");
        assert!(status == 400 && error.contains(cause), "{error}");
        assert_eq!(zk.run(&["get", CONDITIONS]).trim_end(), rule);
    }
    // Without `force`, consumers skip a condition that leaves no provider.
    zk.run(&["set", CONDITIONS, "conditions: ['method = buy => port = 1']"]);
    ok(&console, "drain", "10.0.0.1:1");
    ok(&console, "drain", "10.0.0.1:2");
    assert!(post(&console, "drain", "10.0.0.2:1&force=true").1.contains("would go to a drained one"));
}

#[test]
fn an_instance_without_metadata_can_be_drained_and_new_rules_inherit_the_acl() {
    let (zk, console) = start(&[]);
    zk.run(&["create", "--parents", "/dubbo/mapping/shop.Cart", "shop"]);
    zk.run(&["acl", "set", "/dubbo", "ip:127.0.0.1:cdrwa"]);
    for port in [1, 2] {
        let metadata = json!({ "metadata": { "dubbo.metadata.revision": "r" } });
        let id = format!("10.0.0.1:{port}");
        let instance =
            json!({ "name": "shop", "id": id, "address": "10.0.0.1", "port": port, "payload": metadata });
        zk.run(&["create", "--parents", &format!("/services/shop/{id}"), &instance.to_string()]);
    }
    ok(&console, "drain", "10.0.0.1:1");
    let rule = "/dubbo/config/dubbo/shop.Cart::.condition-router";
    assert!(text(&console, rule).contains("10.0.0.1:1"));
    assert_eq!(zk.run(&["acl", "get", rule]), "ip:127.0.0.1:cdrwa\n");
    assert_eq!(post(&console, "drain", "10.0.0.1:2").0, 422);
}

#[test]
fn a_rule_with_problems_is_saved_only_with_a_confirmation() {
    let (zk, console) = start(&[]);
    for dir in ["/dubbo/config/dubbo", "/dubbo/a.B/routers"] {
        zk.run(&["create", "--parents", dir]);
    }
    let misspelt = "configs: [{side: consumer, providerAddress: [a], parameters: {disabled: true}}]";
    for (path, data, problem) in [
        (OVERRIDES, misspelt, "did you mean `providerAddresses`?"),
        (OVERRIDES, misspelt, "to every provider"),
        (OVERRIDES, "conditions: ['=> host = a']", "needs `configs`"),
        (CONDITIONS, "conditions: ['a = b -> host = a']", "the arrow is"),
        ("/dubbo/config/dubbo/shop.tag-router", "tags: [{name: a}]", "selects no provider"),
        ("/dubbo/a.B/routers/condition%253A%252F%252F0.0.0.0%252Fa.B", "", "`rule` is missing"),
    ] {
        let (status, reply) = console.call(&format!("POST /api/node?path={path}"), data);
        assert!(status == 422 && reply["error"].as_str().unwrap().contains(problem), "{path}: {reply}");
    }
    assert_eq!(zk.run(&["ls", "/dubbo/config/dubbo"]), "");
    let correct = misspelt.replace("Address", "Addresses");
    assert_eq!(console.call(&format!("POST /api/node?path={OVERRIDES}"), &correct).0, 200);
    let czxid = console.get(&format!("node?path={OVERRIDES}"))["czxid"].as_str().unwrap().to_owned();
    let edit = format!("PUT /api/node?path={OVERRIDES}&version=0&czxid={czxid}");
    assert_eq!(console.call(&edit, misspelt).0, 422);
    assert_eq!(console.call(&format!("{edit}&force=true"), misspelt).0, 200);
}

#[test]
fn a_drain_and_its_preview_say_which_consumers_ignore_it() {
    let (_zk, console) = start(&ADDRESSES);
    for method in ["GET", "POST"] {
        let request = format!("{method} /api/providers/drain?path=/dubbo/shop.Cart&address={}", ADDRESSES[0]);
        let (_, reply) = console.call(&request, "");
        assert!(reply["caveat"].to_string().contains("use-as-config-center=false"), "{reply}");
    }
}

#[test]
fn a_drain_in_a_group_is_copied_to_the_default_rules() {
    let (zk, console) = start(&[]);
    register(&zk, "/staging", &ADDRESSES);
    zk.run(&["acl", "set", "/staging", "ip:127.0.0.1:cdrwa"]);
    assert_eq!(in_group(&console, "drain").1["rules"], json!([GROUP_CONDITIONS, CONDITIONS]));
    let copy = zk.run(&["get", CONDITIONS]);
    assert!(copy.contains(ADDRESSES[0]) && !copy.contains("golang"), "{copy}");
    assert_eq!(zk.run(&["acl", "get", GROUP_CONDITIONS]), "ip:127.0.0.1:cdrwa\n");
    assert_eq!(zk.run(&["acl", "get", CONDITIONS]), "world:anyone:cdrwa\n");
    assert_eq!(in_group(&console, "restore").0, 200);
    assert_eq!(zk.run(&["ls", "/dubbo/config/dubbo"]) + &zk.run(&["ls", "/staging/config/dubbo"]), "");
    in_group(&console, "drain");
    zk.run(&["delete", GROUP_CONDITIONS]);
    assert_eq!(in_group(&console, "restore").1["rules"], json!([CONDITIONS]));
}

#[test]
fn a_group_does_not_drain_or_restore_a_provider_of_the_default_registry_unasked() {
    let (zk, console) = start(&ADDRESSES);
    register(&zk, "/staging", &ADDRESSES);
    let (status, reply) = in_group(&console, "drain");
    assert!(status == 422 && reply.to_string().contains("also registered under /dubbo"), "{reply}");
    ok(&console, "drain", ADDRESSES[0]);
    assert_eq!(in_group(&console, "restore").0, 400);

    let before = text(&console, CONDITIONS);
    let forced =
        format!("POST /api/providers/drain?path=/staging/shop.Cart&address={}&force=true", ADDRESSES[0]);
    assert_eq!((console.call(&forced, "").0, in_group(&console, "restore").0), (200, 200));
    assert_eq!(text(&console, CONDITIONS), before);
}

#[test]
fn a_drain_whose_copy_cannot_be_written_says_so_and_can_be_restored() {
    let (zk, console) = start(&[]);
    register(&zk, "/staging", &ADDRESSES);
    for (rule, acl) in
        [("conditions: [", "world:anyone:rwa"), ("", "world:anyone:ra"), ("", "world:anyone:a")]
    {
        zk.run(&["create", "--parents", CONDITIONS, rule]);
        zk.run(&["acl", "set", CONDITIONS, acl]);
        let (_, reply) = in_group(&console, "drain");
        assert_eq!(reply["rules"], json!([GROUP_CONDITIONS]), "{reply}");
        assert!(reply["notes"].to_string().contains("will keep calling it"), "{reply}");
        assert_eq!(in_group(&console, "restore").1["rules"], json!([GROUP_CONDITIONS]));
        zk.run(&["delete", CONDITIONS]);
    }
}

#[test]
fn a_drain_by_release_0_1_2_is_restored() {
    let (zk, console) = start(&[]);
    let rule = r#"configVersion: v3.0
scope: service
key: "eu/shop.Cart:1.0"
enabled: true
force: true
runtime: true
conditions:
- "release = dubbo-golang* => host != 10.0.0.1" # drained by zk ui
- "address != no:0 => address != 10.0.0.1:50051"
"#;
    zk.run(&["create", "--parents", GROUP_CONDITIONS, rule]);
    assert_eq!(in_group(&console, "restore").0, 200);
    assert_eq!(zk.run(&["ls", "/staging/config/dubbo"]), "");
}
