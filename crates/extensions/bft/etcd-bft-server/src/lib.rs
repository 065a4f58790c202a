//! A member of a Byzantine-safe cluster: etcd's key space on the engine of `quorate-bft`.
//!
//! [`BftNode`] is one thread's loop. A round passes all received messages to the engine, syncs the
//! log once, sends the votes, applies the committed blocks and answers this member's clients.
//! [`BftHandle`] is the backend of `quorate-etcd-api`.
//!
//! Invariants:
//! - Any bytes in a committed block have the same effect on every member, and stop none.
//! - No member's requests take more than its allowance of the others' time and memory.
//! - The state's files hold exactly a certified checkpoint. Later blocks are in memory and in the
//!   log, which is cut only behind that checkpoint.
//! - A snapshot is installed only if it has the digest that a quorum has signed.
//! - Once the cluster requires signatures, only a user's signature names a caller, and a signed
//!   request runs at most once. Before that, a member vouches for the users in its requests.
//! - Below feature level 8, every block leaves the state that it leaves in release 0.5.0. From that
//!   level on, such a member can verify no signature, so it applies no block.
//! - Leases run on the agreed time of blocks, never on this member's clock.
//!
//! Each module imports only those listed after it:
//!
//! | Module | Topic |
//! |---|---|
//! | `simulated` | a member without threads and files, for `quorate-bft-sim` |
//! | `signed` | the client port; signed requests and this member's confirmations |
//! | `liar` | a member that lies, for tests |
//! | `level` | the members' builds, and the switch to the feature level |
//! | `backend` | etcd's calls, and those that this mode refuses |
//! | `node` | the loop |
//! | `stopped` | a stopped member's data, for a backup |
//! | `revoking` | the call that revokes a key |
//! | `duties` | the member as a subsystem |
//! | `shared` | the inbox, and what the loop publishes |
//! | `revocations` | the revoked keys, and the members that have them |
//! | `outcomes` | the results of signed requests, until their clients ask |
//! | `transfer` | snapshots between members |
//! | `bootstrap` | how a member finds its genesis |
//! | `approvals` | when a member gives and withdraws its approval of a change of the members |
//! | `state` | the state machine, its digest and its files |
//! | `settings` | the quota and automatic compaction at this member |
//! | `log`, `request`, `members`, `crypto` | the engine's records, requests, members and keys |
//! | `mutant` | the injected bugs |
//!
//! Left out: sockets ([`BftPeers`]). Formats: `docs/formats/bft-member.md` and
//! `docs/formats/signed.md`.

mod approvals;
mod backend;
mod bootstrap;
mod crypto;
mod duties;
#[doc(hidden)]
pub mod fuzz;
mod level;
#[cfg(any(feature = "mutants", test))]
mod liar;
mod log;
mod members;
mod mutant;
mod node;
mod outcomes;
mod request;
mod revocations;
mod revoking;
mod settings;
mod shared;
mod signed;
#[doc(hidden)]
pub mod simulated;
mod state;
mod stopped;
#[cfg(test)]
mod tests;
mod transfer;

pub use bootstrap::{BftBootstrap, BftOrigin};
#[cfg(any(feature = "mutants", test))]
pub use liar::BftLiar;
pub use node::{BftNode, BftStop};
pub use shared::{BftChannel, BftHandle, BftPeers, BftReport};
pub use signed::{SIGNED_METHODS, serve_bft_clients};
pub use state::BftDirectory;
pub use stopped::StoppedBftMember;
