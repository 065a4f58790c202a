//! Tests your replicated state machine in simulated clusters where disks, networks and processes
//! fail.
//!
//! ## What you write
//!
//! Implement [`Test`], which creates your [state machine](quorate::TryStateMachine) and generates
//! the clients' commands and reads. Then make one call in a `#[test]`:
//!
//! ```
//! use quorate::{BoxError, TryStateMachine};
//! use quorate_testkit::{Model, Plan, Random, Test};
//!
//! /// A sum that every client adds to.
//! #[derive(Default)]
//! struct Sum(u64);
//!
//! impl TryStateMachine for Sum {
//!     type Answer = u64;
//!     fn apply(&mut self, _index: u64, command: &[u8]) -> u64 {
//!         self.0 += command.len() as u64;
//!         self.0
//!     }
//!     fn snapshot(&self) -> Result<Vec<u8>, BoxError> {
//!         Ok(self.0.to_le_bytes().to_vec())
//!     }
//!     fn restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError> {
//!         self.0 = u64::from_le_bytes(snapshot.try_into()?);
//!         Ok(())
//!     }
//! }
//!
//! struct Adding;
//!
//! impl Test for Adding {
//!     type Machine = Sum;
//!     fn machine(&self) -> Sum {
//!         Sum::default()
//!     }
//!     fn command(&self, random: &mut Random) -> Vec<u8> {
//!         vec![b'+'; random.below(4) as usize]
//!     }
//!     fn read(&self, sum: &Sum, _: &mut Random) -> String {
//!         sum.0.to_string()
//!     }
//!     fn model(&self) -> Box<dyn Model<u64>> {
//!         Box::new(All::default())
//!     }
//! }
//!
//! /// An independent model. Without one, only disagreements between members are found.
//! #[derive(Default)]
//! struct All(Vec<u8>);
//!
//! impl Model<u64> for All {
//!     fn apply(&mut self, _index: u64, command: &[u8]) -> u64 {
//!         self.0.extend(command);
//!         self.0.len() as u64
//!     }
//!     fn read(&self, _: &mut Random) -> Option<String> {
//!         Some(self.0.len().to_string())
//!     }
//! }
//!
//! // #[test]
//! // fn sum_survives_bad_worlds() {
//! quorate_testkit::check(Plan { seeds: 0..5, ..Plan::default() }, Adding);
//! // }
//! ```
//!
//! A thousand seeds take a minute with `cargo test --release`, and more than ten without.
//!
//! ## What you get
//!
//! Each seed determines a cluster of one to five members and everything that happens to it. The
//! members run the real library on in-memory disks, with a simulated clock and network. Machines
//! lose power and their unsynced writes, processes pause, disks are slow, and the network
//! partitions and loses, duplicates and reorders messages. Members restart and send each other
//! snapshots. Every [`Promise`] is checked throughout.
//!
//! An operator removes members, adds them again, and replaces those whose disks are lost. Snapshots
//! are written after later commands were applied, and read in short pieces. If the state machine
//! has an [`AnswerCodec`](quorate::AnswerCodec), some clients retry their commands in sessions. An
//! on-disk state machine goes through [`Test::after_crash`] at each crash.
//!
//! After each run its log is replayed in batches of other sizes. An on-disk state machine then also
//! crashes inside `apply` and `restore`, at each [`crash_point`]. [`check_log_storage`] does the
//! same to a log storage of your own.
//!
//! The first run that breaks a promise is shrunk to fewer members, faults and commands, and printed
//! as a trace. The same seed gives the same run on every machine, provided that the state machine
//! depends only on its commands. If it does not, that is reported as the failure.
//!
//! ## What it can't see
//!
//! It misses a wrong answer or read that all members agree on, unless a [`Model`] contradicts it.
//! It misses a dependency on something that is constant during a test, such as the host name, and
//! usually on a clock that is read in whole seconds. Disks fail only by losing their unsynced
//! writes, or all data. A call without a [`crash_point`] is never interrupted. A cluster has one
//! group.

mod clients;
mod crash_point;
mod cut;
mod draft;
mod evidence;
mod failure;
mod faults;
mod judge;
mod log_storage;
mod member;
mod network;
mod operator;
mod ports;
mod random;
mod sessions;
mod story;
mod test;
mod witness;
mod world;

use std::ops::{Range, RangeInclusive};

pub use crash_point::crash_point;
pub use failure::{Failure, Promise};
pub use log_storage::{LogStorageFailure, LogStorageTest, check_log_storage, judge_log_storage};
pub use random::Random;
pub use test::{AnswerOf, Model, Test};

/// The seeds to run, and the size of each run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seeds, one run each.
    pub seeds: Range<u64>,
    /// The range of cluster sizes.
    pub members: RangeInclusive<usize>,
    /// The number of commands and reads in a run.
    pub operations: u64,
    /// The maximum number of faults in a run.
    pub faults: u64,
}

impl Default for Plan {
    /// A hundred seeds, one to five members, a hundred operations, up to eight faults.
    fn default() -> Self {
        Self { seeds: 0..100, members: 1..=5, operations: 100, faults: 8 }
    }
}

/// Runs every seed of `plan`, for use in a `#[test]`.
///
/// # Panics
/// If a promise is broken. The message is the [`Failure`].
#[track_caller]
#[allow(clippy::panic, reason = "this is how a test fails")]
#[allow(clippy::needless_pass_by_value, reason = "a call in a test is one line")]
pub fn check<T: Test>(plan: Plan, test: T) {
    if let Err(failure) = judge(&plan, &test) {
        panic!("{failure}");
    }
}

/// Like [`check`], but returns the failure instead of panicking.
///
/// # Errors
/// The first run that breaks a promise.
pub fn judge<T: Test>(plan: &Plan, test: &T) -> Result<(), Box<Failure>> {
    for seed in plan.seeds.clone() {
        let draft = draft::Draft::new(plan, seed);
        let (outcome, story) = world::run(test, &draft);
        if let Err(breach) = outcome {
            return Err(Box::new(cut::cut(test, draft, breach, story)));
        }
    }
    Ok(())
}
