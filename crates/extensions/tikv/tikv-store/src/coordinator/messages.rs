//! Messages from and to other stores: finding their replica, and answering for one that is not
//! here.

use quorate_node::{Entry, NodeEvent, PeerMessage};
use quorate_probe::rare;
use quorate_raft::{AppendOutcome, EntryId, GroupId, Message, NodeId};
use quorate_tikv_region::{MergeState, RegionId, ReplicaId, StoreId};

use super::{Health, RegionStore, Removal, nanos, steps::CommitNotice};
use crate::{
    LinkEvent, RECOVERY_FEATURE_LEVEL, StoreError, StoreEvent,
    disk::records::{self, Tombstone},
    wire::{Packet, StoreMessage, WireEntry},
};

/// For this many heartbeat intervals after a write, its region counts as busy. Fewer than the eight
/// after which a leader hibernates, so the heartbeat that announces hibernation is never omitted.
const BUSY_HEARTBEATS: u64 = 4;
/// A busy region sends heartbeats after this many tenths of an election timeout in which a follower
/// may have heard nothing.
const BUSY_BEAT_TENTHS: u64 = 3;

impl RegionStore {
    pub(super) fn receive(&mut self, from: StoreId, packet: Packet) -> Result<(), StoreError> {
        let messages = match packet.messages {
            Ok(messages) => messages,
            Err(error) => {
                self.refuse_message(from, &error);
                return Ok(());
            }
        };
        self.known.extend((from != self.id).then_some(from));
        self.upkeep.congestion.note_packet(from);
        messages.into_iter().try_for_each(|message| self.dispatch(from, message))
    }

    /// Notifies a region that a copy of its entries is durable, and omits the heartbeats with which
    /// its leader would announce a commit at once. Followers that serve no reads can learn of
    /// a committed write with the next append or periodic heartbeat. That halves the messages of a
    /// lone write.
    pub(super) fn queue_acknowledgement(&mut self, region: RegionId, event: NodeEvent) {
        let omits = self.commits_only_writes(region);
        self.queue_step(event, if omits { CommitNotice::Omitted } else { CommitNotice::Sent });
    }

    /// Omits most heartbeats of regions that are busy with writes, whose appends show that the
    /// leader is alive. The messages from `first` on are those of the node's timers. A heartbeat
    /// that meets an append in flight costs four messages, with the probe that follows it: twice as
    /// many as a write.
    pub(super) fn omit_busy_heartbeats(&mut self, first: usize) {
        // An adaptive timeout relies on every heartbeat.
        if self.config.waits_full_timeout {
            let mut sent = std::mem::take(&mut self.effects.send);
            sent.extract_if(first.., |(_, message)| self.omits_heartbeat(message)).for_each(drop);
            self.effects.send = sent;
        }
    }

    fn omits_heartbeat(&mut self, message: &PeerMessage) -> bool {
        let PeerMessage::Raft { group, message: Message::Heartbeat { quiesce: false, .. } } =
            message
        else {
            return false;
        };
        let region = RegionId::from(*group);
        let is_busy =
            self.commits_only_writes(region) && !self.requests.has_reads_up_to(region, u64::MAX);
        let Some(replica) = self.replicas.get_mut(region) else { return false };
        if is_busy
            && replica.timer.0 != self.now
            && let Some(view) = self.node.view(*group)
        {
            // A follower that holds a later entry has heard from its leader since that time.
            let (at, last) = std::mem::replace(&mut replica.timer, (self.now, view.last.index));
            if view.peers().all(|peer| peer.match_index > last) {
                replica.beat_at = replica.beat_at.max(at);
            }
        }
        let gap_ns = nanos(self.config.election_timeout) / 10 * BUSY_BEAT_TENTHS;
        if !is_busy || self.now.since(replica.beat_at) >= gap_ns {
            replica.beat_at = self.now;
        }
        replica.beat_at != self.now
    }

    /// Whether the region is busy with writes, and no election, split, merge or move is under way
    /// or has just ended: other stores should apply those promptly.
    fn commits_only_writes(&self, region: RegionId) -> bool {
        let interval_ns = nanos(self.config.heartbeat_interval);
        self.replicas.get(region).is_some_and(|replica| {
            self.now.since(replica.wrote_at) < BUSY_HEARTBEATS * interval_ns
                && self.now.since(replica.changed_at) >= interval_ns
                && self.now >= replica.followers_read_until
                && replica.applied.term == replica.term
                && replica.pending_admin.is_none()
                && replica.merge == MergeState::Idle
                && !self.upkeep.is_moving(region)
        })
    }

    /// Counts a malformed message. The log gets the first, and then ever fewer.
    pub(crate) fn refuse_message(&mut self, from: StoreId, why: &dyn std::fmt::Display) {
        self.stats.packets_refused += 1;
        if self.stats.packets_refused.is_power_of_two() {
            tracing::warn!(store = %from, %why, "refused a store's message");
        }
    }

    pub(super) fn link(&mut self, store: StoreId, event: LinkEvent) {
        // The last messages of a store that is gone must not count as signs of life.
        self.step_queued();
        let node = store.node();
        self.upkeep.congestion.forget(store);
        if event == LinkEvent::Up {
            self.down.remove(&store);
            self.known.insert(store);
        } else {
            self.down.insert(store);
            self.drop_transfers_with(store);
        }
        self.step(match event {
            LinkEvent::Up => NodeEvent::PeerUp { node },
            LinkEvent::Down => NodeEvent::PeerDown { node },
            LinkEvent::Gone => NodeEvent::PeerGone { node },
        });
    }

    /// Queues a message of the node. Proposals are never forwarded, so it has only these two kinds.
    pub(crate) fn post(&mut self, to: NodeId, message: PeerMessage) {
        let to = ReplicaId::from(to);
        if let PeerMessage::Raft { group, message } = message {
            if let Some(replica) = self.replicas.get(group.into()) {
                if matches!(message, Message::TimeoutNow { .. }) {
                    self.requests.successors.insert(replica.region(), to);
                } else if matches!(message, Message::RequestVote { pre_vote: true, .. })
                    && self.upkeep.commit_watch.has_resigned(replica.region())
                {
                    return;
                }
                let message =
                    message.map_entries(|all| all.into_iter().map(WireEntry::from).collect());
                let region = replica.region();
                let from = replica.id;
                self.outbox.push(to.store(), StoreMessage::Raft { region, from, to, message });
            }
        } else if message == PeerMessage::Alive {
            self.outbox.push(to.store(), StoreMessage::Alive);
        }
    }

    /// Returns the group of a message that is withheld from a full store. Fails if the message
    /// shows that this store has lost entries.
    pub(super) fn screen(
        &mut self,
        to: NodeId,
        message: &PeerMessage,
    ) -> Result<Option<GroupId>, StoreError> {
        let PeerMessage::Raft { group, message } = message else { return Ok(None) };
        let region = RegionId::from(*group);
        if let Message::AppendEntriesReply { outcome: AppendOutcome::Lost { .. }, .. } = message
            && !self.config.accepts_old_copy
            // Below this level, the next start could not tell that the files are old.
            && self.inbox.feature_level() >= RECOVERY_FEATURE_LEVEL
        {
            return Err(StoreError::OldCopy(region));
        }
        let is_append = matches!(message, Message::AppendEntries { .. });
        Ok((is_append && self.withholds(region, to.into())).then_some(*group))
    }

    /// Asks the members that this replica knows of whether it is still one of them.
    pub(crate) fn query_members(&mut self, region: RegionId) {
        let Some(replica) = self.replicas.get(region) else { return };
        let mut members = replica.descriptor.members.members();
        members.extend(
            self.node.view(region.group()).iter().flat_map(|view| view.membership.members()),
        );
        members.extend(replica.leader.map(ReplicaId::member));
        let stores = members.into_iter().map(|member| ReplicaId::from(member).store());
        for store in stores.filter(|store| *store != self.id) {
            self.outbox.push(store, StoreMessage::Query { region, replica: replica.id });
        }
    }

    /// Asks any one store the same. While this store was away, the region may have left all the
    /// members that this replica knows of, and only its later stores have the proof.
    pub(crate) fn query_any_store(&mut self, region: RegionId) {
        let choice = crc32c::crc32c(&self.now.0.wrapping_add(region.0).to_le_bytes()) as usize;
        let store = choice.checked_rem(self.known.len()).and_then(|nth| self.known.iter().nth(nth));
        if let Some((store, replica)) = store.zip(self.replicas.get(region))
            && !self.down.contains(store)
        {
            self.outbox.push(*store, StoreMessage::Query { region, replica: replica.id });
        }
    }

    fn dispatch(&mut self, from: StoreId, message: StoreMessage) -> Result<(), StoreError> {
        match message {
            StoreMessage::Alive => {
                self.step(NodeEvent::Peer { from: from.node(), message: PeerMessage::Alive });
            }
            StoreMessage::Raft { region, from: sender, to, message }
                if sender.store() == from && to.store() == self.id =>
            {
                let message = message.map_entries(|all| all.into_iter().map(Entry::from).collect());
                self.receive_raft(region, sender, to, message)?;
            }
            StoreMessage::Absent { region, replica } if replica.store() == from => {
                self.want_snapshot(region, replica);
            }
            StoreMessage::Query { region, replica } if replica.store() == from => {
                if !self.tell_if_removed(region, replica)? {
                    self.wake_for_lagging(region, replica)?;
                }
            }
            StoreMessage::Damaged { region, replica } if replica.store() == from => {
                self.note_damage_report(region, replica);
            }
            StoreMessage::LogFull { region, replica } if replica.store() == from => {
                self.note_full_log(region, replica);
            }
            StoreMessage::Probe { region, replica } if replica.store() == self.id => {
                self.tell_if_absent(from, region, replica)?;
            }
            StoreMessage::Raft { .. }
            | StoreMessage::Probe { .. }
            | StoreMessage::Absent { .. }
            | StoreMessage::Query { .. }
            | StoreMessage::LogFull { .. }
            | StoreMessage::Damaged { .. } => {
                self.refuse_message(from, &"it names a replica of another store");
            }
            StoreMessage::Removed { region, replica, is_merged } => {
                rare!(
                    "late removal names an earlier replica",
                    self.replicas.get(region).is_some_and(|own| own.id > replica)
                );
                if self.replicas.get(region).is_some_and(|own| own.id == replica) {
                    self.remove(
                        region,
                        if is_merged { Removal::Merged } else { Removal::Excluded },
                    )?;
                }
            }
            StoreMessage::MergeRequest { intent, is_aborted } => {
                self.serve_merge_request(from, &intent, is_aborted)?;
            }
            StoreMessage::SourceFrozen(attempt) => self.source_frozen(from, attempt),
            StoreMessage::SourceReleased(attempt) => self.source_released(attempt),
            StoreMessage::SnapshotOffer { transfer, offer } => {
                self.receive_offer(from, transfer, *offer)?;
            }
            StoreMessage::SnapshotChunk { transfer, number, chunk } => {
                self.receive_chunk(from, transfer, number, chunk);
            }
            StoreMessage::SnapshotReply { transfer, reply } => {
                self.receive_snapshot_reply(from, transfer, reply);
            }
            StoreMessage::Checksum { region, index, checksum } => {
                self.compare_checksum(from, region, index, checksum);
            }
            StoreMessage::PatchWanted(span) => self.serve_patch(from, &span),
            StoreMessage::Patch(patch) => self.receive_patch(from, &patch)?,
            StoreMessage::Pressure(pressure) => self.note_pressure(from, pressure),
            StoreMessage::Ping(number) => self.outbox.push(from, StoreMessage::Pong(number)),
            StoreMessage::Pong(number) => self.upkeep.congestion.note_pong(from, number),
            StoreMessage::Program(message) => self.events.push(StoreEvent::Message(from, message)),
        }
        Ok(())
    }

    fn receive_raft(
        &mut self,
        region: RegionId,
        from: ReplicaId,
        to: ReplicaId,
        message: Message<Vec<Entry>>,
    ) -> Result<(), StoreError> {
        if let Message::AppendEntries { entries, .. } = &message
            && self.sheds(region, entries)
        {
            return Ok(());
        }
        let is_dropped = self.drops_for_room(region, from, &message)
            || self.drops_for_congestion(region, from, &message);
        let is_vote = matches!(message, Message::RequestVote { .. });
        let is_acknowledgement = matches!(message, Message::AppendEntriesReply { .. });
        let own = self.replicas.get_mut(region).map(|replica| {
            if let (Health::Stalled, Message::AppendEntries { entries, .. }) =
                (replica.health, &message)
            {
                replica.unapplied_bytes +=
                    entries.iter().map(|it| u64::from(it.meta.bytes)).sum::<u64>();
            }
            (replica.id, replica.is_running())
        });
        let message = PeerMessage::Raft { group: region.group(), message };
        if ((is_vote || own.is_none()) && self.tell_if_removed(region, from)?) || is_dropped {
            return Ok(());
        }
        rare!("late Raft message names an earlier replica", own.is_some_and(|(id, _)| id > to));
        rare!("Raft message names a later replica", own.is_some_and(|(id, _)| id < to));
        match own {
            Some((id, true)) if id == to && is_acknowledgement => {
                self.queue_acknowledgement(
                    region,
                    NodeEvent::Peer { from: from.member(), message },
                );
            }
            Some((id, true)) if id == to => {
                let event = NodeEvent::Peer { from: from.member(), message };
                self.queue_step(event, CommitNotice::Sent);
            }
            Some((id, false)) if id == to => {
                self.wake(region, false)?;
                if self.replicas.get(region).is_some_and(super::RegionReplica::is_running) {
                    self.step(NodeEvent::Peer { from: from.member(), message });
                } else if is_vote {
                    self.lifecycle.keep_vote(from, to, message);
                }
            }
            // A store gets a second replica only after the removal of its first is committed.
            Some((id, _)) if id < to => self.remove(region, Removal::Excluded)?,
            Some(_) => {}
            None => {
                if self.tell_if_absent(from.store(), region, to)? && is_vote {
                    self.lifecycle.keep_vote(from, to, message);
                }
            }
        }
        Ok(())
    }

    /// Asks `other` for a snapshot if this store never had `replica`. Returns whether it has asked.
    fn tell_if_absent(
        &mut self,
        other: StoreId,
        region: RegionId,
        replica: ReplicaId,
    ) -> Result<bool, StoreError> {
        let is_absent = self.replicas.get(region).is_none()
            && !records::tombstone(&*self.engine.view, region)?
                .is_some_and(|it| it.covers(replica));
        if is_absent {
            self.outbox.push(other, StoreMessage::Absent { region, replica });
        }
        Ok(is_absent)
    }

    /// Probes the members that a hibernating leader has left behind. One that exists wakes the
    /// leader on its own, but a store that missed a split or a snapshot knows nothing of the
    /// region.
    pub(crate) fn probe_members(&mut self, region: RegionId) {
        let Some(view) = self.node.view(region.group()).filter(|view| view.is_quiet) else {
            return;
        };
        let behind = view.peers().filter(|peer| peer.match_index < view.last.index);
        for replica in behind.map(|peer| ReplicaId::from(peer.node)) {
            if !self.down.contains(&replica.store()) {
                self.outbox.push(replica.store(), StoreMessage::Probe { region, replica });
            }
        }
    }

    /// Wakes a hibernating leader for a member that lags. Such a member asks for votes, which wakes
    /// the group, but only the members that it knows of, and all of those may have moved. So its
    /// query stands for the pre-vote that it would have sent.
    fn wake_for_lagging(&mut self, region: RegionId, member: ReplicaId) -> Result<(), StoreError> {
        let Some(view) = self.node.view(region.group()).filter(|view| view.is_quiet) else {
            return Ok(());
        };
        // Only a leader has peers.
        if !view.peers().any(|it| it.node == member.member() && it.match_index < view.last.index) {
            return Ok(());
        }
        let own = ReplicaId::from(view.id);
        let last = EntryId::default();
        let vote = Message::RequestVote { term: view.term, pre_vote: true, last, transfer: false };
        self.receive_raft(region, member, own, vote)
    }

    /// Notifies another store's replica that it is removed, if this store has proof. Returns
    /// whether it has.
    fn tell_if_removed(
        &mut self,
        region: RegionId,
        replica: ReplicaId,
    ) -> Result<bool, StoreError> {
        let removal = match self.replicas.get(region) {
            Some(own) if own.removal == Some(Removal::Merged) => Some(Removal::Merged),
            Some(own) => own.descriptor.excludes(replica).then_some(Removal::Excluded),
            None => match records::tombstone(&*self.engine.view, region)? {
                Some(Tombstone::Merged) => Some(Removal::Merged),
                Some(Tombstone::Removed { last_known, .. }) => {
                    last_known.excludes(replica).then_some(Removal::Excluded)
                }
                None => None,
            },
        };
        if let Some(removal) = removal {
            let is_merged = removal == Removal::Merged;
            self.outbox.push(replica.store(), StoreMessage::Removed { region, replica, is_merged });
        }
        Ok(removal.is_some())
    }
}
