//! What the restart of a provider costs a consumer with many subscriptions.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use tokio::runtime::Builder;
use zk_client::{Client, Mode};
use zk_recipes::dubbo::{Directory, Registry, Url};

use crate::fixtures::{connect_to, server_builder};
use crate::relay::counting_relay;

/// Registers the instances that never restart, which needs no exports. Returns their sessions.
async fn copy_first_instance(server: &str, copies: Range<usize>) -> Vec<Client> {
    let mut nodes = connect_to(server).await.walk("/").await.unwrap();
    nodes.retain(|node| node.path.contains("10.0.1.0") && node.stat.ephemeral_owner != 0);
    let mut sessions = Vec::new();
    for copies in Vec::from_iter(copies).chunks(10) {
        let zk = connect_to(server).await;
        for copy in copies {
            let moved = |text: &str| text.replace("10.0.1.0", &format!("10.0.1.{copy}"));
            let multi = nodes.iter().fold(zk.multi(), |multi, node| {
                multi.create(&moved(&node.path), moved(str::from_utf8(&node.data).unwrap()), Mode::Ephemeral)
            });
            multi.commit().await.unwrap();
        }
        sessions.push(zk);
    }
    sessions
}

/// The bytes, the allocations and the consumer's time for each of `restarts`, after a first one.
fn cost(subscriptions: usize, instances: usize, restarts: usize) -> (usize, usize, Duration) {
    let server = server_builder().start().unwrap();
    // The consumer has this thread, and all else has another.
    let others = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (consumer, bytes) =
        (Builder::new_current_thread().enable_all().build().unwrap(), Arc::<AtomicUsize>::default());
    let relay = others.block_on(counting_relay(server.connect_string(), bytes.clone()));
    let providers = Registry::new(&others.block_on(connect_to(&server.connect_string())));
    let export = |instance: usize, started: usize| {
        let query = format!(
            "version=1.0&methods=add,remove,list,clear&timeout=3000&release=3.3.8&timestamp={started}"
        );
        let url = |service| {
            format!("dubbo://10.0.1.{instance}:20880/shop.Service{service}?{query}").parse::<Url>().unwrap()
        };
        others.block_on(providers.export("shop", &Vec::from_iter((0..subscriptions).map(url)))).unwrap()
    };
    let mut exports = Vec::from_iter((0..=restarts).map(|instance| export(instance, 1)));
    let _copies = others.block_on(copy_first_instance(&server.connect_string(), restarts + 1..instances));
    let registry = Registry::new(&consumer.block_on(connect_to(&relay)));
    let urls = (0..subscriptions)
        .map(|service| format!("consumer://10.0.0.9/shop.Service{service}?version=1.0").parse().unwrap());
    let subscribed = urls.map(async |url| registry.subscribe(&url).await);
    let mut directories = consumer.block_on(try_join_all(subscribed)).unwrap();
    let (mut allocations, mut time) = (0, Duration::ZERO);
    for instance in 0..=restarts {
        let mut catch_up = |count: usize| {
            let is_current = |it: &Directory| {
                it.providers().iter().count() == count && it.urls("providers").len() == count
            };
            let follow = async {
                for directory in &mut directories {
                    while !is_current(directory) {
                        zk_test_support::soon(directory.changed()).await.unwrap();
                    }
                }
            };
            let began = Instant::now();
            allocations += allocation_counter::measure(|| consumer.block_on(follow)).count_total as usize;
            time += began.elapsed();
        };
        others.block_on(exports.remove(0).unregister()).unwrap();
        catch_up(instances - 1);
        exports.push(export(instance, 2));
        catch_up(instances);
        if instance == 0 {
            (allocations, time, _) = (0, Duration::ZERO, bytes.swap(0, Ordering::Relaxed));
        }
    }
    let _runtime = others.enter();
    drop(exports);
    (bytes.load(Ordering::Relaxed) / restarts, allocations / restarts, time / restarts as u32)
}

#[test]
fn a_restart_rebuilds_no_other_provider() {
    let ((_, few, _), (_, many, _)) = (cost(5, 20, 3), cost(5, 100, 3));
    let per_provider = many.saturating_sub(few) / (5 * 80);
    assert!(per_provider < 100, "{per_provider} allocations for each provider that has not changed");
}

#[test]
#[ignore = "prints the figures of docs/reference/performance.md"]
fn rollout_figures() {
    for (subscriptions, restarts) in [(20, 10), (200, 3)] {
        let (bytes, allocations, time) = cost(subscriptions, 100, restarts);
        println!(
            "{subscriptions} subscriptions to 100 instances: {bytes} bytes, {allocations} allocations and {time:.1?} for each restart"
        );
    }
}
