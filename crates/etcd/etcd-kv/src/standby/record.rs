//! The replicated record of a standby.

use prost::{Enumeration, Message};
use quorate_engine::{Staged, View};
use quorate_etcd_proto::etcdserverpb::{AlarmMember, AlarmType};

use super::StandbyRefusal;
use crate::{
    Error,
    schema::{self, META},
};

const STANDBY_KEY: &[u8] = schema::STANDBY_ROW.prefix;

/// Whether a standby follows or serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub enum Phase {
    /// It applies its source's log.
    Following = 0,
    /// It has taken over, and is an ordinary cluster.
    Serving = 1,
}

/// What a standby follows, and how far it has come.
#[derive(Clone, PartialEq, Message)]
pub struct StandbyRecord {
    /// Its phase.
    #[prost(enumeration = "Phase", tag = "1")]
    pub phase: i32,
    /// `etcd` or `quorate`.
    #[prost(string, tag = "2")]
    pub source_kind: String,
    /// The source's cluster id; 0 before the first batch or base.
    #[prost(uint64, tag = "3")]
    pub source_id: u64,
    /// The index of the source's last entry that is applied; a lower bound of it while the state
    /// [is watched](Self::is_watched).
    #[prost(uint64, tag = "4")]
    pub position: u64,
    /// The term of that entry at etcd; 0 if unknown.
    #[prost(uint64, tag = "13")]
    pub position_term: u64,
    /// A base is partly loaded, so the state is not one that the source ever had.
    #[prost(message, optional, tag = "5")]
    pub loading: Option<Loading>,
    /// It has changes of its own, made after it took over.
    #[prost(bool, tag = "6")]
    pub is_written: bool,
    /// The reason why it has stopped following for good; empty otherwise.
    #[prost(string, tag = "7")]
    pub halt: String,
    /// The alarms that are raised at the source and in effect, at the position.
    #[prost(message, repeated, tag = "8")]
    pub source_alarms: Vec<AlarmMember>,
    /// Those that have lost their effect: see [`super::EtcdRules::alarms_replace_each_other`].
    #[prost(message, repeated, tag = "12")]
    pub lifted_alarms: Vec<AlarmMember>,
    /// The leader's last report of its link to the source.
    #[prost(message, optional, tag = "9")]
    pub observation: Option<Observation>,
    /// The last comparison of hashes in which a member of the source answered.
    #[prost(message, optional, tag = "10")]
    pub comparison: Option<Comparison>,
    /// The position in the feed of a Quorate source, or in a watch of etcd, if it has the index
    /// `position`.
    #[prost(message, optional, tag = "11")]
    pub feed_position: Option<crate::feed::FeedPosition>,
    /// The latest attempt to take over.
    #[prost(message, optional, tag = "15")]
    pub takeover: Option<super::Takeover>,
}

/// The progress of a base that is being loaded.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Loading {
    /// The source's index that the base stands for.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Identifies the attempt, whose steps alone are accepted.
    #[prost(uint64, tag = "2")]
    pub attempt: u64,
    /// The number of its steps that are applied.
    #[prost(uint64, tag = "3")]
    pub steps: u64,
    /// The sub revision of the last loaded change, whose main revision is the store's.
    #[prost(uint32, tag = "4")]
    pub last_sub: u32,
}

/// The reason why a standby does not follow as it should.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub enum Fault {
    /// It follows.
    None = 0,
    /// No leader of the source is heard.
    Unreachable = 1,
    /// The source does not list the standby as a learner.
    NotMember = 2,
    /// The source counts the standby as a voter.
    Promoted = 3,
    /// The source's version, or one of its entries, is not known.
    Unsupported = 4,
    /// The source is another cluster, or has another history.
    OtherSource = 5,
    /// The standby cannot store what it receives.
    Local = 6,
    /// The source has acknowledgements of entries that the standby lacks.
    LostEntries = 7,
}

/// A report of the link to the source.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Observation {
    /// When the source was last heard, in milliseconds since 1970; 0: never. A leader of release
    /// 0.5.0 gives the time of the report.
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
    /// The source's commit index, as last heard.
    #[prost(uint64, tag = "2")]
    pub source_index: u64,
    /// The number of committed entries that were not applied yet.
    #[prost(uint64, tag = "3")]
    pub lag_entries: u64,
    /// The source's version.
    #[prost(string, tag = "4")]
    pub version: String,
    /// The standby's member id at the source; 0 if it has none.
    #[prost(uint64, tag = "5")]
    pub learner_id: u64,
    /// The fault, if any.
    #[prost(enumeration = "Fault", tag = "6")]
    pub fault: i32,
    /// The fault's cause, in words.
    #[prost(string, tag = "7")]
    pub fault_text: String,
    /// The peer URLs of etcd's members, as last listed; none below feature level 6.
    #[prost(string, repeated, tag = "8")]
    pub peer_urls: Vec<String>,
}

/// One comparison of `HashKV` with every voter of the source.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Comparison {
    /// The wall clock when it began, in milliseconds since 1970.
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
    /// The revision that was hashed.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    /// The standby's hash.
    #[prost(uint32, tag = "3")]
    pub hash: u32,
    /// The source's voters.
    #[prost(message, repeated, tag = "4")]
    pub members: Vec<MemberHash>,
}

/// The result of comparing with one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub enum Verdict {
    /// It did not answer, or had compacted to another revision.
    Unknown = 0,
    /// Its hash is the standby's.
    Agrees = 1,
    /// Its hash is another.
    Differs = 2,
}

/// One member's part of a [`Comparison`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct MemberHash {
    /// Its id at the source.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Its name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Its client URLs.
    #[prost(string, repeated, tag = "3")]
    pub client_urls: Vec<String>,
    /// The result.
    #[prost(enumeration = "Verdict", tag = "4")]
    pub verdict: i32,
    /// Its hash, if it answered.
    #[prost(uint32, tag = "5")]
    pub hash: u32,
    /// The reason for [`Verdict::Unknown`].
    #[prost(string, tag = "6")]
    pub note: String,
}

impl StandbyRecord {
    /// Whether an alarm of this kind is raised at the source.
    pub fn has_source_alarm(&self, kind: AlarmType) -> bool {
        self.source_alarms.iter().any(|raised| raised.alarm() == kind)
    }

    /// Whether the state is one that the source had.
    pub fn is_loaded(&self) -> bool {
        self.position > 0 && self.loading.is_none()
    }

    /// Whether a watch of etcd has continued the state since the last base or entry. No entry of
    /// etcd's log may then be applied to it: a watch shows neither indices nor every change.
    pub fn is_watched(&self) -> bool {
        self.source_kind == "etcd" && self.feed_position.is_some_and(|it| it.index == self.position)
    }

    pub(super) fn write(&self, staged: &mut Staged) {
        staged.put(META, STANDBY_KEY, self.encode_to_vec());
    }
}

/// The part of the record that every command is checked against.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StandbyGate {
    /// The refusal of clients' writes.
    pub refusal: Option<StandbyRefusal>,
    /// It serves, and the next change is its first.
    pub is_unwritten: bool,
    /// It is or was a standby.
    pub has_record: bool,
}

impl StandbyGate {
    pub(crate) fn of(record: Option<&StandbyRecord>) -> Self {
        let Some(record) = record else { return Self::default() };
        let refusal = match record.phase() {
            Phase::Following if record.is_loaded() && record.stage().leads_to_serving() => {
                Some(StandbyRefusal::TakingOver)
            }
            Phase::Following if record.is_loaded() => Some(StandbyRefusal::Following),
            Phase::Following => Some(StandbyRefusal::Loading),
            Phase::Serving => None,
        };
        Self { refusal, is_unwritten: refusal.is_none() && !record.is_written, has_record: true }
    }
}

/// The record of a key space that is or was a standby.
pub(crate) fn read(view: &dyn View) -> Result<Option<StandbyRecord>, Error> {
    let stored = view.get(META, STANDBY_KEY)?.map(StandbyRecord::decode).transpose();
    stored.map_err(|_| schema::malformed(META, "standby record", STANDBY_KEY))
}
