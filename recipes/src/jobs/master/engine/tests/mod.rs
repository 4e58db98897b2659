//! Tests that drive the engine directly.

mod grants;
mod kinds;
mod model;
mod rules;
mod scale;
mod sharing;
mod world;
