//! The durable stage of a take-over, which an operator's command advances by compare-and-set.

use prost::{Enumeration, Message};
use quorate_etcd_proto::etcdserverpb::{AlarmType, LeaseCheckpoint, LeaseCheckpointRequest};

use super::{StandbyRecord, StandbyRefusal::WrongPhase, phases::seal, require};
use crate::{ReadError, run::Run};

/// How far a take-over has come. The standby follows its source in every stage but `Serving`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
pub enum TakeoverStage {
    /// The source serves.
    Following = 0,
    /// The source may be fenced. None of its members was stopped.
    Fencing = 1,
    /// The standby has every write, and the source's members may be stopped.
    Stopping = 2,
    /// The standby serves.
    Serving = 3,
    /// The standby does not serve, and the source may be started and unfenced.
    Returning = 4,
}

/// The latest attempt to take over.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Takeover {
    /// Its stage.
    #[prost(enumeration = "TakeoverStage", tag = "1")]
    pub stage: i32,
    /// Identifies the attempt, and is the member id in the CORRUPT alarm that fences the source.
    #[prost(uint64, tag = "2")]
    pub fence: u64,
    /// The source's members, which a resumed command can no longer ask for.
    #[prost(message, repeated, tag = "3")]
    pub members: Vec<SourceMember>,
}

/// A member of the source.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SourceMember {
    /// Its id.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Its name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Its client URLs.
    #[prost(string, repeated, tag = "3")]
    pub client_urls: Vec<String>,
    /// Its peer URLs.
    #[prost(string, repeated, tag = "4")]
    pub peer_urls: Vec<String>,
}

/// Replaces the [`Takeover`], if it has the expected stage and fence.
#[derive(Clone, PartialEq, Message)]
pub struct Advance {
    /// The expected stage.
    #[prost(enumeration = "TakeoverStage", tag = "1")]
    pub from_stage: i32,
    /// The expected fence.
    #[prost(uint64, tag = "2")]
    pub from_fence: u64,
    /// The new state.
    #[prost(message, required, tag = "3")]
    pub to: Takeover,
    /// For `Serving`: the leases' remaining seconds.
    #[prost(message, repeated, tag = "4")]
    pub leases: Vec<LeaseCheckpoint>,
    /// For `Serving`: above 0, no fence is needed, and the revision rises by this much.
    #[prost(uint64, tag = "5")]
    pub raise_revision: u64,
}

impl StandbyRecord {
    /// Whether the latest attempt's fence is raised at the source, at the position.
    pub fn holds_fence(&self) -> bool {
        let fence = self.takeover.as_ref().map(|takeover| takeover.fence);
        let mut alarms = self.source_alarms.iter();
        alarms.any(|it| Some(it.member_id) == fence && it.alarm() == AlarmType::Corrupt)
    }
}

impl Run<'_> {
    pub(super) fn advance(
        &mut self,
        record: &mut StandbyRecord,
        advance: Advance,
    ) -> Result<(), ReadError> {
        use TakeoverStage::{Fencing, Following, Returning, Serving, Stopping};
        let Advance { from_stage, from_fence, to, leases, raise_revision } = advance;
        let now = record.takeover.take().unwrap_or_default();
        require((now.stage, now.fence) == (from_stage, from_fence), WrongPhase)?;
        let (from, is_same_attempt) = (now.stage(), now.fence == to.fence);
        record.takeover = Some(now);
        let is_fenced = is_same_attempt && record.holds_fence();
        match (from, to.stage()) {
            (Following, Fencing) if !is_same_attempt => {}
            (Fencing, Stopping) if is_fenced => {}
            (Following | Fencing | Stopping | Returning, Serving) if raise_revision > 0 => {
                seal(record, 0)?;
                self.serve(record, raise_revision)?;
            }
            (Stopping, Serving) if is_fenced => {
                seal(record, record.position)?;
                self.set_leases(record, &LeaseCheckpointRequest { checkpoints: leases })?;
                self.serve(record, 0)?;
            }
            (Serving, Returning) if is_same_attempt => self.resume(record)?,
            (Fencing | Stopping, Returning) | (Returning, Following) if is_same_attempt => {}
            _ => return Err(WrongPhase.into()),
        }
        record.takeover = Some(to);
        Ok(())
    }
}
