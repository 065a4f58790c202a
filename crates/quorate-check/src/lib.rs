//! History checkers: they verify a store's guarantees from what its clients observed.
//!
//! Each checker takes a history as plain values and returns a [`Verdict`]; [`timeline_html`] draws
//! the violations.
//!
//! | Checker | Guarantee | Cost |
//! |---|---|---|
//! | [`linear`] | each key is a linearizable register, whatever the store is | n log n, exponential in open compare-and-sets a key |
//! | [`revision`] | etcd's key space is strict serializable, transactions and old reads included | n log n |
//! | [`watch`] | etcd's watch guarantees | n log n |
//! | [`lease`] | no key of a lease expires early or late | n log n |
//! | [`lock`] | one holder at a time, rising fencing tokens | n log n |
//! | [`cycles`] | list-append transactions are strict serializable | n log n, except for explaining a violation |
//! | [`isolation`] | list-append transactions with timestamps have snapshot isolation | the same, and for each list its appends times its reads' length |
//!
//! This crate depends on no other crate of this workspace, so that a mistake in the store cannot be
//! repeated in its checker. It neither gathers histories nor reads clocks.

pub mod cycles;
pub mod etcd;
pub mod history;
pub mod isolation;
pub mod lease;
pub mod linear;
pub mod lock;
pub mod register;
pub mod revision;
mod timeline;
mod verdict;
pub mod watch;

pub use history::{Error, Operation, Outcome, read_lines, write_lines};
pub use timeline::{Shown, timeline_html};
pub use verdict::{Finding, Rule, Verdict};
