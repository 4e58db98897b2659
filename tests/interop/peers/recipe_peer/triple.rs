//! A Triple provider and caller whose methods take and return a `google.protobuf.StringValue`.

use std::convert::Infallible;

use serde_json::Value;
use tokio::sync::oneshot;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;
use tower::service_fn;
use zk_recipes::dubbo::Url;

use crate::{Args, BoxError, CallFuture, Handle, unknown_method};

/// Replies to every call with its port and the key of the service that the call names.
pub struct TripleServer(Option<oneshot::Sender<()>>);

impl TripleServer {
    pub fn start(address: &str) -> Result<Self, BoxError> {
        let incoming = TcpIncoming::bind(address.parse()?)?.with_nodelay(Some(true));
        let port = incoming.local_addr()?.port();
        let service = service_fn(move |request: http::Request<Body>| {
            let header =
                |name| request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or("");
            let service = Url::new("tri", "")
                .with_path(request.uri().path().split('/').nth(1).unwrap_or_default())
                .with("group", header("tri-service-group"))
                .with("version", header("tri-service-version"));
            let reply = format!("{port} {}", service.service_key());
            let method = service_fn(move |_: Request<String>| {
                std::future::ready(Ok::<_, Status>(Response::new(reply.clone())))
            });
            let mut grpc = tonic::server::Grpc::new(ProstCodec::default());
            async move { Ok::<_, Infallible>(grpc.unary(method, request).await) }
        });
        let (stop, stopped) = oneshot::channel();
        tokio::spawn(Server::builder().serve_with_incoming_shutdown(service, incoming, async {
            let _ = stopped.await;
        }));
        Ok(TripleServer(Some(stop)))
    }
}

impl Handle for TripleServer {
    fn call<'a>(&'a mut self, method: &'a str, _: &'a Args) -> CallFuture<'a> {
        Box::pin(async move {
            match method {
                "stop" => drop(self.0.take()),
                _ => return Err(unknown_method(method)),
            }
            Ok(Value::Null)
        })
    }
}

pub async fn call(provider: &Url, method: &str) -> Result<String, BoxError> {
    let channel = Endpoint::from_shared(format!("http://{}", provider.address()))?.connect().await?;
    let mut request = Request::new(String::new());
    for (name, value) in
        [("tri-service-group", provider.group()), ("tri-service-version", provider.version())]
    {
        if !value.is_empty() {
            request.metadata_mut().insert(name, value.parse()?);
        }
    }
    let mut grpc = tonic::client::Grpc::new(channel);
    grpc.ready().await?;
    let path = format!("/{}/{method}", provider.path()).parse()?;
    Ok(grpc.unary(request, path, ProstCodec::default()).await?.into_inner())
}
