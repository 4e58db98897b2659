//! One HTTP request on a connection of its own, with limits on its time and on the size of the reply.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::StatusCode;
use hyper::header::HOST;
use hyper::http::request::Builder;
use hyper_util::rt::TokioIo;
use zk_client::rustls::ClientConfig;
use zk_client::rustls::pki_types::ServerName;
use zk_client::{Connector, Host, TcpConnector};

use crate::error::Result;

/// Kubernetes stores objects of up to 1.5 MiB.
const REPLY_BYTES_MAX: usize = 8 << 20;

pub struct Endpoint {
    pub host: Host,
    pub tls: Option<Arc<ClientConfig>>,
    pub timeout: Duration,
}

impl Endpoint {
    pub async fn send(&self, request: Builder, body: Bytes) -> Result<(StatusCode, Bytes)> {
        let exchange = async {
            let mut stream = TcpConnector.connect(&self.host, self.timeout).await?;
            if let Some(config) = self.tls.clone() {
                let name = ServerName::try_from(self.host.name.clone())?;
                stream = Box::new(tokio_rustls::TlsConnector::from(config).connect(name, stream).await?);
            }
            let (mut sender, connection) =
                hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
            // Dropping the set closes the connection.
            let mut task = tokio::task::JoinSet::new();
            task.spawn(connection);
            let request = request.header(HOST, self.host.to_string()).body(Full::new(body))?;
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body =
                Limited::new(body, REPLY_BYTES_MAX).collect().await.map_err(|error| error.to_string())?;
            Ok((head.status, body.to_bytes()))
        };
        let timed_out = |_| format!("{} did not reply within {:?}", self.host, self.timeout);
        tokio::time::timeout(self.timeout, Box::pin(exchange)).await.map_err(timed_out)?
    }
}
