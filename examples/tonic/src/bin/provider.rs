//! Usage: `provider ZOOKEEPER IP:PORT [DRAIN_SECONDS]`

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use greeter::greeter_server::{Greeter, GreeterServer, SERVICE_NAME};
use greeter::{HelloReply, HelloRequest};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tonic::transport::{Server, server::TcpIncoming};
use tonic::{Request, Response, Status};
use zk_recipes::Client;
use zk_recipes::dubbo::{Registry, Url};

struct Hello(SocketAddr);

#[tonic::async_trait]
impl Greeter for Hello {
    async fn say_hello(&self, request: Request<HelloRequest>) -> Result<Response<HelloReply>, Status> {
        let message = format!("Hello {}, from {}", request.get_ref().name, self.0);
        Ok(Response::new(HelloReply { message }))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let argument = |n| std::env::args().nth(n).ok_or("usage: provider ZOOKEEPER IP:PORT [DRAIN_SECONDS]");
    let drain = Duration::from_secs(argument(3).map_or(Ok(5), |seconds| seconds.parse())?);
    let incoming = TcpIncoming::bind(argument(2)?.parse()?)?.with_nodelay(Some(true));
    let address = incoming.local_addr()?;
    if address.ip().is_unspecified() {
        return Err("give an IP address that consumers can reach".into());
    }
    let zk = Client::connect(&argument(1)?).await?;

    // Start: serve, then register.
    let (stop, stopped) = oneshot::channel::<()>();
    let service = GreeterServer::new(Hello(address));
    let stopped = async { stopped.await.unwrap_or(()) };
    let mut server = tokio::spawn(Server::builder().serve_with_incoming_shutdown(service, incoming, stopped));
    let url: Url = format!("tri://{address}/{SERVICE_NAME}?methods=SayHello&warmup=0").parse()?;
    let export = Registry::new(&zk).export("greeter", &[url]).await?;
    let terminated = termination()?;
    println!("serving on {address}");
    tokio::select! {
        _ = terminated => {}
        result = &mut server => return Err(format!("the server stopped: {result:?}").into()),
    }

    // Stop: unregister, keep serving until the consumers have noticed, then finish the calls in flight.
    let unregistered = timeout(Duration::from_secs(5), export.unregister()).await;
    if !matches!(unregistered, Ok(Ok(()))) {
        eprintln!("still registered until the session ends: {unregistered:?}");
    }
    sleep(drain).await;
    drop(stop);
    timeout(Duration::from_secs(15), server).await.map_err(|_| "calls were still in flight")???;
    Ok(zk.close().await?)
}

/// Completes on Ctrl-C or SIGTERM.
#[cfg(unix)]
fn termination() -> std::io::Result<impl Future> {
    use tokio::signal::unix::{SignalKind, signal};
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    Ok(async move {
        tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
    })
}

#[cfg(not(unix))]
fn termination() -> std::io::Result<impl Future> {
    Ok(tokio::signal::ctrl_c())
}
