//! Dubbo's providers and consumers.

use std::error::Error;

use zk_recipes::RecipeError;
use zk_recipes::discovery::Instance;
use zk_recipes::dubbo::{ApplicationRegistry, Content, MetadataInfo, MetadataSource, Registry, Url};

use crate::{connect, numbered, server};

fn services(host: &str, count: usize) -> Vec<Url> {
    let url = |name: &String| format!("tri://{host}:50051/{name}?version=1.0").parse().unwrap();
    numbered("shop.Service", count).iter().map(url).collect()
}

#[tokio::test(start_paused = true)]
async fn a_hundred_services_are_exported_and_unregistered_together() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    let (registry, services) = (Registry::new(&zk), services("10.0.0.1", 100));
    let export = trips.at_most(18, registry.export("shop", &services)).await.unwrap();

    // Consumers depend on this order.
    let created = async |part: &str| {
        let nodes = zk.walk("/").await.unwrap().into_iter().filter(|node| node.path.contains(part));
        let mut zxids: Vec<_> = nodes.map(|node| node.stat.czxid).collect();
        zxids.sort_unstable();
        zxids
    };
    let parts = ["/metadata/shop/", "/providers/", "/services/shop/", "/mapping/"];
    let zxids = futures::future::join_all(parts.map(created)).await;
    assert_eq!(zxids.iter().map(Vec::len).collect::<Vec<_>>(), [1, 100, 1, 100]);
    assert!(zxids.concat().is_sorted());

    trips.at_most(12, export.unregister()).await.unwrap();
    assert_eq!(zk.ephemerals("/").await.unwrap(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_url_that_two_exports_share_is_registered_once() {
    let server = server();
    let (zk, _) = connect(&server).await;
    let (registry, services) = (Registry::new(&zk).clock(|| 1), services("10.0.0.2", 3));
    let export = || registry.export("shop", &services);
    let (first, second) = tokio::try_join!(export(), export()).unwrap();
    first.unregister().await.unwrap();
    assert_eq!(zk.ephemerals("/dubbo").await.unwrap().len(), 3);
    assert!(second.is_registered());
}

#[tokio::test(start_paused = true)]
async fn a_subscription_loads_in_one_round_trip_per_level_of_indirection() {
    let server = server();
    let ((provider, _), (zk, trips)) = (connect(&server).await, connect(&server).await);
    let mut exports = Vec::new();
    for host in 1..=200 {
        let services = services(&format!("10.0.1.{host}"), 1);
        exports.push(Registry::new(&provider).export("shop", &services).await.unwrap());
    }
    let consumer = "consumer://10.0.0.9/shop.Service0000?version=1.0&application=web".parse().unwrap();
    let directory = trips.at_most(8, Registry::new(&zk).subscribe(&consumer)).await.unwrap();
    assert_eq!(directory.providers().iter().count(), 200);
}

#[tokio::test(start_paused = true)]
async fn a_report_reads_the_inputs_of_a_pass_together() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    let (registry, mut registered) = (Registry::new(&zk), Vec::new());
    for (host, application) in numbered("app", 30).iter().enumerate() {
        let url = services(&format!("10.0.2.{host}"), 1).remove(0).with("application", application);
        registered.push(registry.register(&url).await.unwrap());
    }
    let read = async |path: &str, content| {
        let names = zk.children(path).await.map(|(names, _)| names).unwrap_or_default();
        Ok::<_, RecipeError>(if content == Content::Names { names } else { Vec::new() })
    };
    let report = trips.at_most(4, registry.report("shop.Service0000", read)).await.unwrap();
    assert_eq!(report.providers.len(), 30);
}

#[tokio::test(start_paused = true)]
async fn an_export_deletes_old_revisions_that_are_its_own_and_unused() {
    let server = server();
    let (zk, _) = connect(&server).await;
    let registry = Registry::new(&zk);
    let on_port = |port| [services("10.0.0.1", 1).remove(0).with_port(port)];
    let _lasting = registry.export("shop", &on_port(1)).await.unwrap();
    let dirs = ["/dubbo/metadata/shop", "/dubbo/shop"];
    let path = format!("{}/{}", dirs[0], zk.children(dirs[0]).await.unwrap().0[0]);
    let lasting = zk.get(&path).await.unwrap();
    // As Java writes it. Its instance can return after a session expiry, and does not restore the node.
    let foreign = format!("{}/{}", dirs[0], "a".repeat(32));
    zk.create(&foreign, serde_json::json!(MetadataInfo::new("shop", &on_port(2))).to_string()).await.unwrap();
    let unreadable = zk_client::Acl::new(zk_client::Perms::ADMIN, "world", "anyone");
    zk.create(&format!("{}/{}", dirs[0], "b".repeat(32)), "").acl(vec![unreadable]).await.unwrap();
    for port in 3..60 {
        registry.export("shop", &on_port(port)).await.unwrap().unregister().await.unwrap();
    }
    let cleaned_up = || tokio::time::sleep(std::time::Duration::from_secs(1));
    cleaned_up().await;
    let _last = registry.export("shop", &on_port(60)).await.unwrap();
    cleaned_up().await;
    assert_eq!(zk.children(dirs[0]).await.unwrap().0.len(), 16 + 4);
    assert_eq!(zk.children(dirs[1]).await.unwrap().0.len(), 16 + 2);
    assert_eq!(zk.get(&path).await.unwrap(), lasting);
    zk.get(&foreign).await.unwrap();

    // dubbo-go reads missing metadata again only when an instance changes.
    for path in [path.replace("/metadata", ""), path] {
        zk.delete(&path).await.unwrap();
        cleaned_up().await;
        assert!(
            zk.get(&path).await.unwrap().1.czxid < zk.get("/services/shop/10.0.0.1:1").await.unwrap().1.mzxid
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_search_for_old_revisions_ends_in_a_backlog_of_other_writers() {
    let server = server();
    let (zk, _) = connect(&server).await;
    let (registry, dir) = (Registry::new(&zk), "/dubbo/metadata/shop");
    registry.export("shop", &services("10.0.0.1", 1)).await.unwrap().unregister().await.unwrap();
    crate::create_all(&zk, &numbered(&format!("{dir}/"), 40)).await;
    let _export = registry.export("shop", &services("10.0.0.1", 2)).await.unwrap();
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert_eq!(zk.children(dir).await.unwrap().0.len(), 42);
}

pub struct Frozen;

#[zk_recipes::async_trait]
impl MetadataSource for Frozen {
    async fn fetch(&self, _: &Instance, _: &str) -> Result<MetadataInfo, Box<dyn Error + Send + Sync>> {
        std::future::pending().await
    }
}

#[tokio::test(start_paused = true)]
async fn the_cache_file_is_used_only_if_the_registry_cannot_be_read_in_time() {
    let server = server();
    let (zk, _) = connect(&server).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cache");
    let provider = |host| services(&format!("10.0.0.{host}"), 1);
    let saved = [1, 2].map(|host| provider(host)[0].node_name());
    std::fs::write(&file, serde_json::json!({"shop.Service0000:1.0": {"providers": saved}}).to_string())
        .unwrap();
    let subscribe = async |registry: &Registry| {
        let consumer = "consumer://10.0.0.9/shop.Service0000?version=1.0".parse().unwrap();
        let directory = registry.subscribe(&consumer).await.unwrap();
        let hosts: Vec<_> = directory.providers().iter().map(|it| it.url().host().to_owned()).collect();
        (directory.is_loaded(), hosts.join(" "))
    };

    let (offline, _) = connect(&server).await;
    offline.testing().pause_dialing(true);
    offline.testing().kill_connection();
    let (registry, started) = (Registry::new(&offline).cache_file(&file), tokio::time::Instant::now());
    for _ in 0..3 {
        assert_eq!(subscribe(&registry).await, (false, "10.0.0.1 10.0.0.2".into()));
    }
    assert_eq!(started.elapsed().as_secs(), 3);

    // Provider 1 is drained, 2 has left, 3 has arrived, and 4 does not serve its metadata.
    let registry = Registry::new(&zk).metadata_source(Frozen).cache_file(&file);
    let _drained = registry.export("shop", &[provider(1).remove(0).with("disabled", true)]).await.unwrap();
    let _new = registry.export("shop", &provider(3)).await.unwrap();
    let local = [("dubbo.metadata.revision".to_owned(), "r".to_owned())];
    let _frozen = ApplicationRegistry::new(&zk).register("shop", "10.0.0.4", 4, local).await.unwrap();
    assert_eq!(subscribe(&registry).await, (true, "10.0.0.3".into()));
}
