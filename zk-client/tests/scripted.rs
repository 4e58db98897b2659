//! Tests the client against a scripted server, over in-memory connections and with virtual time.

#[path = "scripted/peer.rs"]
mod peer;

#[path = "scripted/cancel.rs"]
mod cancel;
#[path = "scripted/guards.rs"]
mod guards;
#[path = "scripted/hostile.rs"]
mod hostile;
#[path = "scripted/keepalive.rs"]
mod keepalive;
#[path = "scripted/leases.rs"]
mod leases;
#[path = "scripted/order.rs"]
mod order;
#[path = "scripted/pipeline.rs"]
mod pipeline;
#[path = "scripted/reconnect.rs"]
mod reconnect;
#[path = "scripted/recorded.rs"]
mod recorded;
#[path = "scripted/recovery.rs"]
mod recovery;
#[path = "scripted/roots.rs"]
mod roots;
#[path = "scripted/track_ensemble.rs"]
mod track_ensemble;
#[path = "scripted/watches.rs"]
mod watches;
