//! Real servers, clients and recipes together, in one process.

mod accidents;
mod client_vectors;
mod ensemble;
mod job_round_trips;
mod leader_changes;
mod local_sessions;
mod master_worker;
mod observer_masters;
mod reconfig;
mod reused_epochs;
mod stored_data;
