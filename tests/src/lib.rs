//! What the whole-system tests share: the server under test, whole ensembles, a client of the bare wire, recorded
//! frames, fuzz targets, the explorer of the recipes.

pub mod accident;
#[cfg(feature = "whole")]
pub mod ensemble;
pub mod fuzz;
#[cfg(feature = "whole")]
mod seeds;
pub mod server;
#[cfg(feature = "whole")]
pub mod sim;
pub mod vectors;
pub mod wire;
#[cfg(feature = "whole")]
pub mod world;

#[cfg(feature = "whole")]
pub use seeds::Seeds;
