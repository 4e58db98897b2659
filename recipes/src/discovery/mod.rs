//! Service discovery in the layout of Curator's x-discovery. Instances register under `<base>/<name>/<id>`. Callers
//! watch them and choose one with a [load balancer](balance).

pub mod balance;
#[cfg(feature = "tower")]
mod changes;
pub(crate) mod clock;
mod instance;
mod provider;
mod registration;
mod sequential;
mod service;
mod service_cache;
mod uri_spec;

#[cfg(feature = "tower")]
pub use changes::Changes;
pub use instance::{Instance, ServiceType};
pub use provider::{Picked, ProviderBuilder, ServiceProvider};
pub use registration::Registration;
pub use service::ServiceDiscovery;
pub use service_cache::{Instances, ServiceCache};
pub use uri_spec::{UriPart, UriSpec};
