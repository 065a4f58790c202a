//! Deterministic simulation of the real code: one seed determines a run, and invariants are checked
//! after every step.
//!
//! It uses no clock, no file, no randomness except [`Rng`], and no threads except the explorer's
//! workers.

pub mod chart;
pub mod cluster;
pub mod core;
pub mod elections;
pub mod explore;
pub mod locality;
pub mod mutants;
pub mod network;
pub mod replay;
pub mod rng;
mod verdict;

pub use rng::Rng;
