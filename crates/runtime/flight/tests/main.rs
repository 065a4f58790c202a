//! The recorder over real cores in a small simulation: recordings replay identically, and corrupt
//! ones are refused.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test fails by a panic"
)]

#[cfg(test)]
mod damage;
#[cfg(test)]
mod events;
#[cfg(test)]
mod ring;
#[cfg(test)]
mod world;
