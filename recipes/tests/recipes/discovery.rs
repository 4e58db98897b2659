//! Service discovery and naming on a real server.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::time::timeout;
use zk_client::Client;
use zk_recipes::RecipeError;
use zk_recipes::discovery::balance::{Call, Candidates, LeastActive, RoundRobin};
use zk_recipes::discovery::{Instance, Instances, ServiceCache, ServiceDiscovery, ServiceType};
use zk_recipes::naming::{Endpoint, Resolver};
use zk_test_support::eventually;

use crate::fixtures::{self, connect, end_session, fresh_path};

const TIMEOUT: Duration = Duration::from_secs(60);

const DUMPS: [&str; 2] = [
    include_str!("../../../tests/vectors/recipes/curator/discovery-string-payload.json"),
    include_str!("../../../tests/vectors/recipes/curator/discovery-object-payload.json"),
];

fn order(id: &str) -> Instance {
    Instance::new("orders", id, "10.0.0.1").port(8080)
}

fn ids(instances: &Instances) -> Vec<String> {
    instances.iter().map(|instance| instance.id.clone()).collect()
}

/// Waits until the cache holds exactly these instance IDs.
async fn until(cache: &mut ServiceCache, expected: &[&str]) -> Arc<Instances> {
    let observed = async {
        while ids(&cache.instances()) != expected {
            cache.changed().await.unwrap();
        }
        cache.instances()
    };
    let observed = timeout(TIMEOUT, observed).await;
    observed.unwrap_or_else(|_| panic!("expected {expected:?}, found {:?}", ids(&cache.instances())))
}

async fn queried_ids(services: &ServiceDiscovery) -> Vec<String> {
    services.query("orders").await.unwrap().into_iter().map(|instance| instance.id).collect()
}

#[tokio::test]
async fn instance_nodes_match_curator() {
    let zk = connect().await;
    let mut compared = 0;
    for dump in DUMPS {
        let dump: Value = serde_json::from_str(dump).unwrap();
        for node in dump["nodes"].as_array().unwrap() {
            let Some(text) = node["data_text"].as_str() else { continue };
            let base = fresh_path("curator");
            let services = ServiceDiscovery::new(&zk, &base).compatible(!text.contains("\"enabled\""));
            let registration = services.register(Instance::decode(text.as_bytes()).unwrap()).await.unwrap();
            let tail: Vec<_> = node["path"].as_str().unwrap().rsplit('/').take(2).collect();
            assert_eq!(registration.path(), format!("{base}/{}/{}", tail[1], tail[0]));
            let (data, stat) = zk.get(registration.path()).await.unwrap();
            // In a build without `zk`, serde_json sorts the members of the payload.
            match serde_json::json!({"b": 0, "a": 0}).to_string().starts_with(r#"{"b""#) {
                true => assert_eq!(data, text.as_bytes()),
                false => assert_eq!(
                    serde_json::from_slice::<Value>(&data).unwrap(),
                    text.parse::<Value>().unwrap()
                ),
            }
            assert_eq!(stat.ephemeral_owner != 0, node["kind"] == "ephemeral", "{}", registration.path());
            let path = registration.path().to_owned();
            registration.unregister().await.unwrap();
            assert!(zk.exists(&path).await.unwrap().is_none(), "{path} remains");
            compared += 1;
        }
    }
    assert_eq!(compared, 9);
}

#[tokio::test]
async fn an_instance_is_discoverable_until_it_is_unregistered() {
    let (zk, base) = (connect().await, fresh_path("register"));
    let services = ServiceDiscovery::new(&zk, &base);
    let mut cache = services.cache("orders").await.unwrap();
    assert!(cache.instances().is_empty());
    let a = services.register(order("a")).await.unwrap();
    let b = services.register(order("b")).await.unwrap();
    assert_eq!(queried_ids(&services).await, ["a", "b"]);
    assert!(services.query_one("orders", "a").await.unwrap().unwrap().registration_time_utc > 0);
    assert_eq!(services.names().await.unwrap(), ["orders"]);
    until(&mut cache, &["a", "b"]).await;

    a.update(a.instance().port(9090)).await.unwrap();
    assert_eq!(services.query_one("orders", "a").await.unwrap().unwrap().port, Some(9090));
    assert!(matches!(a.update(order("c")).await, Err(RecipeError::BadData(_))));

    // A node that cannot be decoded is skipped and reported.
    zk.create(&format!("{base}/orders/notes"), "no json").await.unwrap();
    a.unregister().await.unwrap();
    assert_eq!(queried_ids(&services).await, ["b"]);
    // Wait until the invalid node is read.
    eventually(async || !cache.instances().unreadable().is_empty()).await;
    let observed = until(&mut cache, &["b"]).await;
    assert_eq!(observed.unreadable(), [format!("{base}/orders/notes")]);
    drop(b);
    until(&mut cache, &[]).await;
    for bad in ["", ".", "..", "a/b"] {
        assert!(matches!(services.register(order(bad)).await, Err(RecipeError::BadData(_))));
        assert!(matches!(services.query(bad).await, Err(RecipeError::BadData(_))));
    }
}

/// CURATOR-146, 181: re-registration uses the latest instance data.
#[tokio::test]
async fn an_instance_is_registered_again_after_session_expiry() {
    let (zk, other, base) = (connect().await, connect().await, fresh_path("expiry"));
    let (services, watcher) = (ServiceDiscovery::new(&zk, &base), ServiceDiscovery::new(&other, &base));
    let registration = services.register(order("a")).await.unwrap();
    let numbered = order("s").service_type(ServiceType::DynamicSequential);
    let numbered = services.register(numbered).await.unwrap();
    for port in [1, 2, 3] {
        registration.update(registration.instance().port(port)).await.unwrap();
        numbered.update(numbered.instance().port(port)).await.unwrap();
        let before = zk.session_id();
        end_session(&zk).await;
        // Wait for the re-registration.
        eventually(async || {
            let current = zk.session_id();
            let mut ours = 0;
            for path in [registration.path(), numbered.path()] {
                let stat = other.exists(path).await.unwrap();
                ours += usize::from(stat.is_some_and(|stat| stat.ephemeral_owner == current.0));
            }
            current != before && ours == 2
        })
        .await;
        let instances = watcher.query("orders").await.unwrap();
        assert_eq!(instances.len(), 2, "one node per instance");
        assert!(instances.iter().all(|instance| instance.port == Some(port)));
    }
    numbered.unregister().await.unwrap();
    registration.unregister().await.unwrap();
    assert!(queried_ids(&watcher).await.is_empty());
}

#[tokio::test]
async fn a_rejected_update_leaves_the_instance_unchanged() {
    let (zk, other, base) = (connect().await, connect().await, fresh_path("refused"));
    let services = ServiceDiscovery::new(&zk, &base);
    let registration = services.register(order("a")).await.unwrap();
    let registered = registration.instance();
    let (before, _) = other.get(registration.path()).await.unwrap();
    let long = registered.clone().payload(&"x".repeat(2 << 20), None).unwrap();
    let updated = timeout(TIMEOUT, registration.update(long)).await.unwrap();
    assert!(matches!(updated, Err(RecipeError::Client(_))), "{updated:?}");
    assert_eq!(registration.instance(), registered);
    // The next session also registers the original data.
    let session = zk.session_id();
    end_session(&zk).await;
    // Wait for the re-registration.
    eventually(async || {
        let queried_ids = other.linearizable().get(registration.path()).optional().await.unwrap();
        zk.session_id() != session && queried_ids.is_some_and(|(data, _)| data == before)
    })
    .await;
    timeout(TIMEOUT, registration.update(registered.port(9090))).await.unwrap().unwrap();
}

/// Re-registration does not wait for the next reconnect.
#[tokio::test]
async fn an_instance_is_registered_again_after_an_operator_deletes_it() {
    let (zk, operator, base) = (connect().await, connect().await, fresh_path("operator"));
    let services = ServiceDiscovery::new(&zk, &base);
    let registration = services.register(order("a")).await.unwrap();
    for _ in 0..3 {
        let before = operator.exists(registration.path()).await.unwrap().unwrap().czxid;
        operator.delete(registration.path()).await.unwrap();
        // Wait for the re-registration.
        eventually(async || {
            operator.exists(registration.path()).await.unwrap().is_some_and(|stat| stat.czxid != before)
        })
        .await;
    }
    // Delete the whole service directory too.
    operator.multi().delete(registration.path(), None).delete(&format!("{base}/orders"), None).await.unwrap();
    // Wait for the re-registration.
    eventually(async || !queried_ids(&services).await.is_empty()).await;
}

/// CURATOR-164, 617: a reconnect does not restore an unregistered instance.
#[tokio::test]
async fn an_instance_stays_unregistered_across_reconnects() {
    let (zk, other, base) = (connect().await, connect().await, fresh_path("unregister"));
    let (services, watcher) = (ServiceDiscovery::new(&zk, &base), ServiceDiscovery::new(&other, &base));
    let registration = services.register(order("a")).await.unwrap();
    zk.testing().pause_dialing(true);
    zk.testing().kill_connection();
    let leaving = tokio::spawn(registration.unregister());
    tokio::task::yield_now().await;
    zk.testing().pause_dialing(false);
    timeout(TIMEOUT, leaving).await.unwrap().unwrap().unwrap();
    assert!(queried_ids(&watcher).await.is_empty());
    zk.testing().kill_connection();
    zk.connected().await.unwrap();
    end_session(&zk).await;
    zk.connected().await.unwrap();
    assert!(queried_ids(&watcher).await.is_empty());
}

/// Instances of two services can have the same ID without conflict.
#[tokio::test]
async fn instance_ids_are_scoped_to_their_service() {
    let (zk, base) = (connect().await, fresh_path("ids"));
    let services = ServiceDiscovery::new(&zk, &base);
    let a = services.register(Instance::new("a", "same", "h")).await.unwrap();
    let b = services.register(Instance::new("b", "same", "h")).await.unwrap();
    a.unregister().await.unwrap();
    assert!(services.query("a").await.unwrap().is_empty());
    assert_eq!(services.query("b").await.unwrap().len(), 1);
    b.unregister().await.unwrap();
    assert!(services.query("b").await.unwrap().is_empty());
}

/// A restarted process takes over the node from its predecessor, whose session is still alive.
#[tokio::test]
async fn a_restarted_process_takes_over_the_node_and_its_predecessor_yields() {
    let (old, new, base) = (connect().await, connect().await, fresh_path("restart"));
    let mine = ServiceDiscovery::new(&old, &base).register(order("a")).await.unwrap();
    let watcher = ServiceDiscovery::new(&new, &base);
    let theirs = watcher.register(order("a").port(2)).await.unwrap();
    let owner = |zk: &Client| {
        let (zk, path) = (zk.clone(), theirs.path().to_owned());
        async move { zk.exists(&path).await.unwrap().map(|stat| stat.ephemeral_owner) }
    };
    assert_eq!(owner(&old).await, Some(new.session_id().0));
    // Wait until the predecessor notices.
    eventually(async || !mine.is_registered()).await;
    assert_eq!(owner(&old).await, Some(new.session_id().0), "the predecessor must not reclaim the node");
    theirs.unregister().await.unwrap();
    // Wait until the predecessor registers again.
    eventually(async || mine.is_registered()).await;
    mine.unregister().await.unwrap();
    assert!(queried_ids(&watcher).await.is_empty());
}

#[tokio::test]
async fn a_registration_cancelled_at_any_point_leaks_no_node() {
    let (zk, base) = (connect().await, fresh_path("cancel"));
    let services = ServiceDiscovery::new(&zk, &base);
    for kind in [ServiceType::Dynamic, ServiceType::DynamicSequential] {
        for micros in (0..6000).step_by(400) {
            let registered = services.register(order("a").service_type(kind));
            drop(timeout(Duration::from_micros(micros), registered).await);
        }
        // Wait until no instance remains.
        eventually(async || queried_ids(&services).await.is_empty()).await;
    }
}

#[tokio::test]
async fn a_provider_skips_failing_and_disabled_instances() {
    let (zk, base) = (connect().await, fresh_path("provider"));
    let services = ServiceDiscovery::new(&zk, &base).compatible(false);
    let a = services.register(order("a")).await.unwrap();
    let b = services.register(order("b")).await.unwrap();
    let off = services.register(order("off").enabled(false)).await.unwrap();
    let provider = services
        .provider("orders")
        .down_after(2, Duration::MAX)
        .balancer(RoundRobin::default())
        .start()
        .await
        .unwrap();
    until(&mut provider.cache(), &["a", "b", "off"]).await;
    let pick = || provider.pick(Call::new("")).map(|picked| picked.id.clone()).unwrap();
    assert_eq!([pick(), pick(), pick()], ["a", "b", "a"]);
    let failing = loop {
        let picked = provider.pick(Call::new("")).unwrap();
        if picked.id == "a" {
            break picked;
        }
    };
    failing.failed();
    assert!((0..4).any(|_| pick() == "a"), "one failure must not mark an instance down");
    failing.failed();
    assert!((0..4).all(|_| pick() == "b"));
    let other = provider.pick(Call::new("")).unwrap();
    other.failed();
    other.failed();
    assert!((0..4).any(|_| pick() == "a"), "when all instances are down, all are eligible");

    let idle = services.provider("orders").balancer(LeastActive::default()).start().await.unwrap();
    until(&mut idle.cache(), &["a", "b", "off"]).await;
    let busy = idle.pick(Call::new("")).unwrap();
    let call = busy.begin();
    assert!((0..4).all(|_| idle.pick(Call::new("")).unwrap().id != busy.id));
    call.succeeded();
    for gone in [a, b, off] {
        gone.unregister().await.unwrap();
    }
    until(&mut idle.cache(), &[]).await;
    assert!(idle.pick(Call::new("")).is_none());
}

#[tokio::test]
async fn names_resolve_to_live_and_fixed_endpoints() {
    let (zk, other, base) = (connect().await, connect().await, fresh_path("dns"));
    let names = Resolver::new(&zk, &base);
    let mut orders = Resolver::new(&other, &base).watch("orders.shop").await.unwrap();
    assert!(orders.current().is_empty());
    assert!(names.resolve("orders.shop").await.unwrap().is_empty());

    let (one, two) = (Endpoint::new("10.0.0.1", 80), Endpoint::new("2001:db8::1", 81).weight(7).priority(1));
    let first = names.announce("Orders.Shop.", &one).await.unwrap();
    let second = names.announce("orders.shop", &two).await.unwrap();
    let both = [one.clone(), two.clone()];
    assert_eq!(names.resolve("orders.shop").await.unwrap(), both);
    while orders.current() != both {
        timeout(TIMEOUT, orders.changed()).await.unwrap().unwrap();
    }
    first.unregister().await.unwrap();
    while orders.current() != [two.clone()] {
        timeout(TIMEOUT, orders.changed()).await.unwrap().unwrap();
    }
    // Fixed endpoints resolve without a process that announces them.
    let fixed = Endpoint::new("db.example", 5432);
    names.set_fixed("orders.shop", std::slice::from_ref(&fixed)).await.unwrap();
    let (data, _) = zk.get(&format!("{base}/orders.shop")).await.unwrap();
    assert_eq!(&data[..], b"db.example:5432");
    let backup = names.set_fixed("orders.shop", &[fixed.clone().priority(1)]).await;
    assert!(matches!(backup, Err(RecipeError::BadData(_))), "{backup:?}");
    while orders.current() != [fixed.clone(), two.clone()] {
        timeout(TIMEOUT, orders.changed()).await.unwrap().unwrap();
    }
    // The endpoint is announced again after session expiry.
    let zone = Resolver::new(&other, &base).zone().await.unwrap();
    let before = zk.session_id();
    end_session(&zk).await;
    // Wait until it is announced again.
    eventually(async || {
        let stat = other.exists(&format!("{base}/orders.shop/{two}")).await.unwrap();
        zk.session_id() != before && stat.is_some_and(|stat| stat.ephemeral_owner == zk.session_id().0)
    })
    .await;
    // Wait until it is found again.
    eventually(async || zone.look_up("ORDERS.shop").as_deref() == Some(&[fixed.clone(), two.clone()])).await;
    assert_eq!(zone.names(), ["orders.shop"]);
    assert!(zone.look_up("other").is_none() && zone.look_up("a/b").is_none());
    drop(second);
    // Wait until it is withdrawn.
    eventually(async || zone.look_up("orders.shop").as_deref() == Some(std::slice::from_ref(&fixed))).await;
}

#[tokio::test]
async fn withdraw_times_out_when_no_server_is_reachable() {
    let (zk, other, base) =
        (fixtures::connect_for(Duration::from_secs(1)).await, connect().await, fresh_path("away"));
    let names = Resolver::new(&zk, &base);
    let registration = names.announce("orders.shop", &Endpoint::new("10.0.0.1", 80)).await.unwrap();
    zk.testing().pause_dialing(true);
    zk.testing().kill_connection();
    let withdrawn = timeout(TIMEOUT, registration.unregister()).await.unwrap();
    assert!(matches!(withdrawn, Err(RecipeError::Timeout(_))), "{withdrawn:?}");
    zk.testing().pause_dialing(false);
    let names = Resolver::new(&other, &base);
    // Wait until the endpoint is removed.
    eventually(async || names.resolve("orders.shop").await.unwrap().is_empty()).await;
}

#[tokio::test]
async fn spring_instances_that_are_out_of_service_are_never_picked() {
    let services = ServiceDiscovery::new(&connect().await, &fresh_path("spring"));
    for (status, picked) in [("UP", true), ("up", true), (" ", true), ("OUT_OF_SERVICE", false)] {
        let json = serde_json::json!({
            "name": "orders", "id": "a", "address": null, "payload": {"metadata": {"instance_status": status}},
        });
        let registered =
            services.register(Instance::decode(json.to_string().as_bytes()).unwrap()).await.unwrap();
        let provider = services.provider("orders").start().await.unwrap();
        assert_eq!(provider.pick(Call::default()).is_some(), picked, "{status}");
        registered.unregister().await.unwrap();
    }
}
