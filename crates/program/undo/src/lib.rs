//! The rules of an undo and the decoder of Kubernetes' values, which `quorate ctl` and the console
//! share. Both read and write the keys themselves, with their user's permissions.
//!
//! - [`rules`] decides what becomes of one key;
//! - [`refusals`] keeps a Kubernetes object from being written where it would do harm;
//! - [`tally`] counts those decisions, and words the warnings;
//! - [`schedule`] orders the writes through kube-apiserver;
//! - [`quota`] checks that the writes fit;
//! - [`kubernetes`] reads the values and the keys that kube-apiserver stores.

pub mod kubernetes;
pub mod quota;
pub mod refusals;
pub mod rules;
pub mod schedule;
pub mod tally;
#[cfg(test)]
mod tests;
