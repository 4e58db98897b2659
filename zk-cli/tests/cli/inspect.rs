//! `zk inspect`. The `console` interop check repeats this on nodes written by Curator and kazoo.

use serde_json::Value;
use zk_recipes::discovery::Instance;
use zk_recipes::dubbo::{Registry, Url};

use crate::support::Fixture;

#[test]
fn recipes_are_found_and_described() {
    let zk = Fixture::new();
    for dir in ["/lock", "/q/entries", "/q/taken", "/dubbo/Api/providers", "/team", "/plain/a", "/sem/leases"]
    {
        zk.run(&["create", "-p", dir]);
    }
    let mut owner = zk.start(&["shell"]);
    owner.send(
        "create -es /lock/z__lock__ ann\x1b\n create -es /lock/a__lock__ bob
        create -s /q/entries/entry-100-\n create -s /q/entries/entry-100-\n create -e /q/taken/entry-100-0000000001
        create -e /dubbo/Api/providers/tri%3A%2F%2Fuser%3Asecret%40host%3A1%2FApi
        create -e /team/w1\n create -es /sem/leases/_c_1-lease- cy\n create -e /master m1",
    );
    owner.expect("Created /master");
    let views = zk.json(&["inspect", "/", "-r"]);
    let describe = |view: &serde_json::Value| {
        [&view["kind"], &view["summary"], &view["entries"][0]["id"]]
            .map(|text| text.as_str().unwrap())
            .join("|")
    };
    assert_eq!(
        views.as_array().unwrap().iter().map(describe).collect::<Vec<_>>(),
        [
            "lock|1 holder, 1 waiter|ann\x1b",
            "semaphore|1 lease, 0 waiters|cy",
            "queue|2 items, 1 claim|entry-100-0000000001",
            "service|1 provider, 0 consumers|tri://host:1",
            "group|1 member|w1",
            "ephemeral|1 owner|m1",
        ]
    );
    let text = zk.run(&["inspect", "/lock", "--limit", "1"]);
    assert!(text.contains("holder  ann\\u{1b}  0x") && text.ends_with("and 1 more\n"), "{text}");
    zk.run(&["create", "-s", "/lock/_c_1-lock-"]);
    assert!(zk.run(&["inspect", "/lock"]).contains("do not exclude each other"));
}

#[test]
fn the_claims_of_a_queue_are_not_a_second_queue() {
    let zk = Fixture::new();
    zk.script("create /q\ncreate /q-locks\ncreate -s /q/queue-\ncreate -s /q-locks/queue-");
    let text = zk.run(&["inspect", "/", "-r"]);
    assert!(text.contains("1 item, 1 claim") && !text.contains("/q-locks"), "{text}");
}

const SERVICE: &str = "/dubbo/a.Api";

/// A shell command that registers a URL of [`SERVICE`].
fn register(category: &str, url: &str) -> String {
    format!("create {SERVICE}/{category}/{}\n", url.parse::<Url>().unwrap().node_name())
}

fn service_fixture(providers: &[&str], consumers: &[&str]) -> Fixture {
    let zk = Fixture::new();
    let dirs = ["providers", "consumers", "configurators", "routers"].map(|dir| format!("{SERVICE}/{dir}"));
    let mut script =
        format!("create /dubbo\ncreate /dubbo/config\ncreate /dubbo/config/dubbo\ncreate {SERVICE}\n");
    script.extend(dirs.map(|dir| format!("create {dir}\n")));
    for (host, query) in (1..).zip(providers) {
        script += &register(
            "providers",
            &format!("tri://10.0.0.{host}:1/a.Api?application=shop&methods=get,put&{query}"),
        );
    }
    for (host, query) in (1..).zip(consumers) {
        script +=
            &register("consumers", &format!("consumer://10.9.0.{host}/a.Api?category=consumers&{query}"));
    }
    zk.script(&script);
    zk
}

fn states(view: &Value) -> String {
    let entries = view["entries"].as_array().unwrap().iter();
    entries.map(|entry| entry["state"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
}

#[test]
fn providers_are_shown_as_their_consumers_see_them() {
    let zk = service_fixture(
        &["", "disabled=true", "weight=0", "dubbo.tag=gray", "", "", ""],
        &["application=web"],
    );
    let inspect = || states(&zk.json(&["inspect", SERVICE]));
    assert_eq!(inspect(), "provider disabled drained tagged provider provider provider consumer");
    zk.script(&register("configurators", "override://10.0.0.5:1/a.Api?category=configurators&disabled=true"));
    assert_eq!(inspect(), "provider disabled drained tagged drained provider provider consumer rule");
    // The rule of the consumer's application. Its first condition leaves the provider one of its methods.
    let rule = "conditions: ['method = get => host != 10.0.0.1', '=> host != 10.0.0.6']";
    zk.run(&["create", "/dubbo/config/dubbo/web.condition-router", rule]);
    assert_eq!(inspect(), "provider disabled drained tagged drained excluded provider consumer rule rule");
    let view = zk.json(&["inspect", SERVICE, "--limit", "1"]);
    assert_eq!(
        view["summary"],
        "7 providers (1 tagged, 1 excluded, 2 drained, 1 disabled), 1 consumer, 2 rules"
    );
    assert_eq!(view["warning"], Value::Null);
}

#[test]
fn every_destination_of_a_weighted_rule_is_in_service() {
    let zk = service_fixture(&["", "", ""], &[]);
    let rule = "configVersion: v3.1\nconditions: [{to: [{match: host=10.0.0.1, weight: 1000000}, {match: host=10.0.0.2, weight: 1}]}]";
    zk.run(&["create", "/dubbo/config/dubbo/a.Api::.condition-router", rule]);
    assert_eq!(states(&zk.json(&["inspect", SERVICE])), "provider provider excluded rule");
    zk.run(&["set", "/dubbo/config/dubbo/a.Api::.condition-router", "conditions: []"]);
    assert!(
        zk.run(&["inspect", SERVICE])
            .contains("Warning: a condition-router rule has a problem: invalid rule")
    );
}

#[test]
fn consumers_without_a_provider_cause_a_warning() {
    let warning = |providers, consumers| {
        service_fixture(providers, consumers).json(&["inspect", SERVICE])["warning"].clone()
    };
    assert_eq!(warning(&[], &[""]), "no provider is registered for 1 consumer");
    assert_eq!(warning(&["version=1"], &["version=1", "version=2"]), "1 consumer can call no provider");
    assert_eq!(warning(&["enabled=false"], &[]), "no provider receives calls");
}

#[test]
fn application_level_providers_count() {
    let zk = service_fixture(&[], &[""]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _export = runtime.block_on(async {
        let client = zk_client::Client::connect(&zk.server.connect_string()).await.unwrap();
        let url: Url = "tri://10.0.0.1:1/a.Api".parse().unwrap();
        Box::pin(Registry::new(&client).export("shop", &[url])).await.unwrap()
    });
    // Denies the exporter its interface-level node.
    let providers = format!("{SERVICE}/providers");
    zk.run(&["acl", "set", &providers, "world:anyone:rda"]);
    zk.run(&["delete", &format!("{providers}/{}", zk.run(&["ls", &providers]).trim())]);
    let view = zk.json(&["inspect", SERVICE]);
    assert_eq!((states(&view).as_str(), &view["warning"]), ("provider consumer", &Value::Null));
    assert!(view["entries"][0]["node"].as_str().unwrap().starts_with("/services/shop/"), "{view}");
    assert!(view["entries"][0]["session"].is_string(), "{view}");

    zk.run(&["create", "/dubbo/mapping/b.Api", "shop"]);
    let found = zk.json(&["inspect", "/dubbo/mapping", "-r"]);
    assert_eq!((found[0]["path"].as_str(), found.get(1)), (Some("/dubbo/mapping/b.Api"), None));

    // An interface that is registered only at the application level has no directory.
    zk.run(&["acl", "set", &providers, "world:anyone:rdac"]);
    runtime.block_on(async {
        let client = zk_client::Client::connect(&zk.server.connect_string()).await.unwrap();
        let instance = client.get("/services/shop/10.0.0.1:1").await.unwrap().0;
        let instance = zk_recipes::discovery::Instance::decode(&instance).unwrap();
        let revision = instance.metadata("dubbo.metadata.revision").unwrap();
        let services = r#"{"services":{"a.Api:tri":{"name":"a.Api","protocol":"tri"},"b":{"name":"b.Api","protocol":"tri"}}}"#;
        let copy = instance.encode(true).unwrap();
        let copy = String::from_utf8_lossy(&copy).replace(revision, "other").replace("10.0.0.1", "10.0.0.2");
        client.create("/dubbo/metadata/shop/other", services).await.unwrap();
        client.create("/services/shop/10.0.0.2:1", copy).await.unwrap();
    });
    let view = zk.json(&["inspect", "/dubbo/b.Api"]);
    assert_eq!((states(&view).as_str(), &view["path"]), ("provider", &"/dubbo/b.Api".into()));
}

#[test]
fn an_instance_without_metadata_is_unresolved_unless_it_has_a_url_of_its_own() {
    let zk = service_fixture(&[""], &[]);
    zk.script(
        "create /dubbo/mapping\ncreate /dubbo/mapping/a.Api shop\ncreate /services\ncreate /services/shop\n",
    );
    for port in [1, 2] {
        let id = format!("10.0.0.1:{port}");
        let instance = serde_json::json!({
            "name": "shop", "id": id, "address": "10.0.0.1", "port": port, "registrationTimeUTC": 1,
            "serviceType": "DYNAMIC", "payload": {"metadata": {"dubbo.metadata.revision": "r"}},
        });
        zk.run(&["create", &format!("/services/shop/{id}"), &instance.to_string()]);
    }
    let view = zk.json(&["inspect", SERVICE]);
    assert_eq!(states(&view), "provider unresolved");
    assert_eq!(view["entries"][1]["node"], "/services/shop/10.0.0.1:2");
}

#[test]
fn no_kind_crowds_out_another() {
    let zk = Fixture::new();
    let services = (0..600).flat_map(|n| [format!("/dubbo/S{n}"), format!("/dubbo/S{n}/providers")]);
    let others = ["/z", "/z/consumers", "/z/consumers/a", "/z/consumers/a/n_0000000000", "/z/consumers/a/b"];
    let nested = ["/z/consumers/a/b/lock-0000000000".to_owned()];
    zk.create_all(
        ["/dubbo".to_owned()].into_iter().chain(services).chain(others.map(String::from)).chain(nested),
        |_| String::new(),
    );
    let (code, _, totals) = zk.pipe(&["inspect", "/", "-r"], "");
    assert_eq!((code, totals.trim()), (0, "Found 1 lock, 1 election, 600 services; 0 with a warning."));
    let paths = |args: &[&str]| {
        let views = zk.json(&[&["inspect", "/", "-r"], args].concat());
        views
            .as_array()
            .unwrap()
            .iter()
            .map(|view| view["path"].as_str().unwrap().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(paths(&["--kind", "lock"]), ["/z/consumers/a/b"]);
    assert_eq!(paths(&["--search", "s599"]), ["/dubbo/S599"]);
    assert!(paths(&["--warnings"]).is_empty());

    // A search that is cut short still covers the small directories, and says what it skipped.
    let (code, text, notes) = zk.pipe(&["inspect", "/", "-r", "--max-nodes", "109"], "");
    assert!(code == 4 && text.contains("/z/consumers/a/b: lock"), "{text}");
    assert!(notes.contains("Not searched: 499 nodes in /dubbo."), "{notes}");
}

#[test]
fn job_counts_cover_every_job() {
    let zk = Fixture::new();
    zk.create_jobs(1200, |number| match number {
        ..1190 => "succeeded",
        1190..1199 => "failed",
        _ => "pending",
    });
    let view = zk.json(&["inspect", "/jobs", "--limit", "3"]);
    assert_eq!(view["summary"], "0 workers, 9 failed, 1 pending, 1190 succeeded");
    assert_eq!(view["warning"], "there is no master to assign jobs");
    assert_eq!((states(&view).as_str(), view["omitted"].as_u64()), ("failed failed pending", Some(7)));
}

#[test]
fn a_disabled_curator_instance_is_not_a_provider() {
    let zk = Fixture::new();
    zk.run(&["create", "/api"]);
    let mut owner = zk.start(&["shell"]);
    for (id, enabled) in [("a", true), ("b", false)] {
        let instance = Instance::new("api", id, "10.0.0.1").enabled(enabled).encode(false).unwrap();
        owner.send(&format!("create -e /api/{id} '{}'", std::str::from_utf8(&instance).unwrap()));
    }
    owner.expect("Created /api/b");
    let view = zk.json(&["inspect", "/api", "--limit", "0"]);
    assert_eq!([&view["kind"], &view["summary"]], ["service", "2 providers (1 disabled)"]);
}

impl Fixture {
    /// Creates many nodes quickly, in order.
    pub fn create_all(&self, paths: impl Iterator<Item = String>, data: impl Fn(&str) -> String) {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let client = zk_client::Client::connect(&self.server.connect_string()).await.unwrap();
            let create = |multi, path: String| {
                zk_client::Multi::create(multi, &path, data(&path), zk_client::Mode::Persistent)
            };
            paths.fold(client.multi(), create).commit().await.unwrap();
            client.close().await.unwrap();
        });
    }

    /// Creates the queue `/jobs`, with the jobs `job-0000` and so on.
    pub fn create_jobs(&self, count: usize, state: impl Fn(usize) -> &'static str) {
        let dirs = ["/jobs", "/jobs/tasks", "/jobs/changes"].map(String::from);
        let jobs = (0..count).map(|number| format!("/jobs/tasks/job-{number:04}"));
        self.create_all(dirs.into_iter().chain(jobs), |path| {
            let number = path.rsplit_once('-').and_then(|(_, number)| number.parse().ok());
            number.map(|number| format!(r#"{{"format":8,"state":"{}"}}"#, state(number))).unwrap_or_default()
        });
    }
}

#[test]
fn contended_locks_are_singled_out() {
    let zk = Fixture::new();
    let mut script = "create /locks\n".to_owned();
    for (name, contenders) in [("a", 1), ("b", 2), ("c", 4)] {
        script += &format!("create /locks/{name}\n");
        script += &format!("create -s /locks/{name}/lock-\n").repeat(contenders);
    }
    zk.script(&script);
    let (_, _, summary) = zk.pipe(&["inspect", "/locks", "-r"], "");
    assert!(summary.contains("Most waiters: /locks/c (3), /locks/b (1). --waiting"), "{summary}");
    let views = zk.json(&["inspect", "/locks", "-r", "--waiting"]);
    let paths: Vec<_> = views.as_array().unwrap().iter().map(|view| &view["path"]).collect();
    assert_eq!(paths, ["/locks/c", "/locks/b"]);
}

#[test]
fn a_trailing_slash_is_accepted_only_for_reading_a_subtree() {
    let zk = Fixture::new();
    zk.run(&["create", "-p", "/a/b/c"]);
    for command in ["inspect", "ls", "tree", "du", "export"] {
        assert_eq!(zk.run(&[command, "/a/b/"]), zk.run(&[command, "/a/b"]), "{command}");
    }
    zk.fail(&["delete", "-r", "/a/b/"]);
    assert_eq!(zk.run(&["ls", "/a/b"]), "c\n");
}
