//! Tests your replicated state machine in simulated clusters where disks, networks and processes
//! fail.
//!
//! ## What you write
//!
//! Implement [`Workload`], which creates your [state machine](quorate::Machine) and generates the
//! clients' commands and reads. Then run a [`Simulation`] in a `#[test]`:
//!
//! ```
//! use quorate::{Batch, BoxError, Machine, MessagePack};
//! use quorate_testkit::{Random, Simulation, Workload};
//!
//! /// A sum that every client adds to.
//! #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
//! struct Sum(u64);
//!
//! impl Machine for Sum {
//!     type Command = u64;
//!     type Answer = u64;
//!     type Codec = MessagePack;
//!     type Snapshot = Self;
//!     fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<u64>, BoxError> {
//!         Ok(batch.map(|_index, added| {
//!             self.0 += added;
//!             self.0
//!         }))
//!     }
//! }
//!
//! struct Adding;
//!
//! impl Workload for Adding {
//!     type Machine = Sum;
//!     fn machine(&self) -> Sum {
//!         Sum::default()
//!     }
//!     fn command(&self, random: &mut Random) -> u64 {
//!         random.below(4)
//!     }
//!     fn read(&self, sum: &Sum, _: &mut Random) -> String {
//!         sum.0.to_string()
//!     }
//! }
//!
//! Simulation::new(Adding).seeds(0..2).check();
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
//! are written after later commands were applied, and read in short pieces. Some clients retry
//! their commands in sessions. An on-disk state machine goes through [`Workload::after_crash`] at
//! each crash.
//!
//! A state with `type Snapshot = Self` is written and read back after every command, as a member
//! does for each snapshot. A state that a member would refuse breaks [`Promise::RoundTrip`].
//!
//! With [`Simulation::groups`] the cluster has further groups, which the library opens through its
//! factory. The operator moves them, also while they still move, discards the replicas that they
//! leave, and removes groups and their members. Each group's history is checked by itself, so a
//! replica that lost a command or answers from an empty state is found. After the last fault every
//! move must end, and no replica of a removed group may remain.
//!
//! Replicas are rebuilt too, and discarded groups return. Each run then ends in a disaster: members
//! fail for good, and the operator forces one, restores a group from a stale backup, or removes a
//! member during a move. An acknowledged command must survive, unless the call that lost it says so.
//! Members return from a recovery with a backlog, and must not serve the old group. Groups whose
//! replicas have failed are rolled back and the rollback is undone, with slow snapshots, with a
//! backup that the state machine refuses, and with calls that are cut off and repeated. Links
//! break in one direction or both while a member restarts or recovers a group, and a member loses
//! its log while it keeps its state on disk.
//!
//! A state machine with a [`VERSION`](quorate::Machine::VERSION) has its groups raised to it during
//! each run. [`Simulation::check_deploy_from`] mixes two releases of it in one cluster.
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
//! It misses a wrong answer or read that all members agree on, unless a [`ReferenceModel`]
//! contradicts it. It misses a dependency on something that is constant during a test, such as the
//! host name, and usually on a clock that is read in whole seconds. Disks fail only by losing their
//! unsynced writes, or all data. A call without a [`crash_point`] is never interrupted.
//!
//! It compares states by the bytes of their snapshots. So it reports a `HashMap` in a typed state,
//! although a member accepts one. It sees a field that serde skips only through its effect on
//! later answers and snapshots, or if [`Workload::read`] shows it.

mod clients;
mod crash_point;
mod cut;
mod deploy;
mod disaster;
mod draft;
mod evidence;
mod failure;
mod faults;
mod groups;
mod judge;
mod log_storage;
mod machines;
mod member;
mod network;
mod operator;
mod placement;
mod ports;
mod random;
mod recorder;
mod releases;
mod sessions;
mod simulation;
mod snapshots;
mod story;
mod test;
mod workload;
mod world;

pub use crash_point::crash_point;
pub use failure::{Failure, Promise};
pub use log_storage::{LogStorageFailure, LogStorageTest, check_log_storage, judge_log_storage};
pub use random::Random;
pub use simulation::Simulation;
pub use workload::{ReferenceModel, Workload};

use self::{
    draft::Plan,
    test::{AnswerOf, Model, Test},
};
