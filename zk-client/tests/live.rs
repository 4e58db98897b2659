//! Runs every operation against a real server: an embedded zk-server, or the one at
//! `ZK_TEST_CONNECT=host:port`, which needs `extendedTypesEnabled` for TTL nodes. Each test uses its own
//! chroot.

#[path = "live/basic.rs"]
mod basic;
#[path = "live/leases.rs"]
mod leases;
#[path = "live/restart.rs"]
mod restart;
#[path = "live/sessions.rs"]
mod sessions;
#[path = "live/support.rs"]
mod support;
#[path = "live/typed.rs"]
mod typed;
#[path = "live/watching.rs"]
mod watching;
