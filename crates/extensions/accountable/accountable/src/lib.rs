//! Accountable Raft: members sign their actions, so that a member that cheats can be identified.
//!
//! Raft's quorums and decisions stay as they are. Beside each core runs an [`Accountant`]:
//!
//! - A vote or a request for votes counts only with its sender's signature.
//! - Applied entries form a hash chain. The leader signs the chain's head once per batch, and each
//!   follower that has the same hash signs an acknowledgement. An index that a quorum has signed is
//!   *attested*. This follows the commit, so no write waits for a signature.
//! - Members pass on the statements that they have seen. Two statements of one member that cannot
//!   both be honest are a [`MisdeedProof`].
//!
//! With *certified commits* a member serves only attested entries, and acknowledges only a leader
//! that shows a quorum's votes. A cheat that leaves one side of a fork unsigned then gets no fork.
//!
//! An honest member is never blamed, because its signing guard refuses every statement that would
//! contradict an earlier one, and a statement is durable before it is sent. That holds whatever the
//! other members send and whatever Raft's own log loses.
//!
//! Each module imports only those listed after it:
//!
//! | Module | Topic |
//! |---|---|
//! | [`sim`] | real Raft cores with accountants, under faults and with a scripted liar |
//! | `accountant` | one member: what it signs, accepts and passes on |
//! | `auditor`, `ledger`, `guard` | the search for contradictions; the signing guard |
//! | `packet`, `journal`, `receipt`, `proof` | what is sent, stored and handed out |
//! | `continuity`, `directory` | the promise that a log continues; signed data directories |
//! | `keyring`, `registry` | certificates, verified signatures; the replicated keys |
//! | `statement`, `chain`, `anomaly`, `bugs`, `codec` | plain values |
//!
//! This crate knows no signature algorithm, file, socket or clock. The kinds of misdeeds follow
//! Tang et al., "CFT-Forensics" (arXiv 2305.09123). Unlike there, entries are signed after their
//! commit, and a certificate gates what clients see instead of Raft's commit index.

mod accountant;
mod anomaly;
mod auditor;
mod bugs;
mod chain;
mod codec;
mod continuity;
mod directory;
mod guard;
mod journal;
mod keyring;
mod ledger;
mod packet;
mod proof;
mod receipt;
mod registry;
pub mod sim;
mod statement;
#[cfg(test)]
mod tests;

pub use accountant::{Accountant, AccountantEffects, AccountedCluster, needs_signature};
pub use anomaly::PeerAnomaly;
pub use auditor::{AuditFindings, Auditor, audit};
pub use chain::{ChainFeed, ChainHash, ChainHead, ChainLink, LogPosition};
pub use codec::EvidenceError;
pub use continuity::Continuity;
pub use journal::{JOURNAL_MAGIC, JournalRecord, journal_frame, read_journal};
pub use keyring::{KeyHolder, KeyState, StatementSigner, StatementVerifier};
pub use packet::{PACKET_TAG, parse_untrusted};
pub use proof::{Conviction, Misdeed, MisdeedProof, PROOF_MAGIC};
pub use receipt::{RECEIPT_MAGIC, WriteReceipt};
pub use registry::{KeyRegistry, RegistryChange};
pub use statement::{Signatory, SignedStatement, StatementBody, StatementClaim};
