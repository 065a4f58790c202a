//! The durable stage of a take-over, which an operator's command advances by compare-and-set.

use std::sync::Arc;

use prost::{Enumeration, Message};
use quorate_etcd_proto::etcdserverpb::{AlarmType, LeaseCheckpoint, LeaseCheckpointRequest};

use super::{
    Phase, StandbyRecord,
    StandbyRefusal::{Halted, Loading, Written, WrongPhase},
    require,
};
use crate::{
    Error, ReadError,
    layers::Applying,
    lease,
    store::known::Known,
    transfer::{self, LOADED_REVISION_MAX},
};

/// How far a take-over has come. The standby follows its source in every stage but `Serving`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
pub enum TakeoverStage {
    /// The source serves.
    Following = 0,
    /// The source may be fenced. None of its members was stopped.
    Fencing = 1,
    /// The standby has every write. The source's members may be stopped, except its leader.
    Stopping = 2,
    /// The source has no quorum, and the standby has its whole log. Its leader may be stopped.
    Drained = 3,
    /// The standby serves.
    Serving = 4,
    /// The standby does not serve, and the source may be started and unfenced.
    Returning = 5,
}

impl TakeoverStage {
    pub(super) fn leads_to_serving(self) -> bool {
        matches!(self, Self::Fencing | Self::Stopping | Self::Drained)
    }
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
    /// The member that is stopped last: the source's leader when the stopping began.
    #[prost(uint64, tag = "4")]
    pub leader: u64,
    /// The term in which it led.
    #[prost(uint64, tag = "5")]
    pub term: u64,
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
    /// The stage of the latest attempt to take over.
    pub fn stage(&self) -> TakeoverStage {
        self.takeover.as_ref().map_or(TakeoverStage::Following, Takeover::stage)
    }

    /// Whether the latest attempt's fence is raised at the source, at the position.
    pub fn holds_fence(&self) -> bool {
        let fence = self.takeover.as_ref().map(|takeover| takeover.fence);
        let mut alarms = self.source_alarms.iter();
        alarms.any(|it| Some(it.member_id) == fence && it.alarm() == AlarmType::Corrupt)
    }
}

impl Applying<'_, '_> {
    pub(super) fn advance(
        &mut self,
        record: &mut StandbyRecord,
        advance: Advance,
    ) -> Result<(), ReadError> {
        use TakeoverStage::{Drained, Fencing, Following, Returning, Serving, Stopping};
        let Advance { from_stage, from_fence, to, leases, raise_revision } = advance;
        let from = record.stage();
        let fence = record.takeover.as_ref().map_or(0, |it| it.fence);
        let is_known = TakeoverStage::try_from(to.stage).is_ok();
        require(is_known && (from.into(), fence) == (from_stage, from_fence), WrongPhase)?;
        let is_same_attempt = fence == to.fence;
        let is_fenced = is_same_attempt && record.holds_fence();
        match (from, to.stage()) {
            (Following, Fencing) if !is_same_attempt => {}
            (Fencing | Stopping, Stopping) | (Stopping, Drained) if is_fenced => {}
            (Following | Fencing | Stopping | Drained | Returning, Serving)
                if raise_revision > 0 =>
            {
                require(record.is_loaded(), Loading)?;
                self.skip_revisions(raise_revision)?;
                record.is_written = true;
                self.change_phase(record, Phase::Serving, Vec::new())?;
            }
            (Stopping | Drained, Serving) if is_fenced => {
                require(record.is_loaded(), Loading)?;
                require(record.halt.is_empty(), Halted)?;
                self.change_phase(record, Phase::Serving, leases)?;
            }
            (Serving, Returning) if is_same_attempt => {
                require(!record.is_written, Written)?;
                self.change_phase(record, Phase::Following, Vec::new())?;
            }
            (Fencing | Stopping | Drained, Returning) | (Returning, Following)
                if is_same_attempt => {}
            _ => return Err(WrongPhase.into()),
        }
        record.takeover = Some(to);
        Ok(())
    }

    /// Leases that `carried` lacks get their whole TTL: an earlier checkpoint may precede a renewal
    /// that only the other cluster knows of.
    fn change_phase(
        &mut self,
        record: &mut StandbyRecord,
        phase: Phase,
        carried: Vec<LeaseCheckpoint>,
    ) -> Result<(), Error> {
        let stale =
            lease::all(&self.run.staged)?.into_iter().filter(|(_, it)| it.remaining_ttl != 0);
        let resets = stale.map(|(id, _)| LeaseCheckpoint { id, remaining_ttl: 0 });
        let checkpoints = resets.chain(carried).collect();
        lease::checkpoint(&mut self.run.staged, &LeaseCheckpointRequest { checkpoints })?;
        record.set_phase(phase);
        self.run.output.reloads_leases = true;
        Ok(())
    }

    /// As `Loader::bump`.
    fn skip_revisions(&mut self, count: u64) -> Result<(), ReadError> {
        let revision =
            self.run.state.revision.saturating_add_unsigned(count).min(LOADED_REVISION_MAX);
        transfer::load_change(&mut self.run.staged, &transfer::revision_bytes(revision), &[])?;
        (self.run.state.revision, self.run.state.compact_revision) = (revision, revision);
        Arc::make_mut(&mut self.layers.auth).skip_revisions(&mut self.run.staged, count);
        *self.run.known = Known::new(revision, self.run.known.limits, self.layers.auth.tenants());
        (self.run.output.compacted, self.run.output.is_rebased) = (Some(revision), true);
        Ok(())
    }
}
