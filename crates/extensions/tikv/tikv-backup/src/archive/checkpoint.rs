//! The record of a round: where etcd's keys and the wall clock were when the regions were read.
//!
//! Its name is all that it holds, so a listing has them all.

use std::fmt::Debug;

use bytes::Bytes;
use quorate_archive_target::list_all;

use super::RegionArchive;
use crate::error::Result;

pub(super) const MOMENTS: &str = "moments/";
const HAS_STATES: u64 = 1;
const IS_STOP: u64 = 2;
/// The flags have `held_ms` above this many bits, where earlier releases ignore it.
const FLAG_BITS: u32 = 8;

/// The member that archives both etcd's keys and the regions.
pub trait ArchivingMember: Debug + Send + Sync {
    /// Its present state. The clock is read after the index.
    fn reading(&self) -> MemberReading;
}

/// The state of an [`ArchivingMember`] at one instant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberReading {
    /// The last log index of etcd's keys that it has applied.
    pub index: u64,
    /// The revision at that index.
    pub revision: i64,
    /// The clock that also dates etcd's keys, in Unix milliseconds.
    pub wall_ms: u64,
    /// The intended time between two rounds.
    pub interval_ms: u64,
    /// Whether it was asked to stop.
    pub is_stopping: bool,
}

/// The record of one increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Checkpoint {
    /// The increment's timestamp.
    pub(super) to: u64,
    /// A timestamp from after its last read.
    pub(super) sealed: u64,
    /// The wall clock before `to` was taken. The increment has every write up to then.
    pub(super) begun_ms: u64,
    /// The member after `sealed` was taken. It was stopping if it was so at `begun_ms`.
    pub(super) member: MemberReading,
    /// Whether it may hold anything but versions. If not, the raw keys have not changed.
    pub(super) has_states: bool,
    /// The time by which a lock has kept `to` back. The raw keys have the writes of that time too.
    pub(super) held_ms: u64,
}

impl Checkpoint {
    fn name(&self) -> String {
        let Self { to, sealed, begun_ms, member, has_states, held_ms } = *self;
        let MemberReading { index, revision, wall_ms, interval_ms, is_stopping } = member;
        let flags = u64::from(has_states) * HAS_STATES + u64::from(is_stopping) * IS_STOP;
        let flags = flags + (held_ms << FLAG_BITS);
        format!("{to:020}-{sealed}-{index}-{revision}-{begun_ms}-{wall_ms}-{interval_ms}-{flags}")
    }

    /// Unknown flags are ignored.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let numbers: Option<Vec<u64>> = name.split('-').map(|it| it.parse().ok()).collect();
        let [to, sealed, index, revision, begun_ms, wall_ms, interval_ms, flags] =
            numbers?.try_into().ok()?;
        let revision = revision.try_into().ok()?;
        let is_stopping = flags & IS_STOP != 0;
        let member = MemberReading { index, revision, wall_ms, interval_ms, is_stopping };
        let has_states = flags & HAS_STATES != 0;
        let held_ms = flags >> FLAG_BITS;
        let checkpoint = Self { to, sealed, begun_ms, member, has_states, held_ms };
        (to <= sealed).then_some(checkpoint)
    }
}

impl RegionArchive {
    /// Call it before the increment is stored, so that no restore finds that without its record.
    pub(super) fn record(&self, checkpoint: &Checkpoint) -> Result<()> {
        let name = self.name(&format!("{MOMENTS}{}", checkpoint.name()));
        Ok(self.target.put(&name, Bytes::from_static(b"1\n"))?)
    }

    /// By ascending timestamp.
    pub(super) fn checkpoints(&self) -> Result<Vec<Checkpoint>> {
        let prefix = self.name(MOMENTS);
        let names = list_all(&*self.target, &prefix, "")?;
        Ok(names.iter().filter_map(|it| Checkpoint::parse(it.strip_prefix(&prefix)?)).collect())
    }
}
