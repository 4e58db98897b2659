//! Runs the parts of an application together: job handlers, schedules, singletons, shards, registrations and its own tasks.

mod builder;
mod health;
#[cfg(feature = "jobs")]
mod jobs;
#[cfg(feature = "jobs")]
mod queues;
mod registered;
mod signals;
mod supervisor;

pub use builder::{Service, ServiceBuilder};
pub use health::{Health, RunningJob, ServiceStatus};
pub use registered::Registered;
pub use signals::shutdown_signal;
pub use supervisor::ServiceError;
