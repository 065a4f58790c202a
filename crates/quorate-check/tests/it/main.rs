//! Tests of the checkers: against brute force, published histories, and deliberately broken
//! histories.

#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test that cannot go on fails"
)]

mod bank;
mod published;
mod small;
mod speed;
