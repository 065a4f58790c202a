//! The inputs and outputs of the store.

use std::sync::Arc;

use quorate_etcd_proto::{etcdserverpb as pb, mvccpb};

use crate::{CutReply, Deletions, RequestError};

/// The last applied log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Applied {
    /// Index of the last applied entry; 0 before the first.
    pub index: u64,
    /// The term of the last applied entry.
    pub term: u64,
}

/// A committed entry of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed<'a> {
    /// Its index: one more than that of the entry applied before it.
    pub index: u64,
    /// The term of the leader that appended it.
    pub term: u64,
    /// An encoded [`Command`](crate::Command); `None` for an entry that does not concern the key
    /// space and only advances [`Applied`].
    pub command: Option<&'a [u8]>,
    /// The byte limit on pairs read for the reply, which one pair may exceed. Pairs that the
    /// command deletes or replaces do not count. Beyond it the reply is [`Reply::Cut`]; the change
    /// is the same. 0 when no client waits, as on other members and during log replay: the reply
    /// then has no pairs.
    pub reply_bytes_max: usize,
}

/// What a member knows about a [`Committed`] entry that lets the store do less for it.
#[derive(Clone, Copy, Debug, Default)]
pub struct EntrySource<'a> {
    /// A buffer that its command lies in. Keys and values are then decoded without a copy.
    pub buffer: Option<&'a bytes::Bytes>,
    /// Another member answers it. The reply to a transaction then has no responses.
    pub is_foreign: bool,
}

/// The reply to a [`Command`](crate::Command). Headers hold only `revision`; the API layer fills in
/// ids and term.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// To a put.
    Put(pb::PutResponse),
    /// To a delete.
    DeleteRange(pb::DeleteRangeResponse),
    /// To a transaction.
    Txn(pb::TxnResponse),
    /// To a compaction.
    Compaction(pb::CompactionResponse),
    /// To a lease grant.
    LeaseGrant(pb::LeaseGrantResponse),
    /// To a lease revoke.
    LeaseRevoke(pb::LeaseRevokeResponse),
    /// To a lease checkpoint.
    LeaseCheckpoint(pb::LeaseCheckpointResponse),
    /// To an alarm request.
    Alarm(pb::AlarmResponse),
    /// To a change of the member records, or of a standby.
    Members,
    /// To a command about sites: its encoded outcome.
    Sites(bytes::Bytes),
    /// To a change of users and roles.
    Auth,
    /// To a transaction that was applied, and whose ranges are still to be read.
    Cut(Box<CutReply>),
}

/// The place in history of the put that an event has replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Predecessor {
    pub(crate) main: i64,
    pub(crate) sub: u32,
}

/// All changes of one main revision, in the order in which they were made.
#[derive(Clone, Debug)]
pub struct RevisionEvents {
    /// The revision that all of its events share.
    pub revision: i64,
    /// Its events, at most one a key. `prev_kv` is not filled. A DELETE's `kv`
    /// has only `key` and `mod_revision` (etcd-semantics#delete-event).
    pub events: Vec<mvccpb::Event>,
    /// Deletions that are too many to turn into events on the apply thread. Only in an
    /// [`ApplyOutput`]: watchers of such a revision read it from history, where it is complete.
    pub unlisted: Deletions,
    /// The predecessors that apply has found, by the position of their event. The first is apart,
    /// so that a revision with one event allocates nothing for it.
    predecessors: (Option<Predecessor>, Vec<Option<Predecessor>>),
    /// The value that the first event has replaced, if apply had it in memory. That event is then a
    /// put which has kept the key's lease.
    pub(crate) replaced_value: Option<bytes::Bytes>,
    /// The sub revision of each event, unless all are equal to their positions.
    subs: Vec<u32>,
}

/// Predecessors only save a search, and a revision that is read from history has none.
impl PartialEq for RevisionEvents {
    fn eq(&self, other: &Self) -> bool {
        let Self { revision, events, unlisted, predecessors: _, replaced_value: _, subs: _ } = self;
        (revision, events, unlisted) == (&other.revision, &other.events, &other.unlisted)
    }
}

impl RevisionEvents {
    /// A revision with all its events.
    pub fn new(revision: i64, events: Vec<mvccpb::Event>) -> Self {
        Self {
            revision,
            events,
            unlisted: Deletions::default(),
            predecessors: (None, Vec::new()),
            replaced_value: None,
            subs: Vec::new(),
        }
    }

    /// Adds an event that was read from history. Changes before it may have been left out.
    pub(crate) fn push_stored(&mut self, sub: u32, event: mvccpb::Event) {
        if !self.subs.is_empty() || sub as usize != self.events.len() {
            let leading = (0..).take(self.events.len()).skip(self.subs.len());
            self.subs.extend(leading.chain([sub]));
        }
        self.events.reserve_exact(self.events.is_empty().into());
        self.events.push(event);
    }

    /// The sub revision of the event at `at`.
    pub(crate) fn sub(&self, at: usize) -> usize {
        self.subs.get(at).map_or(at, |sub| *sub as usize)
    }

    /// Adds an event, which replaces `predecessor`.
    pub(crate) fn push(&mut self, event: mvccpb::Event, predecessor: Option<Predecessor>) {
        let (first, later) = &mut self.predecessors;
        if self.events.is_empty() {
            // Most revisions have one event, and watches keep thousands of revisions in memory.
            (self.events, *first) = (vec![event], predecessor);
            return;
        }
        if predecessor.is_some() {
            later.resize(self.events.len() - 1, None);
            later.push(predecessor);
        }
        self.events.push(event);
    }

    /// The place of the pair that the event at `at` has replaced, if it is known.
    pub fn predecessor(&self, at: usize) -> Option<Predecessor> {
        let (first, later) = &self.predecessors;
        at.checked_sub(1).map_or(*first, |nth| *later.get(nth)?)
    }

    /// The pair that the event at `at` has replaced, if it is known without a read.
    pub(crate) fn replaced(&self, at: usize) -> Option<mvccpb::KeyValue> {
        let value = self.replaced_value.as_ref().filter(|_| at == 0)?;
        let pair = self.events.first()?.kv.as_ref()?;
        Some(mvccpb::KeyValue {
            key: pair.key.clone(),
            create_revision: pair.create_revision,
            mod_revision: self.predecessor(0)?.main,
            version: pair.version - 1,
            value: value.clone(),
            lease: pair.lease,
        })
    }

    /// The number of keys that it changes.
    pub fn changes(&self) -> usize {
        self.events.len() + self.unlisted.count()
    }

    /// The keys that it changes; not all of them if it deletes more than
    /// [`deletion_part_bytes`](crate::StoreLimits::deletion_part_bytes).
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let listed = self.events.iter().filter_map(|event| Some(&event.kv.as_ref()?.key[..]));
        listed.chain(self.unlisted.keys())
    }
}

/// A lease change that the lessor must receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// The lease exists from now on.
    Granted {
        /// The lease's id.
        id: i64,
        /// Its time to live in seconds, as granted.
        ttl: i64,
        /// See [`LeaseRecord::owner`].
        owner: u32,
    },
    /// The lease and its keys are gone.
    Revoked {
        /// The lease's id.
        id: i64,
    },
    /// The lease's remaining TTL, for a leader that takes over.
    Checkpointed {
        /// The lease's id.
        id: i64,
        /// Seconds; 0 means the whole time to live.
        remaining_ttl: i64,
    },
}

/// The replicated part of a lease, which excludes its expiry time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseRecord {
    /// Granted time to live in seconds.
    pub ttl: i64,
    /// Seconds left at the last checkpoint; 0 means the whole time to live.
    pub remaining_ttl: i64,
    /// [Stands for the user](crate::lessor::lease_owner) that asked for it; 0 if that is not known.
    pub owner: u32,
}

/// The result of applying a run of entries.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ApplyOutput {
    /// The changes of settings that backups carry, each with its entry's index.
    pub settings: Vec<(u64, crate::SettingChange)>,
    /// The index of the entry that has bootstrapped the stores of regions.
    pub stores_founded: Option<u64>,
    /// One for each entry of the run with a command, in order.
    pub replies: Vec<Result<Reply, RequestError>>,
    /// The kind of each of these commands.
    pub kinds: Vec<&'static crate::CommandKind>,
    /// The revision after each of these commands.
    pub reached: Vec<i64>,
    /// The bytes of the keys and values that each of these commands has stored. A deletion stores
    /// the key, as a tombstone.
    pub stored_bytes: Vec<usize>,
    /// The new revisions, ascending and without a gap.
    pub revisions: Vec<Arc<RevisionEvents>>,
    /// The lease changes, in order.
    pub leases: Vec<LeaseChange>,
    /// The compacted revision, when it moved in this run.
    pub compacted: Option<i64>,
    /// A standby has loaded a base or skipped revisions, so `revisions` is incomplete: watches
    /// continue from the history.
    pub is_rebased: bool,
    /// The lessor must load all leases again, since a standby has begun or ceased to keep their
    /// time, or has replaced them.
    pub reloads_leases: bool,
    /// Whether the member records changed.
    pub members_changed: bool,
    /// The index and the content of each [`Command::Accountable`](crate::Command::Accountable).
    pub accountable: Vec<(u64, bytes::Bytes)>,
    /// What its commands count as in the metrics.
    pub operations: crate::Operations,
    /// Bytes that the run wrote, plus those of the pairs in its replies.
    pub made_bytes: usize,
}

/// A hash over the history of the key space, comparable among members and with etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// CRC32C, as etcd computes it.
    pub hash: u32,
    /// The compacted revision when it was taken; -1 when nothing was ever compacted.
    pub compact_revision: i64,
    /// The last revision that it covers.
    pub hash_revision: i64,
}
