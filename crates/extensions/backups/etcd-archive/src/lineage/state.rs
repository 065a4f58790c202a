//! The replicated setting that holds a cluster's timeline, and the changes that members make to it.
//!
//! Each member records the instance of its data directory, so it notices when it starts from a
//! copy. A copy that is back among its peers continues their timeline. A cluster in which most
//! voters are copies may run beside its original, so it begins a rival timeline.

use prost::Message;
use quorate_etcd_kv::{Timeline, TimelineId};

use crate::DirectoryIncarnation;

/// The value of [`TIMELINE_SETTING`](quorate_etcd_kv::TIMELINE_SETTING).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TimelineState {
    /// `None` until a member has drawn it.
    #[prost(message, optional, tag = "1")]
    pub timeline: Option<Timeline>,
    #[prost(message, repeated, tag = "2")]
    directories: Vec<KnownDirectory>,
}

/// A member's [`DirectoryIncarnation`] and token when it last looked.
#[derive(Clone, PartialEq, Eq, Message)]
struct KnownDirectory {
    #[prost(fixed64, tag = "1")]
    member: u64,
    #[prost(fixed64, tag = "2")]
    id: u64,
    #[prost(fixed64, tag = "3")]
    creation_stamp: u64,
    #[prost(fixed32, tag = "4")]
    host: u32,
    #[prost(fixed32, tag = "5")]
    address: u32,
    /// It has started from a copy, and no original has vouched for it yet.
    #[prost(bool, tag = "6")]
    is_copy: bool,
    #[prost(string, tag = "7")]
    token: String,
}

/// One member's view of itself and of its cluster.
#[derive(Clone, Debug, Default)]
pub struct MemberFacts {
    /// Its id.
    pub member: u64,
    /// Its cluster's id.
    pub cluster_id: u64,
    /// Its [stated token](Timeline::stated_token).
    pub token: String,
    /// Its clock, in Unix milliseconds.
    pub now_ms: u64,
    /// The present revision.
    pub revision: i64,
    /// The ids of all members.
    pub members: Vec<u64>,
    /// The ids of the voters that hold data.
    pub voters: Vec<u64>,
    /// `None` if the file system cannot tell its data directory from a copy.
    pub directory: Option<DirectoryIncarnation>,
    /// The timeline that a restore has left for the cluster to begin.
    pub restored: Option<Timeline>,
}

impl TimelineState {
    /// The state that the member must propose; an equal one if it has nothing to change. A new
    /// timeline takes `random` as its nonce.
    #[must_use]
    pub fn next(&self, facts: &MemberFacts, random: u64) -> Self {
        let mut next = self.clone();
        next.directories.retain(|it| facts.members.contains(&it.member));
        next.note_directory(facts);
        let MemberFacts { cluster_id, token, restored, .. } = facts;
        let timeline = next.timeline.get_or_insert_with(|| Timeline {
            begun_ms: facts.now_ms,
            ..Timeline::begin(restored.clone(), *cluster_id, token, random)
        });
        // One member with a mistyped token must not move the cluster to another's backups.
        let mut tokens = next.directories.iter().map(|it| &it.token).filter(|it| !it.is_empty());
        if let Some(first) = tokens.next()
            && tokens.all(|it| it == first)
            && !timeline.is_drill
        {
            Timeline::recorded_token(first).clone_into(&mut timeline.token);
        }
        // Only `--force-new-cluster` changes a cluster's id. Like a restore, it ends the old log.
        let is_forced = timeline.cluster_id != *cluster_id;

        let voters = || next.directories.iter().filter(|it| facts.voters.contains(&it.member));
        let copies = voters().filter(|it| it.is_copy).count();
        let is_original_voter = voters().any(|it| it.member == facts.member && !it.is_copy);
        // A voter of an earlier release records no directory, and would never vouch.
        let has_silent_voter = voters().count() < facts.voters.len();
        if copies * 2 > facts.voters.len() {
            next.fork(facts, random);
        } else if is_forced {
            next.begin_child(facts, 1, random);
        } else if is_original_voter || has_silent_voter {
            next.directories.iter_mut().for_each(|it| it.is_copy = false);
        }
        next
    }

    /// The members that have recorded their data directories, each with that directory's id.
    pub fn directories(&self) -> impl Iterator<Item = (u64, u64)> {
        self.directories.iter().map(|it| (it.member, it.id))
    }

    /// Whether the member is a copy whose cluster may still turn out to be a clone.
    pub fn is_in_doubt(&self, member: u64) -> bool {
        self.directories.iter().any(|it| it.member == member && it.is_copy)
    }

    /// Begins a rival of the present timeline: one with the same number.
    pub fn fork(&mut self, facts: &MemberFacts, random: u64) {
        self.begin_child(facts, 0, random);
    }

    fn begin_child(&mut self, facts: &MemberFacts, rise: u64, random: u64) {
        let Some(parent) = self.timeline.take() else { return };
        let number = parent.id.number.saturating_add(rise);
        self.timeline = Some(Timeline {
            id: TimelineId { number, nonce: random, ..parent.id },
            parent: Some(parent.id),
            parent_revision: facts.revision,
            source: String::new(),
            begun_ms: facts.now_ms,
            cluster_id: facts.cluster_id,
            ..parent
        });
        // The members that have not looked yet may be copies too, and must not fork again.
        self.directories.retain(|it| it.member == facts.member);
        self.directories.iter_mut().for_each(|it| it.is_copy = false);
    }

    fn note_directory(&mut self, facts: &MemberFacts) {
        let Some(DirectoryIncarnation { id, creation_stamp, host, address, is_alone }) =
            facts.directory
        else {
            return;
        };
        let member = facts.member;
        let own = KnownDirectory {
            member,
            id,
            creation_stamp,
            host,
            address,
            is_copy: false,
            token: facts.token.clone(),
        };
        let Some(known) = self.directories.iter_mut().find(|it| it.member == member) else {
            return self.directories.push(own);
        };
        // Among several voters a new address is a move: a clone would dial the stored ones.
        let has_moved = is_alone && known.address != address;
        let differs = known.creation_stamp != creation_stamp || known.host != host || has_moved;
        *known = KnownDirectory { is_copy: known.id == id && (known.is_copy || differs), ..own };
    }
}
