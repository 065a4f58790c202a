//! The frame that Quorate's deterministic simulators share.
//!
//! | Item | Purpose |
//! |---|---|
//! | [`EventQueue`] | future events in simulated time, with a fixed order for ties |
//! | [`Arguments`] | options of the form `--name value` |
//! | [`Seeds`], [`Hashes`], [`Part`] | the runner of seeds, and its options |
//! | [`Case`], [`shrink`] | reduces the sizes of a failing run, and prints its replay command |
//! | [`minimise`] | reduces a failing list of faults or calls |
//!
//! It knows nothing of what is simulated. It opens no file and starts no thread: the program passes
//! in functions that do. The random generators are in `quorate-random`.

mod arguments;
mod minimise;
mod queue;
mod seeds;
mod shrink;

pub use self::{
    arguments::Arguments,
    minimise::minimise,
    queue::EventQueue,
    seeds::{Hashes, Part, Seeds, Worker},
    shrink::{Case, Dimension, Failure, Quota, Shrunk, shrink},
};
