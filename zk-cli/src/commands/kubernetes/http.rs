//! HTTP requests, with limits on their time and on the size of the reply.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::StatusCode;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::HOST;
use hyper::http::request::Builder;
use hyper_util::rt::TokioIo;
use tokio::task::JoinSet;
use zk_client::rustls::pki_types::ServerName;
use zk_client::{Connector, Host, TcpConnector, Tls};

use crate::error::Result;

/// Kubernetes stores objects of up to 1.5 MiB.
const REPLY_BYTES_MAX: usize = 8 << 20;

pub struct Endpoint {
    pub host: Host,
    pub tls: Option<Tls>,
    pub timeout: Duration,
}

pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    /// Dropping this closes the socket.
    _task: JoinSet<hyper::Result<()>>,
}

impl Endpoint {
    /// Uses the connection in `idle` if it is open, and leaves one there after a complete reply.
    pub async fn send(
        &self,
        idle: &mut Option<Connection>,
        request: Builder,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes)> {
        let exchange = async {
            let mut connection = match idle.take().filter(|connection| !connection.sender.is_closed()) {
                Some(connection) => connection,
                None => self.connect().await?,
            };
            let request = request.header(HOST, self.host.to_string()).body(Full::new(body))?;
            connection.sender.ready().await?;
            let (head, body) = connection.sender.send_request(request).await?.into_parts();
            let body =
                Limited::new(body, REPLY_BYTES_MAX).collect().await.map_err(|error| error.to_string())?;
            *idle = Some(connection);
            Ok((head.status, body.to_bytes()))
        };
        let timed_out = |_| format!("{} did not reply within {:?}", self.host, self.timeout);
        tokio::time::timeout(self.timeout, Box::pin(exchange)).await.map_err(timed_out)?
    }

    async fn connect(&self) -> Result<Connection> {
        let mut stream = TcpConnector.connect(&self.host, self.timeout).await?;
        if let Some(tls) = &self.tls {
            let name = ServerName::try_from(self.host.name.clone())?;
            stream =
                Box::new(tokio_rustls::TlsConnector::from(tls.to_rustls()?).connect(name, stream).await?);
        }
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        Ok(Connection { sender, _task: JoinSet::from_iter([connection]) })
    }
}
