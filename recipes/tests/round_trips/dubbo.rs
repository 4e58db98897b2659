//! Dubbo's providers and consumers.

use zk_recipes::RecipeError;
use zk_recipes::dubbo::{Content, Registry, Url};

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
