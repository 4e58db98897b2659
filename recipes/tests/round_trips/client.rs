//! The client's operations on paths and subtrees.

use zk_client::{Acl, Client, Parents, Perms, ServerCode};

use crate::{connect, create_all, numbered, server};

/// Creates `/t`: 5,000 nodes on 9 levels, of which 1,667 have children.
async fn create_tree(zk: &Client) {
    let mut paths = vec!["/t".to_owned()];
    for node in 1..5000 {
        paths.push(format!("{}/{node}", paths[(node - 1) / 3]));
    }
    create_all(zk, &paths).await;
}

#[tokio::test(start_paused = true)]
async fn a_subtree_is_read_and_deleted_many_parents_at_a_time() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    create_tree(&zk).await;
    assert_eq!(trips.at_most(40, zk.walk("/t")).await.unwrap().len(), 5000);
    trips.at_most(50, zk.delete("/t").recursive()).await.unwrap();
    assert!(trips.widest() <= 500, "other requests of the client must not have to wait");
    assert_eq!(zk.exists("/t").await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn a_recursive_delete_handles_any_depth_and_unreadable_leaves() {
    let server = server();
    let (zk, _) = connect(&server).await;
    let chain: Vec<_> = (1..=300).map(|depth| "/d".repeat(depth)).collect();
    create_all(&zk, &chain).await;
    zk.create("/d/secret", "").acl(vec![Acl::new(Perms::WRITE, "world", "anyone")]).await.unwrap();
    zk.delete("/d").recursive().await.unwrap();
    assert_eq!(zk.exists("/d").await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn a_recursive_delete_names_the_node_that_it_may_not_delete() {
    let server = server();
    let (zk, _) = connect(&server).await;
    create_tree(&zk).await;
    zk.ensure_path("/t/2/kept/child").await.unwrap();
    zk.set_acl("/t/2/kept", &[Acl::read_only()], None).await.unwrap();
    let error = zk.delete("/t").recursive().await.unwrap_err();
    assert_eq!(error.code(), Some(ServerCode::NO_AUTH));
    assert!(error.to_string().contains("/t/2/kept/child"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn missing_parents_cost_one_round_trip_at_any_depth() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    // Existing ancestors need no permission.
    zk.ensure_path("/closed/open").await.unwrap();
    zk.set_acl("/closed", &[Acl::read_only()], None).await.unwrap();
    let deep = |name: &str| format!("/closed/open{}", format!("/{name}").repeat(20));
    trips.at_most(2, zk.ensure_path(&deep("a"))).await.unwrap();
    assert!(zk.exists(&deep("a")).await.unwrap().is_some());
    trips.at_most(1, zk.ensure_path(&deep("a"))).await.unwrap();
    assert_eq!(trips.widest(), 1);
    trips.at_most(2, zk.create(&deep("b"), "").parents(Parents::Container)).await.unwrap();

    let error = zk.create("/closed/x/y/z", "").parents(Parents::Persistent).await.unwrap_err();
    assert_eq!(error.code(), Some(ServerCode::NO_AUTH));
    zk.ensure_path(&"/c".repeat(100)).await.unwrap();
    assert_eq!(zk.count_descendants("/c").await.unwrap(), 99);
}

#[tokio::test(start_paused = true)]
async fn a_wide_directory_is_deleted_in_batches() {
    let server = server();
    let (zk, trips) = connect(&server).await;
    zk.ensure_path("/w").await.unwrap();
    create_all(&zk, &numbered("/w/", 3000)).await;
    trips.at_most(9, zk.delete("/w").recursive()).await.unwrap();
}
