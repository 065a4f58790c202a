//! The protocol's rules, messages and certificates.
//!
//! A host needs none of this. It is public for the explorer, and for simulated members that lie.

pub(crate) mod block;
pub(crate) mod certificate;
pub(crate) mod checkpoint;
pub(crate) mod codec;
pub(crate) mod message;
pub(crate) mod rules;
pub(crate) mod signing;

pub use block::{BatchNumber, Block, SignedBatch};
pub use certificate::{BlockSubject, QuorumCert, SignedTimeout, SignedVote, TimeoutCert};
pub use checkpoint::{CheckpointCert, CheckpointShare, CommittedLedger};
pub use message::{Message, Proposal};
pub use rules::{VotingRules, first_round, last_round, liars_tolerated, view_of};
pub use signing::{Signer, Statement};
