//! The cluster's timeline, which every backup carries so that a restore knows whose it is.
//!
//! A *lineage* is a cluster and everything that was restored from it. A *timeline* is one stretch
//! of a lineage with one Raft log: it begins with a bootstrap, a restore or a fork. The key space
//! stores timelines in two [settings](crate::Setting), and does not interpret them. The extension
//! `backups` draws them and compares them. Format: `docs/formats/timelines.md`.

use std::fmt;

use prost::Message;

use crate::{ReadError, Reader};

/// The setting whose field 1 is the cluster's [`Timeline`].
pub const TIMELINE_SETTING: &str = "timeline";
/// The setting in which a restore leaves the [`Timeline`] that the new cluster is to begin.
pub(crate) const RESTORED_SETTING: &str = "restored-timeline";
/// The gRPC method that answers a [`TimelineRequest`] with a [`TimelineReply`].
pub const TIMELINE_PATH: &str = "/quorate.Timeline/Call";

/// The default of `--initial-cluster-token`.
const DEFAULT_TOKEN: &str = "etcd-cluster";

/// Identifies a timeline.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct TimelineId {
    /// The lineage's random id; 0 until a cluster has drawn it.
    #[prost(fixed64, tag = "1")]
    pub lineage: u64,
    /// 1 after a bootstrap. A restore takes a higher one than all that it knows of.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// A random number that tells apart two timelines with one number; 0 until it is drawn.
    #[prost(fixed64, tag = "3")]
    pub nonce: u64,
}

/// The facts that a cluster records when it begins a timeline.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Timeline {
    /// Its id.
    #[prost(message, required, tag = "1")]
    pub id: TimelineId,
    /// The timeline with whose data it began, if that is known.
    #[prost(message, optional, tag = "2")]
    pub parent: Option<TimelineId>,
    /// The revision of that data.
    #[prost(int64, tag = "3")]
    pub parent_revision: i64,
    /// The history or the copy that was restored, if it was in a repository.
    #[prost(string, tag = "4")]
    pub source: String,
    /// `--initial-cluster-token`, unless that is the default.
    #[prost(string, tag = "5")]
    pub token: String,
    /// The cluster's id.
    #[prost(fixed64, tag = "6")]
    pub cluster_id: u64,
    /// Whether it is a restore drill, whose members write no backups.
    #[prost(bool, tag = "7")]
    pub is_drill: bool,
    /// When it began, in Unix milliseconds; 0 if that is unknown.
    #[prost(uint64, tag = "8")]
    pub begun_ms: u64,
}

/// An operator's call, which reads a member's timeline or claims that it is production.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct TimelineRequest {
    /// Whether the member is to record the claim in its repositories.
    #[prost(bool, tag = "1")]
    pub claims: bool,
    /// Whether the member's schedule is to save a backup, unless one has the present users.
    #[prost(bool, tag = "2")]
    pub saves_users: bool,
    /// Whether the member is to count a start, for a caller that has saved a backup.
    #[prost(bool, tag = "3")]
    pub counts_start: bool,
}

/// The answer to a [`TimelineRequest`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TimelineReply {
    /// `None` below feature level 6.
    #[prost(message, optional, tag = "1")]
    pub timeline: Option<Timeline>,
    /// The result of a claim in each of the member's repositories, as a sentence.
    #[prost(string, repeated, tag = "2")]
    pub outcomes: Vec<String>,
    /// The backup of the present users is not finished, so the caller asks again.
    #[prost(bool, tag = "3")]
    pub is_saving: bool,
    /// The member's `MemberStart`, encoded, for a caller that saves a backup. It may be empty.
    #[prost(bytes = "vec", tag = "4")]
    pub start: Vec<u8>,
}

/// The part of [`TIMELINE_SETTING`] that the key space reads.
#[derive(Clone, PartialEq, Message)]
struct StoredTimeline {
    #[prost(message, optional, tag = "1")]
    timeline: Option<Timeline>,
}

impl Timeline {
    /// The timeline that a restore of a backup of `parent` begins, if it knows of no other.
    pub fn after(parent: Option<&Self>) -> Self {
        let last = parent.map_or_default(|it| it.id);
        Self {
            id: TimelineId { number: last.number.saturating_add(1), nonce: 0, ..last },
            parent: parent.map(|it| it.id),
            token: parent.map_or_default(|it| it.token.clone()),
            ..Self::default()
        }
    }

    /// The same beginning, in a lineage of its own.
    #[must_use]
    pub fn into_drill(self) -> Self {
        let id = TimelineId { number: 1, ..TimelineId::default() };
        Self { id, token: String::new(), is_drill: true, ..self }
    }

    /// The timeline of a cluster that starts from what a restore has left, or from nothing.
    /// `token` is a member's [stated token](Self::stated_token). `random` must be the same on all
    /// members.
    pub fn begin(restored: Option<Self>, cluster_id: u64, token: &str, random: u64) -> Self {
        let mut timeline = restored.unwrap_or_else(|| Self::after(None));
        if !token.is_empty() && !timeline.is_drill {
            Self::recorded_token(token).clone_into(&mut timeline.token);
        }
        timeline.id.nonce = random.max(1);
        if timeline.id.lineage == 0 {
            timeline.id.lineage = timeline.id.nonce;
        }
        Self { cluster_id, ..timeline }
    }

    /// A member's `--initial-cluster-token`, or nothing if that says nothing of its cluster: a
    /// member that joins needs no token, and is often left with the default.
    pub fn stated_token(token: &str, has_joined: bool) -> &str {
        if has_joined { Self::recorded_token(token) } else { token }
    }

    /// An `--initial-cluster-token` as backups record it: the default is empty.
    pub fn recorded_token(token: &str) -> &str {
        if token == DEFAULT_TOKEN { "" } else { token }
    }
}

impl fmt::Display for TimelineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}-{:016x}", self.lineage, self.number, self.nonce)
    }
}

impl Reader {
    /// The timeline that the cluster has recorded.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn timeline(&self) -> Result<Option<Timeline>, ReadError> {
        let stored = StoredTimeline::decode(self.setting(TIMELINE_SETTING)?.value);
        Ok(stored.ok().and_then(|it| it.timeline))
    }

    /// The timeline that a restore has left for this cluster to begin.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn restored_timeline(&self) -> Result<Option<Timeline>, ReadError> {
        let value = self.setting(RESTORED_SETTING)?.value;
        Ok(Timeline::decode(value).ok().filter(|it| it.id.number > 0))
    }
}
