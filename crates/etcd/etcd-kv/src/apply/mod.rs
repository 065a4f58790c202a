//! Applies committed entries to the plain key space. `run` leads through the others.

pub(crate) mod change;
pub(crate) mod cut_reply;
pub(crate) mod deletion;
pub(crate) mod invariants;
pub(crate) mod operations;
pub(crate) mod output;
pub(crate) mod prefetch;
pub(crate) mod run;
