//! Tests of `quorate-bft`, and of its explorer and simulator.

mod cluster;
mod limits;
mod protocol;
mod recovery;
mod refusals;
mod verification;
