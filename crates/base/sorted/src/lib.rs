//! An ordered map, an ordered set and a sort for code off the path of a request.
//!
//! The standard library emits a B-tree for each pair of types in each crate, and a sort for each
//! closure: about 10 KB and 5 KB of machine code, which a build's time follows. These are a small
//! part of that. [`SortedMap`] and [`SortedSet`] have the methods, the order and the serialized
//! form of `BTreeMap` and `BTreeSet`, and the tests compare them with those.
//!
//! Hot crates and the public ones keep the standard types (`docs/decisions/0084-less-code.md`).

#![allow(clippy::indexing_slicing, reason = "every position comes from a search of the same data")]

mod chunks;
mod entry;
pub mod iter;
mod map;
mod serialize;
mod set;
mod sort;
#[cfg(test)]
mod tests;

pub use entry::{Entry, OccupiedEntry, VacantEntry};
pub use map::SortedMap;
pub use set::SortedSet;
pub use sort::SharedSort;
