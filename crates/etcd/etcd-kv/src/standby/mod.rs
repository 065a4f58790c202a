//! A standby: a key space that applies another cluster's committed log, and refuses its own
//! clients' writes.
//!
//! The standby's leader proposes what it receives from the source as [`StandbyCommand`]s, so every
//! member applies the same batches with the code that applies its own commands. The
//! [`StandbyRecord`] is committed with the data. A batch that does not continue exactly at its
//! position changes nothing, which makes it safe to propose one twice.
//!
//! The source's alarms are kept in the record. They decide which of the source's entries take
//! effect, and never block the standby's own clients.
//!
//! Format: `docs/formats/standby.md`.

mod alarms;
mod base;
mod command;
mod follow;
mod phases;
mod record;
mod rpc;
mod takeover;
#[cfg(test)]
mod tests;

pub use command::{
    BaseRow, BaseStep, EtcdRules, FollowedBatch, FollowedEntry, StandbyChange, StandbyCommand,
};
pub use record::{
    Comparison, Fault, Loading, MemberHash, Observation, Phase, StandbyRecord, Verdict,
};
pub use rpc::{
    ClientTerms, ProbeCall, STANDBY_PATH, StandbyCall, StandbyRequest, StandbyStatus, StatusCall,
};
pub use takeover::{Advance, SourceMember, Takeover, TakeoverStage};

pub(crate) use record::{StandbyGate, read};

/// The reason why a standby refuses a request, or a key space refuses a [`StandbyCommand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum StandbyRefusal {
    /// It follows its source.
    #[error(
        "this cluster is a standby, which serves only serializable reads and watches: send the request to its source"
    )]
    Following,
    /// It is about to serve.
    #[error("this standby is taking over from its source: try again")]
    TakingOver,
    /// It has no complete state of its source.
    #[error("this standby has not loaded its source's data yet: see `quorate ctl standby status`")]
    Loading,
    /// The key space has no standby record.
    #[error("this cluster is not a standby")]
    NotStandby,
    /// Only an unused key space becomes a standby.
    #[error(
        "this cluster has data of its own, and is no standby: to serve that data, remove the --standby-* flags; a standby starts from empty data directories"
    )]
    NotEmpty,
    /// A batch or a step of a base does not continue at the record's position.
    #[error("the standby is not at the position that this change continues from")]
    OutOfOrder,
    /// A batch or a base comes from another cluster than the earlier ones.
    #[error("the standby holds another cluster's data: start it from empty data directories")]
    OtherSource,
    /// The change needs another phase.
    #[error("the standby's phase does not allow this: see `quorate ctl standby status`")]
    WrongPhase,
    /// It met an entry that it cannot apply as its source did.
    #[error("the standby has halted: see `quorate ctl standby status`")]
    Halted,
    /// It has changes that its source lacks.
    #[error("the cluster has been written to since it took over: go back with `quorate export`")]
    Written,
}

impl StandbyRefusal {
    /// Whether the same request may succeed soon, without an operator.
    pub fn is_transient(self) -> bool {
        matches!(self, Self::TakingOver | Self::Loading)
    }
}

impl From<StandbyRefusal> for crate::ReadError {
    fn from(refusal: StandbyRefusal) -> Self {
        Self::Request(refusal.into())
    }
}

/// Refuses with `refusal` unless the condition holds.
fn require(holds: bool, refusal: StandbyRefusal) -> Result<(), StandbyRefusal> {
    if holds { Ok(()) } else { Err(refusal) }
}
