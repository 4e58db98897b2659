//! Connections with TLS.

use std::net::TcpListener;
use std::time::Duration;

use tonic::Code;
use tonic::transport::{Certificate, ClientTlsConfig, Identity, Server, ServerTlsConfig};
use zk_recipes::discovery::{Instance, ServiceDiscovery};
use zk_recipes::grpc::Channel;

use crate::harness::*;

/// A provider with a certificate for `echo.test`, and a configuration that trusts it.
fn tls_provider() -> (Provider, ClientTlsConfig) {
    let key = rcgen::generate_simple_self_signed(["echo.test".to_owned()]).unwrap();
    let identity = Identity::from_pem(key.cert.pem(), key.signing_key.serialize_pem());
    let server = Server::builder().tls_config(ServerTlsConfig::new().identity(identity)).unwrap();
    let provider = Provider::start_on(TcpListener::bind("127.0.0.1:0").unwrap(), server);
    (provider, ClientTlsConfig::new().ca_certificate(Certificate::from_pem(key.cert.pem())))
}

#[tokio::test]
async fn the_certificate_is_verified_and_there_is_no_fallback_to_plaintext() {
    let fixture = Fixture::new().await;
    let (provider, trusting) = tls_provider();
    let registration = fixture.register(provider.port, "").await;
    let named = trusting.clone().domain_name("echo.test");
    assert_eq!(call(&fixture.channel().tls(named.clone()).build()).await.unwrap(), provider.port);

    let failing =
        || fixture.channel().wait_for_provider(Duration::ZERO).endpoint(|e| e.connect_timeout(LONG));
    assert_fails(call(&failing().tls(trusting).build()).await, Code::Unavailable, "not valid for name");
    let untrusting = ClientTlsConfig::new().domain_name("echo.test");
    assert_fails(call(&failing().tls(untrusting).build()).await, Code::Unavailable, "UnknownIssuer");
    assert_fails(call(&failing().build()).await, Code::Unavailable, "cannot connect");
    assert_eq!(provider.calls(), 1);

    fixture.unregister(registration).await;
    let (plaintext, _registration) = fixture.provider("").await;
    assert_fails(call(&failing().tls(named).build()).await, Code::Unavailable, "cannot connect");
    assert_eq!(plaintext.calls(), 0);
}

#[tokio::test]
async fn an_instance_is_called_on_its_tls_port() {
    let fixture = Fixture::new().await;
    let (plaintext, (secure, trusting)) = (Provider::start(), tls_provider());
    let services = ServiceDiscovery::new(&fixture.zk, "/services");
    let instance = Instance::new("echo", "1", "127.0.0.1").port(plaintext.port).ssl_port(secure.port);
    let _registration = services.register(instance).await.unwrap();
    let channel =
        async || Channel::discovery(services.provider("echo").start().await.unwrap()).wait_for_provider(LONG);
    assert_eq!(call(&channel().await.build()).await.unwrap(), plaintext.port);
    assert_eq!(
        call(&channel().await.tls(trusting.domain_name("echo.test")).build()).await.unwrap(),
        secure.port
    );
}
