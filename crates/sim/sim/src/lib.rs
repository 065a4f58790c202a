//! A simulated world for the real code: one seed decides everything, and judges look at every step.
//!
//! It knows no clock, no file and no chance but [`Rng`], and no thread but those that share the work of the explorer.

pub mod chart;
pub mod cluster;
pub mod core;
pub mod elections;
pub mod explore;
pub mod locality;
pub mod mutants;
pub mod replay;
pub mod rng;
mod verdict;

pub use rng::Rng;
