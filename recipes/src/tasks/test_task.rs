//! A stand-in for the runner of a task in unit tests.

use tokio::sync::watch;
use zk_client::Client;

use super::context::{Hold, TaskCtx, TestHold};
use crate::token::FencingToken;

/// Builds a [`TaskCtx`] that needs no server, and lets a test stop the task or take its hold away.
///
/// ```
/// use zk_recipes::{Held, TaskCtx, TestTask};
///
/// async fn consume(ctx: TaskCtx) -> anyhow::Result<u64> {
///     ctx.stop_requested().await;
///     Ok(ctx.token().0)
/// }
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> anyhow::Result<()> {
/// let test = TestTask::new();
/// let task = tokio::spawn(consume(test.ctx()));
/// test.request_stop();
/// assert_eq!(task.await??, 1);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct TestTask {
    hold: TestHold,
    stop: watch::Sender<bool>,
}

impl Default for TestTask {
    fn default() -> Self {
        Self::new()
    }
}

impl TestTask {
    /// A run with the fencing token 1.
    pub fn new() -> Self {
        let (is_lost, stop) = Default::default();
        TestTask { hold: TestHold { token: FencingToken(1), client: None, is_lost }, stop }
    }

    /// Sets the [fencing token](crate::Held::token).
    pub fn token(mut self, token: FencingToken) -> Self {
        self.hold.token = token;
        self
    }

    /// Sets [`TaskCtx::client`], on which [`fenced`](crate::Held::fenced) starts its transactions. They commit until the hold is
    /// [lost](TestTask::lose).
    pub fn client(mut self, client: &Client) -> Self {
        self.hold.client = Some(client.clone());
        self
    }

    /// The context to pass to the task.
    pub fn ctx(&self) -> TaskCtx {
        TaskCtx { hold: Hold::Test(Box::new(self.hold.clone())), stop: self.stop.clone() }
    }

    /// Makes [`TaskCtx::stop_requested`] resolve, as a shutdown does.
    pub fn request_stop(&self) {
        self.stop.send_replace(true);
    }

    /// Ends the hold, as the expiry of a session does. A real runner then drops the task; to test that, run it in
    /// [`while_held`](crate::Held::while_held).
    pub fn lose(&self) {
        self.hold.is_lost.send_replace(true);
        self.request_stop();
    }
}
