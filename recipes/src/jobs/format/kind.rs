//! The trait that makes a type a kind of job.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::options::JobOptions;

/// A kind of job. The type is its payload, which is stored as JSON. See [`Jobs`](crate::jobs::Jobs) for an example.
pub trait Job: Serialize + DeserializeOwned + Send + 'static {
    /// The name under which its jobs are stored, and find their workers. Keep it when you rename the type.
    ///
    /// It has up to 200 bytes, and no control characters. The empty name stands for the jobs without a kind, such as those that
    /// [`JobQueue::new`](crate::jobs::JobQueue::new) submits.
    const KIND: &'static str;

    /// Its result, which is stored as JSON.
    type Output: Serialize + DeserializeOwned + Send + 'static;

    /// The options of its jobs, unless a submission has its own.
    fn options() -> JobOptions {
        JobOptions::default()
    }
}
