//! Data directories: Apache's recorded ones, our own, and damaged ones.

mod ahead;
mod crash;
mod damage;
mod epoch_change;
mod history;
mod lost_history;
mod member;
mod member_crash;
mod model;
mod operators;
mod purge;
mod round_trip;
mod start;
mod vectors;
