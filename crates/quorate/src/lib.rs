//! Replicate your own state machine with Raft: every member of a cluster applies the same commands
//! in the same order, and acknowledged commands survive the loss of any minority of the members.
//!
//! The crate brings the log, the transport, snapshots and its own threads. You write a [`Machine`],
//! and [open](Config::open) it at each member. That gives a [`Replica`], which takes commands and
//! reads on any async executor. With the feature `serde`, this is a registry of unique names:
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! # let dir = directory.path();
//! use quorate::{Batch, BoxError, Config, Machine, MessagePack, Start};
//!
//! #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
//! struct Names(std::collections::BTreeSet<String>);
//!
//! impl Machine for Names {
//!     type Command = String;
//!     type Answer = bool;
//!     type Codec = MessagePack;
//!     type Snapshot = Self;
//!     fn apply(&mut self, batch: Batch<String>) -> Result<Vec<bool>, BoxError> {
//!         Ok(batch.map(|_index, name| self.0.insert(name)))
//!     }
//! }
//!
//! let config = Config::founder(dir, 1, [(1, "127.0.0.1:0")]);
//! let names = config.open(Start::Found, Names::default()).await?;
//! assert!(names.propose(&"ada".into()).await?);
//! # assert!(!names.propose(&"ada".into()).await?);
//! # assert_eq!(names.read(|names| names.0.len()).await?, 1);
//! # Ok(())
//! # }
//! ```
//!
//! That is a cluster of one; each further initial member adds a pair of number and address. Outside
//! of an example, an operator's command chooses the [`Start`]. [The guide](guide/index.html) goes
//! on from here.
//!
//! ## Commands and reads
//!
//! [`propose`](Replica::propose) works at any member, and returns the state machine's answer once a
//! majority has synced the command. [`read`](Replica::read) is linearizable: it sees every command
//! acknowledged before it. Both take options before they are awaited.
//!
//! ## What can fail
//!
//! Each [`Error`] says whether the command is certain to have no effect. A timeout is not a
//! rejection: the command may still be applied later. Where that matters, propose it through a
//! [`Session`], which repeats it safely.
//!
//! A disk failure ends the member, which neither retries nor guesses what was written. Your program
//! keeps running. So await [`Member::ended`] alongside your own work, print the error from
//! [`Member::stop`], and exit.
//!
//! ## How to test it
//!
//! `quorate-testkit` runs your state machine in simulated clusters where disks, networks and
//! processes fail, and reports behaviour that is unsafe under replication. It takes one call in a
//! `#[test]`.
//!
//! ## More features
//!
//! | Need | Start at |
//! |---|---|
//! | timers, or waiting for a change | [`Member::while_leading`], [`Replica::wait_until`] |
//! | a large state, or one in a database | [`Machine`], [`AsyncMachine`] |
//! | the log in another database | [`LogStorage`] |
//! | a new release of your program | [`Machine::VERSION`], [`Member::raise_version`] |
//! | other members | [`Member::add_voter`], [`Member::replace_member`], [`Config::join`] |
//! | backups | [`Member::backup_all`], [`Start::Restore`] |
//! | disasters | [`Start::Force`], [`Member::recover`] |
//! | monitoring | [`Member::subscribe`], [`Member::status`], [`Member::metrics`] |
//! | divergence | [`Member::compare_states`] |
//! | many state machines | [`Config::groups`], [`Member::create_group`], [`Member::replica`] |
//! | cheaper reads, or a cheaper third member | [`Config::read_leases`], [`Member::add_witness`] |
//! | encryption, or another network | `Config::tls` (feature `tls`), [`PeerTransport`] |

#![cfg_attr(docsrs, feature(doc_cfg))]

mod causes;
mod codec;
mod command;
mod config;
mod error;
mod fatal;
// Its code is excerpts of the examples, which cannot be compiled alone.
#[cfg(all(doc, not(doctest)))]
#[cfg_attr(docsrs, doc(auto_cfg = false))]
pub mod guide;
// The code of this page is complete.
#[cfg(all(doctest, feature = "serde"))]
#[doc = include_str!("../guide/embed-deploys.md")]
mod guide_deploys {}
mod histogram;
mod jobs;
mod log;
mod machine;
mod member;
mod process;
mod replica;
mod replicated;
mod reserve;
#[doc(hidden)]
pub mod simulation;
mod snapshot;
mod startup;
#[cfg(test)]
mod test_cluster;
mod threads;
mod transport;

pub use config::Config;
pub use error::{Error, FatalError};
pub use fatal::FatalKind;
pub use log::{LogChange, LogStorage, MemoryLog};
#[cfg(feature = "serde")]
pub use machine::MessagePack;
pub use machine::{
    AsyncMachine, Batch, BoxError, Codec, FrozenState, Hosted, LogPosition, Machine, OnRuntime,
    RawBytes, SnapshotOf, StateMachine, Witness,
};
pub use member::{
    COMMAND_BYTES_MAX, ClusterView, GroupStatus, Member, MemberDetails, MemberRole, MemberStatus,
    MetricKind, MetricSample, PeerLag, Recovery, RecoveryError, ReplicaState, RequestId,
    StateComparison, Subscription, Versions,
};
pub use replica::{PendingRead, Proposal, Replica, Session, Start};
pub use startup::{BackupInfo, RestoreOptions};
#[cfg(feature = "tls")]
pub use transport::TlsFiles;
pub use transport::{PeerInbox, PeerTransport};
