//! What a service can register.

use futures::TryFutureExt;

use crate::error::BoxError;

/// Something through which callers find this replica. A [service](crate::ServiceBuilder::register) withdraws it before anything else.
pub trait Registered: Send + 'static {
    /// Returns once it is withdrawn.
    fn withdraw(self) -> impl Future<Output = Result<(), Box<dyn std::error::Error + Send + Sync>>> + Send;
}

macro_rules! registered {
    ($type:ty, $withdraw:ident) => {
        impl Registered for $type {
            fn withdraw(self) -> impl Future<Output = Result<(), BoxError>> + Send {
                self.$withdraw().err_into()
            }
        }
    };
}

registered!(crate::discovery::Registration, unregister);
registered!(crate::naming::Announcement, unregister);
registered!(crate::GroupMember, leave);
#[cfg(feature = "dubbo")]
registered!(crate::dubbo::Export, unregister);
#[cfg(feature = "dubbo")]
registered!(crate::dubbo::Registration, unregister);
#[cfg(feature = "tonic")]
registered!(crate::grpc::RunningJavaServer, shutdown);
