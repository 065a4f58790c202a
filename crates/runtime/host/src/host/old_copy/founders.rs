//! Keeps two clusters with the same ids apart, by the directories of their initial members.
//!
//! A member that was wiped or restored again may form a second cluster, together with members that
//! never met it. The two majorities share a member, and their logs record different directories for
//! it. Statements show these records, and a peer that contradicts them gets no message through.
//!
//! Only a log's first record of a member counts, so members with a common log agree, whatever that
//! member has said in its handshakes. A record counts from its append: a member can't know whether
//! the lost directory had acknowledged it, and with it the writes behind it. If a leader overwrites
//! the record, the peers are compared again.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use quorate_node::{DirectoryId, Entry, NodeIo};
use quorate_raft::{Index, NodeId};

use super::{GuardedProgram, OldCopyGuard};
use crate::{datadir::SYSTEM_GROUP, host::Host};

type Directories = Vec<(NodeId, DirectoryId)>;

/// The records of the initial members in the first group's log.
#[derive(Debug, Default)]
pub(super) struct Founders {
    /// Reads the directories that an entry records. Unset in a program that records none.
    read: OnceLock<fn(&Entry) -> Directories>,
    /// All initial members have a committed record, so no further entry is read.
    is_complete: AtomicBool,
    records: Mutex<Records>,
}

#[derive(Debug, Default)]
struct Records {
    /// The records of the applied state.
    committed: BTreeMap<NodeId, DirectoryId>,
    /// The first record of each member in the log, with the index of its entry.
    appended: BTreeMap<NodeId, (Index, DirectoryId)>,
    /// The state machine refuses records at present, so the appended ones do not count.
    is_refusing: bool,
    /// The directories at the last tick.
    shown: Directories,
    /// The peers whose last statement had a directory for each initial member.
    complete_peers: BTreeSet<NodeId>,
}

impl Host {
    /// The directories of the initial members, as far as the log records them.
    pub(super) fn founders(&self) -> Directories {
        // Read first: a record is noted as committed before its index is published as applied.
        let applied = Index(self.replica(SYSTEM_GROUP).map_or(0, |it| it.status.applied()));
        let records = self.old_copy.founders.records.lock();
        let recorded = |member: &NodeId| {
            let appended = records.appended.get(member).copied();
            let appended = appended.filter(|(index, _)| *index > applied && !records.is_refusing);
            let committed = records.committed.get(member).copied();
            Some((*member, committed.or(appended.map(|(_, directory)| directory))?))
        };
        self.identity.members.keys().filter_map(recorded).collect()
    }

    /// Notes the directories of the applied state.
    pub(crate) fn note_committed_founders(&self, committed: &[(NodeId, DirectoryId)]) {
        let members = &self.identity.members;
        let founders = &self.old_copy.founders;
        let mut records = founders.records.lock();
        for (member, directory) in committed.iter().filter(|it| members.contains_key(&it.0)) {
            records.committed.entry(*member).or_insert(*directory);
        }
        founders.is_complete.store(records.committed.len() == members.len(), Relaxed);
    }

    /// Follows the Raft loop's writes to the log.
    pub(crate) fn note_log_writes(&self, writes: &[NodeIo]) {
        self.old_copy.note_appends(writes);
        let founders = &self.old_copy.founders;
        if founders.is_complete.load(Relaxed) || founders.read.get().is_none() {
            return;
        }
        for write in writes.iter().filter(|it| it.record().group() == SYSTEM_GROUP) {
            if let NodeIo::Save { first, entries, .. } = write {
                self.note_entries(*first, entries);
            } else if let NodeIo::Install { snapshot, .. } = write {
                self.note_entries(snapshot.last.index.next(), &[]);
            }
        }
    }

    /// Notes that `entries` replace the log from `first` on.
    fn note_entries(&self, first: Index, entries: &[Entry]) {
        let founders = &self.old_copy.founders;
        let Some(read) = founders.read.get() else { return };
        let mut records = founders.records.lock();
        records.appended.retain(|_, (index, _)| *index < first);
        for (index, entry) in (first.0..).zip(entries) {
            for (member, directory) in read(entry) {
                if self.identity.members.contains_key(&member) {
                    records.appended.entry(member).or_insert((Index(index), directory));
                }
            }
        }
    }

    /// Holds the messages of `peer` until its statement, if it is an initial member that this one
    /// has run without. It may have run in another cluster meanwhile.
    pub(crate) fn await_if_late(&self, peer: NodeId) {
        if self.is_compared_with(peer)
            && self.admitted_peers().iter().all(|(met, _)| *met != peer)
            && !self.founders().is_empty()
        {
            self.await_statement(peer);
        }
    }

    /// Holds the messages of a disconnected peer until its next statement, if either log lacks an
    /// initial member. The two may record different directories for it while they are apart.
    pub(crate) fn await_if_incomplete(&self, peer: NodeId) {
        let founders = &self.old_copy.founders;
        let is_complete = founders.is_complete.load(Relaxed)
            && founders.records.lock().complete_peers.contains(&peer);
        if !is_complete && founders.read.get().is_some() && self.is_compared_with(peer) {
            self.await_statement(peer);
        }
    }

    fn is_compared_with(&self, peer: NodeId) -> bool {
        self.old_copy.settings.get().is_some() && self.identity.members.contains_key(&peer)
    }

    fn await_statement(&self, peer: NodeId) {
        self.old_copy.change_gate(|gate| _ = gate.awaited.entry(peer).or_default());
    }
}

impl OldCopyGuard {
    /// Has `read` find the directories that an entry of the first group records. It runs on the
    /// Raft loop, until [all initial members are recorded](Self::has_all_founders). The first
    /// function stays.
    pub fn read_directories_with(&self, read: fn(&Entry) -> Vec<(NodeId, DirectoryId)>) {
        self.state().founders.read.get_or_init(|| read);
    }

    /// Notes an entry that a start finds in the log and not in the state. Call it in their order.
    pub fn note_unapplied(&self, index: Index, entry: &Entry) {
        self.0.note_entries(index, std::slice::from_ref(entry));
    }

    /// Notes the directories of the applied state only to compare them. Unlike those of
    /// [`Host::learn_directories`], they neither refuse a peer nor end this member.
    pub fn note_committed(&self, committed: &[(NodeId, DirectoryId)]) {
        self.0.note_committed_founders(committed);
    }

    /// Sets whether the state machine refuses records. Unapplied ones do not count while it does.
    pub fn set_refusing_records(&self, is_refusing: bool) {
        self.state().founders.records.lock().is_refusing = is_refusing;
    }

    /// Whether the applied state has a directory for each initial member.
    pub fn has_all_founders(&self) -> bool {
        self.state().founders.is_complete.load(Relaxed)
    }

    /// The directories of initial members that this member knows and the applied state lacks.
    pub fn unrecorded_founders(&self) -> Vec<(NodeId, DirectoryId)> {
        let host = &self.0;
        let met = host.admitted_peers().into_iter().map(|(peer, info)| (peer, info.directory));
        let known = met.chain([(host.identity.me, host.peer_info().directory)]);
        let records = self.state().founders.records.lock();
        let is_unrecorded = |(member, _): &(NodeId, DirectoryId)| {
            host.identity.members.contains_key(member) && !records.committed.contains_key(member)
        };
        known.filter(is_unrecorded).collect()
    }

    /// The peers whose logs are those of another cluster with the same ids, each with the member
    /// that ran in both, from different directories.
    pub fn foreign_peers(&self) -> BTreeMap<NodeId, NodeId> {
        self.state().gate.lock().foreign.clone()
    }

    /// Drops the messages of `peer` while its log records another directory for one of the initial
    /// members. Only its own statement counts, so a peer that lies here cuts itself off.
    pub(super) fn compare_founders(
        &self,
        program: &dyn GuardedProgram,
        peer: NodeId,
        theirs: &[(NodeId, DirectoryId)],
    ) {
        let is_listed = |member: &NodeId| theirs.iter().any(|(other, _)| other == member);
        let is_complete = self.0.identity.members.keys().all(is_listed);
        let mut records = self.state().founders.records.lock();
        if is_complete && self.0.identity.members.contains_key(&peer) {
            records.complete_peers.insert(peer);
        } else {
            records.complete_peers.remove(&peer);
        }
        drop(records);
        let differs = |(member, own): &(NodeId, DirectoryId)| {
            theirs.iter().any(|(other, directory)| other == member && directory != own)
        };
        let Some((member, _)) = self.0.founders().into_iter().find(differs) else {
            self.change_gate(|gate| gate.foreign.remove(&peer));
            return;
        };
        let earlier = self.change_gate(|gate| {
            gate.awaited.remove(&peer);
            gate.foreign.insert(peer, member)
        });
        if earlier.is_none() {
            tracing::error!(
                peer = program.peer_name(peer),
                member = program.peer_name(member),
                "the peer has another log, and is ignored: a member was restored or wiped, and \
                 began a second cluster. See `quorate ctl doctor`"
            );
        }
    }

    /// Exchanges statements with all peers if the directories have changed since the last call.
    pub(super) fn show_changed_founders(&self) {
        let founders = self.0.founders();
        let mut records = self.state().founders.records.lock();
        if records.shown != founders {
            records.shown = founders;
            drop(records);
            self.0.admitted_peers().into_iter().for_each(|(peer, _)| self.greet(peer));
        }
    }
}
