//! Replicate your own state machine with Raft: every member of a cluster applies the same commands
//! in the same order, and acknowledged commands survive the loss of any minority of the members.
//!
//! The [guide](guide/index.html) has the whole manual.
//!
//! ## What you write
//!
//! A [`TryStateMachine`], which can `apply` a command, take a `snapshot` and `restore` one. It
//! knows nothing of disks, sockets or Raft. If it cannot write or read a snapshot, the member ends
//! with its error.
//!
//! ## What you get
//!
//! A [`Member`], from [`Config::start`]. [`propose`](Member::propose) a command at any member, and
//! get its answer once a majority has it on disk. [`read`](Member::read) is linearizable: it sees
//! every command acknowledged before it. The calls are `async` and run on any executor.
//!
//! ```
//! use quorate::{Config, BoxError, TryStateMachine};
//!
//! #[derive(Default)]
//! struct Visits(u64);
//!
//! impl TryStateMachine for Visits {
//!     type Answer = u64;
//!     fn apply(&mut self, _index: u64, _command: &[u8]) -> u64 {
//!         self.0 += 1;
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
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! # let data_dir = directory.path();
//! // A cluster of one. Each further member adds a pair of number and address.
//! let config = Config::founder(data_dir, 1, [(1, "127.0.0.1:0")]);
//! config.bootstrap()?; // Once in the cluster's life, not at each start.
//! let member = config.start(Visits::default())?;
//! assert_eq!(member.propose("somebody came").await?, 1);
//! assert_eq!(member.read(|visits| visits.0).await?, 1);
//! member.stop()?;
//! # Ok(())
//! # }
//! ```
//!
//! ## What is durable when
//!
//! A command is synced to the disks of a majority before it is acknowledged. The state itself is in
//! memory, and is rebuilt from the newest snapshot and the log after it. A disk failure ends the
//! member, which neither retries nor guesses what was written. Your program keeps running, and its
//! calls return [`Error::Faulted`], or [`Error::Stopped`] once the member has ended. So await
//! [`Member::ended`] alongside your own work, print the error from [`Member::stop`], and exit.
//!
//! ## What can fail
//!
//! Each [`Error`] says whether the command is certain to have no effect. A timeout is not a
//! rejection: the command may still be applied later. Where that matters, propose it in a
//! [session](Member::open_session), which makes retries safe.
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
//! | commands and answers as Rust types | `TypedStateMachine` (feature `serde`) |
//! | a large state, or one on disk | [`StreamingStateMachine`], [`OnDiskStateMachine`] |
//! | typed commands in batches, one transaction each | [`BatchStateMachine`], [`AsyncStateMachine`] |
//! | the log in another database | [`LogStorage`] |
//! | exactly once | [`Member::open_session`] |
//! | other members | [`Member::add_voter`], [`Member::replace_member`], [`Config::join`] |
//! | disasters | [`Member::backup_all`], [`Config::restore`], [`Config::force_new_cluster`] |
//! | monitoring | [`Member::subscribe`], [`Member::status`], [`Member::metrics`], [`Member::compare_states`] |
//! | many state machines | [`Member::open_group`], [`Member::create_group`] |
//! | cheaper reads, or a cheaper third member | [`Config::read_leases`], [`Member::add_witness`] |
//! | encryption, or another network | `Config::tls` (feature `tls`), [`PeerTransport`] |

#![cfg_attr(docsrs, feature(doc_cfg))]
#![allow(unexpected_cfgs, reason = "only the listing of promised items sets `quorate_api`")]

mod codec;
mod command;
mod config;
mod error;
mod fatal;
// Its code is excerpts of the examples, which cannot be compiled alone.
#[cfg(all(doc, not(doctest), not(quorate_api)))]
#[cfg_attr(docsrs, doc(auto_cfg = false))]
pub mod guide;
mod log;
mod machine;
mod member;
mod process;
mod replicated;
// The listing of promised items sets `quorate_api`, since rustdoc leaves hidden items out.
#[cfg_attr(not(quorate_api), doc(hidden))]
#[deprecated = "use `Config::start`, or `quorate-testkit` for simulations"]
pub mod sides;
#[doc(hidden)]
pub mod simulation;
mod snapshot;
mod startup;
mod threads;
mod transport;

pub use config::Config;
pub use error::{Error, FatalError};
pub use fatal::FatalKind;
pub use log::{LogChange, LogStorage, MemoryLog};
pub use machine::{
    AnswerCodec, Async, AsyncStateMachine, BatchStateMachine, Batched, BoxError, Codec,
    FrozenState, LogPosition, OnDisk, OnDiskStateMachine, RawBytes, StateMachine, Streamed,
    StreamingStateMachine, TryStateMachine, Witness,
};
#[cfg(feature = "serde")]
pub use machine::{MessagePack, Typed, TypedStateMachine};
pub use member::{
    COMMAND_BYTES_MAX, ClusterView, Member, MemberDetails, MemberRole, MemberStatus, MetricKind,
    MetricSample, PeerLag, RequestId, StateComparison, Subscription,
};
pub use startup::RestoreOptions;
#[cfg(feature = "tls")]
pub use transport::TlsFiles;
pub use transport::{PeerInbox, PeerTransport};
