//! After any history of the registry, a consumer that starts from the cache file calls the same providers as the one
//! that wrote it.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;
use zk_client::{Client, Parents};
use zk_recipes::discovery::Instance;
use zk_recipes::discovery::balance::{Call, RoundRobin};
use zk_recipes::dubbo::{ApplicationRegistry, Directory, MetadataInfo, Registry, Url};

use crate::{connect, server};

/// Nodes, and the values that each can have.
fn nodes() -> Vec<(String, Vec<String>)> {
    let url = |host, version| -> Url {
        format!("tri://10.0.0.{host}:1/a.B?application=shop&version={version}").parse().unwrap()
    };
    let mut nodes = vec![("/dubbo/mapping/a.B".into(), vec!["shop".into(); 4])];
    for (host, version) in [(1, 1), (1, 2), (2, 1)] {
        nodes.push((format!("/dubbo/a.B/providers/{}", url(host, version).node_name()), vec![String::new()]));
    }
    for (dir, revision, version) in [("metadata/shop", "a", 1), ("shop", "b", 1), ("metadata/shop", "c", 2)] {
        let metadata =
            MetadataInfo::new("shop", &[url(0, version).with("note", format!("{revision}&x=%41"))]);
        let json = json!(metadata).to_string();
        nodes.push((format!("/dubbo/{dir}/{revision}"), vec![json.clone(), json, "{".into()]));
    }
    for host in ["10.0.0.2", "10.0.0.3"] {
        let instance = |revision| {
            let metadata =
                json!({"dubbo.metadata.revision": revision, "dubbo.metadata.storage-type": "remote"});
            let json = json!({"name": "shop", "id": host, "address": host, "port": 1, "payload": {"metadata": metadata}});
            Instance::decode(json.to_string().as_bytes()).unwrap();
            json.to_string()
        };
        nodes.push((format!("/services/shop/{host}"), ["a", "b", "c"].map(instance).into()));
    }
    let drain =
        "configs: [{side: consumer, providerAddresses: ['10.0.0.2:1'], parameters: {disabled: true}}]";
    for (key, rule) in [
        ("a.B:1:.configurators", drain),
        ("shop.tag-router", "tags: [{name: gray, addresses: [10.0.0.3]}]"),
        ("web.condition-router", "conditions: ['=> host != 10.0.0.1']"),
    ] {
        nodes.push((format!("/dubbo/config/dubbo/{key}"), vec![rule.into(), "[".into()]));
    }
    nodes
}

/// The address and the parameters of each provider that gets calls.
fn called(directory: &Directory) -> BTreeSet<String> {
    let balancer = RoundRobin::default();
    let picks = (0..12).filter_map(|_| directory.pick(&balancer, Call::default()));
    picks.map(|it| format!("{} {:?}", it.address(), it.url().parameters().collect::<Vec<_>>())).collect()
}

/// Waits for 30 round trips. The virtual clock also waits for the file to be written.
async fn settle() {
    tokio::time::sleep(Duration::from_millis(30)).await;
}

async fn offline(server: &zk_server::Server) -> Client {
    let (zk, _) = connect(server).await;
    zk.testing().pause_dialing(true);
    zk.testing().kill_connection();
    zk
}

#[tokio::test(start_paused = true)]
async fn a_consumer_continues_from_the_file_where_its_predecessor_stopped() {
    let (nodes, mut differences, mut seen) = (nodes(), Vec::new(), BTreeSet::new());
    let consumer: Url = "consumer://10.0.1.1/a.B?application=web&version=1".parse().unwrap();
    for seed in 0..40 {
        let (server, dir) = (server(), tempfile::tempdir().unwrap());
        let ((zk, _), offline) = (connect(&server).await, offline(&server).await);
        let mut random = fastrand::Rng::with_seed(seed);
        let uncached = |zk| Registry::new(zk).keep_last_when_empty(seed % 4 != 0);
        let subscribe = async |zk, consumer: &Url| {
            uncached(zk).cache_file(dir.path().join("cache")).subscribe(consumer).await.unwrap()
        };
        let offline = uncached(&offline).cache_file(dir.path().join("cache"));
        let oracle = uncached(&zk).subscribe(&consumer).await.unwrap();
        let _sibling = subscribe(&zk, &consumer.clone().with("category", "providers")).await;
        let mut live = subscribe(&zk, &consumer).await;
        for step in 0..60 {
            let (path, values) = random.choice(&nodes).unwrap();
            let value = values.get(random.usize(..=values.len()));
            match value {
                Some(value) => {
                    zk.create(path, value.clone()).parents(Parents::Persistent).or_set().await.unwrap();
                }
                None => zk.delete(path).if_exists().await.unwrap(),
            }
            settle().await;
            if random.u8(..8) == 0 {
                live = subscribe(&zk, &consumer).await;
                settle().await;
            }
            let expected = called(&oracle);
            let found = [called(&live), called(&offline.subscribe(&consumer).await.unwrap())];
            if found.iter().any(|found| *found != expected) {
                differences.push(format!(
                    "seed {seed}, step {step}, {path} = {value:?}: {found:?}, not {expected:?}"
                ));
                break;
            }
            seen.insert(expected);
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(seen.len() >= 10, "the histories lead to only {} provider lists", seen.len());
}

#[tokio::test(start_paused = true)]
async fn a_subscription_to_rules_does_not_save_an_empty_provider_list() {
    let (server, dir) = (server(), tempfile::tempdir().unwrap());
    let ((zk, _), offline) = (connect(&server).await, offline(&server).await);
    let registry = |zk| Registry::new(zk).cache_file(dir.path().join("cache"));
    let consumer: Url = "consumer://10.0.1.1/a.B".parse().unwrap();
    registry(&zk).subscribe(&consumer.clone().with("category", "routers")).await.unwrap();
    settle().await;
    assert!(
        tokio::time::timeout(Duration::from_secs(9), registry(&offline).subscribe(&consumer)).await.is_err()
    );
}

#[tokio::test(start_paused = true)]
async fn a_group_without_providers_leaves_an_entry_of_the_first_format_alone() {
    let (server, file) = (server(), tempfile::NamedTempFile::new().unwrap());
    let ((zk, _), offline) = (connect(&server).await, offline(&server).await);
    let registry = |zk| Registry::new(zk).cache_file(file.path());
    let [provider, consumer]: [Url; 2] =
        ["tri://h:1/a.B", "consumer://h/a.B"].map(|url| url.parse().unwrap());
    std::fs::write(&file, json!({"a.B": {"providers": [provider.node_name()]}}).to_string()).unwrap();
    registry(&zk).group("other").keep_last_when_empty(false).subscribe(&consumer).await.unwrap();
    settle().await;
    let started = tokio::time::timeout(Duration::from_secs(9), registry(&offline).subscribe(&consumer)).await;
    assert_eq!(called(&started.unwrap().unwrap()).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_old_entry_of_a_service_that_never_had_a_provider_opens() {
    let (server, file) = (server(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, json!({"a.B": {"configurators": [], "routers": []}}).to_string()).unwrap();
    let registry = Registry::new(&offline(&server).await).cache_file(file.path());
    let consumer = "consumer://h/a.B".parse().unwrap();
    tokio::time::timeout(Duration::from_secs(9), registry.subscribe(&consumer)).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn saved_metadata_stands_in_until_a_provider_serves_its_revision() {
    let (server, file) = (server(), tempfile::NamedTempFile::new().unwrap());
    let ((zk, _), offline) = (connect(&server).await, offline(&server).await);
    let metadata = json!(MetadataInfo::new("shop", &["tri://h:1/a.B".parse().unwrap()])).to_string();
    std::fs::write(&file, json!({"a.B": {"fetched:shop/r": [metadata]}}).to_string()).unwrap();
    let local = [("dubbo.metadata.revision".to_owned(), "r".to_owned())];
    let _instance = ApplicationRegistry::new(&zk).register("shop", "h", 1, local).await.unwrap();
    for zk in [zk, offline] {
        let registry = Registry::new(&zk)
            .metadata_source(crate::dubbo::Frozen)
            .keep_last_when_empty(false)
            .cache_file(file.path());
        let directory =
            registry.subscribe(&"consumer://h/a.B?provided-by=shop".parse().unwrap()).await.unwrap();
        assert_eq!(called(&directory).len(), 1);
        tokio::time::sleep(Duration::from_secs(6)).await;
        assert_eq!(called(&directory).len(), 1, "after the fetch has timed out");
    }
}

/// Release 0.1.3 wrote the file from the first values of [`nodes`], without the tag rule. The others exclude two providers.
#[tokio::test(start_paused = true)]
async fn a_consumer_starts_from_the_file_of_format_5() {
    let (server, dir) = (server(), tempfile::tempdir().unwrap());
    let file = dir.path().join("cache");
    std::fs::write(&file, include_str!("../../../tests/compat/format-5/dubbo-cache.json")).unwrap();
    let consumer = "consumer://10.0.1.1/a.B?application=web&version=1".parse().unwrap();
    let directory =
        Registry::new(&offline(&server).await).cache_file(file).subscribe(&consumer).await.unwrap();
    let called = Vec::from_iter(called(&directory));
    assert!(matches!(&called[..], [only] if only.starts_with("10.0.0.3:1 ")), "{called:?}");
}
