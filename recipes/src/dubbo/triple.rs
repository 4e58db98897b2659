//! Calls a provider's metadata service over Triple, which is compatible with gRPC.

use std::collections::BTreeMap;
use std::error::Error;

use serde::Serialize;
use serde_json::{Value, json};
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use tonic_prost::ProstCodec;

use super::metadata::url_host;
use super::{MetadataInfo, MetadataSource, hessian};
use crate::discovery::Instance;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const MAX_REPLY_BYTES: usize = 8 << 20;

/// Uses the protobuf service of Dubbo 3.3 if the instance announces it, and otherwise the Java interface.
pub(super) struct TripleMetadata;

#[derive(prost::Message)]
struct MetadataRequest {
    #[prost(string, tag = 1)]
    revision: String,
}

#[derive(prost::Message)]
struct MetadataInfoV2 {
    #[prost(string, tag = 1)]
    app: String,
    #[prost(string, tag = 2)]
    revision: String,
    #[prost(btree_map = "string, message", tag = 3)]
    services: BTreeMap<String, ServiceInfoV2>,
}

#[derive(PartialEq, Serialize, prost::Message)]
struct ServiceInfoV2 {
    #[prost(string, tag = 1)]
    name: String,
    #[prost(string, tag = 2)]
    group: String,
    #[prost(string, tag = 3)]
    version: String,
    #[prost(string, tag = 4)]
    protocol: String,
    #[prost(int32, tag = 5)]
    port: i32,
    #[prost(string, tag = 6)]
    path: String,
    #[prost(btree_map = "string, string", tag = 7)]
    params: BTreeMap<String, String>,
}

/// Triple's envelope for methods whose arguments are not protobuf messages.
#[derive(prost::Message)]
struct RequestWrapper {
    #[prost(string, tag = 1)]
    serialization: String,
    #[prost(bytes = "vec", repeated, tag = 2)]
    arguments: Vec<Vec<u8>>,
    #[prost(string, repeated, tag = 3)]
    argument_types: Vec<String>,
}

#[derive(prost::Message)]
struct ResponseWrapper {
    #[prost(bytes = "vec", tag = 2)]
    data: Vec<u8>,
}

#[async_trait::async_trait]
impl MetadataSource for TripleMetadata {
    async fn fetch(&self, instance: &Instance, revision: &str) -> Result<MetadataInfo> {
        let reply = if instance.metadata("meta-v") == Some("2.0.0") {
            let request = MetadataRequest { revision: revision.to_owned() };
            let method = "/org.apache.dubbo.metadata.MetadataServiceV2/GetMetadataInfo";
            let MetadataInfoV2 { app, revision, services } = call(instance, method, "2.0.0", request).await?;
            json!({"app": app, "revision": revision, "services": services})
        } else {
            let request = RequestWrapper {
                // Triple's name for Hessian 2.
                serialization: "hessian4".to_owned(),
                arguments: vec![hessian::encode_string(revision)?],
                argument_types: vec!["java.lang.String".to_owned()],
            };
            let method = "/org.apache.dubbo.metadata.MetadataService/getMetadataInfo";
            let ResponseWrapper { data } = call(instance, method, "1.0.0", request).await?;
            hessian::decode(&data)?
        };
        // Dubbo replies with null or an empty message if it does not know the revision.
        if reply["revision"] != revision {
            return Err(format!("the provider does not have revision {revision:?}").into());
        }
        Ok(serde_json::from_value(reply)?)
    }
}

async fn call<Request, Reply>(
    instance: &Instance,
    method: &'static str,
    version: &str,
    request: Request,
) -> Result<Reply>
where
    Request: prost::Message + 'static,
    Reply: prost::Message + Default + 'static,
{
    let endpoint = Endpoint::from_shared(format!("http://{}:{}", url_host(instance), port(instance)?))?;
    let channel = endpoint.connect().await.map_err(|error| root_cause(&error))?;
    let mut grpc = Grpc::new(channel).max_decoding_message_size(MAX_REPLY_BYTES);
    let mut request = tonic::Request::new(request);
    request.metadata_mut().insert("tri-service-group", instance.name.parse()?);
    request.metadata_mut().insert("tri-service-version", version.parse()?);
    grpc.ready().await?;
    let reply = grpc.unary(request, method.parse()?, ProstCodec::default()).await;
    Ok(reply.map_err(|status| format!("{:?}: {:?}", status.code(), status.message()))?.into_inner())
}

/// The Triple port of the instance's metadata service.
fn port(instance: &Instance) -> Result<u16> {
    let params = instance.metadata("dubbo.metadata-service.url-params").unwrap_or_default();
    let params: Value = serde_json::from_str(params).map_err(|_| "it announces no metadata service")?;
    if params["protocol"] != "tri" {
        return Err(format!(
            "its metadata service speaks {} instead of Triple; set metadata-service-protocol=tri or \
             metadata-type=remote on the provider",
            params["protocol"]
        )
        .into());
    }
    let port = params["port"].as_str().and_then(|port| port.parse().ok());
    Ok(port.ok_or("its metadata service has no valid port")?)
}

/// tonic's own message is only "transport error".
fn root_cause(error: &(dyn Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}
