//! Replicate your own state machine: every member of a cluster carries out the same commands in the same order, and what was
//! answered survives the loss of any minority of them.
//!
//! ## What you write
//!
//! A [`TryStateMachine`]: `apply` a command, give a `snapshot`, `restore` it. It knows nothing of disks, sockets or Raft. A snapshot that
//! it cannot write or read ends the member with its error.
//!
//! ## What you get
//!
//! A [`Member`], from [`Config::start`]: [`propose`](Member::propose) a command at any of them, and have its answer when a majority
//! holds it on their disks; [`read`](Member::read) a state that is as new as anything that anybody was told. The calls are `async` and
//! run on any executor.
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
//! // A cluster of one. Others are one more pair each: their number and address.
//! let member = Config::new(data_dir, 1, [(1, "127.0.0.1:0")]).start(Visits::default())?;
//! assert_eq!(member.propose("somebody came").await?, 1);
//! assert_eq!(member.read(|visits| visits.0).await?, 1);
//! member.stop()?;
//! # Ok(())
//! # }
//! ```
//!
//! ## What is durable when
//!
//! A command is on the disks of a majority, synced, before anybody is answered. The state itself is in memory; it comes back from the
//! newest snapshot and the log behind it. A disk that fails ends the member: it never retries and never guesses. Your program goes on,
//! and its calls give [`Error::Faulted`], or [`Error::Stopped`] once the member has ended: wait for [`Member::ended`] beside what you do, print what [`Member::stop`] says, and end.
//!
//! ## What can fail
//!
//! [`Error`] says of each refused call whether the command surely has no effect. A timeout is not a no: the command may be carried out
//! later. Where that matters, propose it in a [session](Member::open_session), which makes retries safe.
//!
//! ## How to test it
//!
//! `quorate-testkit` runs your state machine in simulated clusters where disks, networks and processes fail, and finds what it does
//! that a replicated state machine must not: one call in a `#[test]`.
//!
//! ## What else there is
//!
//! | Need | Start at |
//! |---|---|
//! | commands and answers as Rust types | `TypedStateMachine` (feature `serde`) |
//! | a large state, or one on disk | [`StreamingStateMachine`], [`OnDiskStateMachine`] |
//! | exactly once | [`Member::open_session`] |
//! | other members | [`Member::add_voter`], [`Member::replace_member`], [`Config::join`] |
//! | disasters | [`Member::backup`], [`Config::restore_backup`], [`Config::force_new_cluster`] |
//! | monitoring | [`Member::subscribe`], [`Member::status`], [`Member::metrics`], [`Member::compare_states`] |
//! | many state machines | [`Member::open_group`] |
//! | encryption, or another network | `Config::tls` (feature `tls`), [`PeerTransport`] |

#![allow(unexpected_cfgs, reason = "only the listing of promised items sets `quorate_api`")]

mod codec;
mod command;
mod config;
mod error;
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
pub use machine::{
    AnswerCodec, BoxError, FrozenState, OnDisk, OnDiskStateMachine, StateMachine, Streamed,
    StreamingStateMachine, TryStateMachine,
};
#[cfg(feature = "serde")]
pub use machine::{Typed, TypedStateMachine};
pub use member::{
    COMMAND_BYTES_MAX, ClusterView, Member, MemberDetails, MemberRole, MemberStatus, MetricKind,
    MetricSample, PeerLag, RequestId, StateComparison, Subscription,
};
#[cfg(feature = "tls")]
pub use transport::TlsFiles;
pub use transport::{PeerInbox, PeerTransport};
