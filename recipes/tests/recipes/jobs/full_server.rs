//! A queue on a server whose tree is at its limit.

use bytes::Bytes;
use tokio::sync::watch;
use zk_client::Client;
use zk_recipes::jobs::{JobError, JobQueue, JobState, Waiting};
use zk_server::Server;
use zk_server::config::ServerConfig;
use zk_test_support::{eventually, soon};

use super::{HOUR, options};

/// Submits ever smaller delayed jobs until none fits, and returns their IDs.
async fn fill(queue: &JobQueue<Bytes, Bytes>) -> Vec<String> {
    let mut ids = Vec::new();
    for size in [60_000, 4000, 0] {
        loop {
            let id = format!("filler-{}", ids.len());
            match queue.submit_with(&id, &vec![0; size].into(), options().delay(HOUR)).await {
                Ok(_) => ids.push(id),
                Err(error) => break assert!(error.to_string().contains("QuotaExceeded"), "{error}"),
            }
        }
    }
    ids
}

#[tokio::test]
async fn a_full_tree_is_named_charges_no_job_and_lets_jobs_be_cancelled_and_deleted() {
    let config = ServerConfig::builder().data_dir("unused").client_port(0).listen_address("127.0.0.1");
    let config = config.set("maxTreeBytes", 1 << 20).build().unwrap();
    let server = Server::builder().memory().server_config(config).start().unwrap();
    let zk = Client::connect(&server.connect_string()).await.unwrap();
    let queue = JobQueue::raw(&zk, "/q").options(options().max_attempts(1).max_interruptions(1));
    let (finish, may_finish) = watch::channel(false);
    tokio::spawn(queue.worker("w").run(move |_, _| {
        let mut may_finish = may_finish.clone();
        async move { Ok(may_finish.wait_for(|may| *may).await.map(|_| vec![1; 50_000].into())?) }
    }));
    for id in ["running", "next"] {
        queue.submit(id, &Bytes::new()).await.unwrap();
    }
    eventually(async || queue.status("running").await.unwrap().state == JobState::Running).await;
    let fillers = fill(&queue).await;
    finish.send_replace(true);
    eventually(async || queue.waiting("next").await.unwrap() == Some(Waiting::OutOfSpace)).await;
    assert!(queue.stats().await.unwrap().out_of_space);

    let (last, others) = fillers.split_last().unwrap();
    assert!(queue.cancel(last).await.unwrap());
    assert!(matches!(soon(queue.wait(last)).await, Err(JobError::Cancelled(_))));
    assert!(queue.delete_many(others, None).await.unwrap().into_iter().all(|result| result.unwrap()));
    for id in ["running", "next"] {
        assert_eq!(soon(queue.wait(id)).await.unwrap().len(), 50_000);
        assert_eq!(queue.status(id).await.unwrap().attempts, 1);
    }
    eventually(async || !queue.is_out_of_space().await.unwrap()).await;
}
