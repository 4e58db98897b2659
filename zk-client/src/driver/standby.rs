//! Keeps a session alive while the application's runtime is blocked or overloaded.
//!
//! The driver is a task of that runtime, which saves two thread handoffs per request. A standby thread, one for the process,
//! wakes the task now and then. If it does not run promptly, the standby polls the driver in its place. The application's
//! reactor may be stuck too, so the standby polls at a fixed rate and makes its system calls directly.

use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::shared::Shared;
use crate::transport::without_reactor;

const CHECKS_PER_TIMEOUT: u32 = 16;
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// A runtime that is blocked for this many session timeouts has hung, and others should get its locks.
const TIMEOUTS_MAX: u32 = 2;

/// How long the task may take to run after it was woken.
const RESPONSE_TIME: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

static STANDBY: LazyLock<Option<Handle>> = LazyLock::new(|| {
    let (started, handle) = std::sync::mpsc::channel();
    let run = move || {
        let runtime = Builder::new_current_thread().enable_io().enable_time().build().ok()?;
        started.send(runtime.handle().clone()).ok()?;
        runtime.block_on(std::future::pending::<Option<()>>())
    };
    // Either failure drops the sender.
    let _ = std::thread::Builder::new().name("zk-standby".into()).spawn(run);
    let warn =
        |_: &_| tracing::warn!("cannot start the standby thread; a blocked runtime will lose its sessions");
    handle.recv().inspect_err(warn).ok()
});

/// The standby's runtime, which lasts as long as the process.
pub(super) fn runtime() -> Option<&'static Handle> {
    STANDBY.as_ref()
}

struct Driver {
    /// `None` once it has ended or panicked.
    future: Option<BoxFuture<'static, ()>>,
    /// That of the application's task, whichever thread polls.
    waker: Waker,
    /// The task has run since the standby last woke it.
    has_run: bool,
}

impl Driver {
    fn poll(&mut self) -> Poll<()> {
        if let Some(mut future) = self.future.take()
            && future.as_mut().poll(&mut Context::from_waker(&self.waker)).is_pending()
        {
            self.future = Some(future);
            return Poll::Pending;
        }
        Poll::Ready(())
    }
}

/// The application's task. The driver ends with it.
struct Task {
    driver: Arc<Mutex<Driver>>,
    standby: Option<JoinHandle<()>>,
}

impl Future for Task {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut driver = self.driver.lock();
        driver.waker.clone_from(cx.waker());
        driver.has_run = true;
        driver.poll()
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.standby.iter().for_each(JoinHandle::abort);
        // Dropping it closes the session, which must be done before the runtime's shutdown returns.
        let future = self.driver.lock().future.take();
        drop(future);
    }
}

pub(super) fn with_standby(
    shared: Arc<Shared>,
    driver: impl Future<Output = ()> + Send + 'static,
) -> impl Future<Output = ()> {
    let driver = Driver { future: Some(Box::pin(driver)), waker: Waker::noop().clone(), has_run: false };
    let driver = Arc::new(Mutex::new(driver));
    let standby = runtime().map(|runtime| runtime.spawn(stand_by(shared, driver.clone())));
    Task { driver, standby }
}

/// A driver that is locked is running, and needs no help.
async fn stand_by(shared: Arc<Shared>, driver: Arc<Mutex<Driver>>) {
    let (mut is_neglected, mut last_run) = (false, Instant::now());
    loop {
        let timeout = shared.with(|session| session.shortest_timeout());
        let next_check = Instant::now() + (timeout / CHECKS_PER_TIMEOUT).min(CHECK_INTERVAL_MAX);
        while is_neglected && Instant::now() < next_check.min(last_run + TIMEOUTS_MAX * timeout) {
            if let Some(mut driver) = driver.try_lock() {
                // The task must register its interest in the socket again, or end.
                driver.waker.wake_by_ref();
                if without_reactor(|| driver.poll()).0.is_ready() {
                    return;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        tokio::time::sleep_until(next_check).await;
        if let Some(mut driver) = driver.try_lock() {
            if std::mem::take(&mut driver.has_run) {
                last_run = Instant::now();
            }
            driver.waker.wake_by_ref();
        }
        sleep(RESPONSE_TIME).await;
        is_neglected = driver.try_lock().is_some_and(|driver| !driver.has_run);
    }
}
