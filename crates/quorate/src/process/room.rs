//! What a member does when its log runs out of room, or that of a peer.
//!
//! A full member refuses its own clients' commands, hands over what it leads, and drops the entries
//! that do not fit. It still votes and confirms reads. Members that are short of room tell their
//! peers, which refuse commands only if the voters with room are no majority.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::Ordering::{Relaxed, SeqCst},
    },
};

use bytes::Bytes;
use quorate_host::{Inspection, Waiter};
use quorate_node::{Envelope, PeerMessage};
use quorate_raft::{Membership, Message, Mono, NodeId};

use super::{Group, Process, reports::INTERVAL_NS, stall};
use crate::{
    COMMAND_BYTES_MAX, Error,
    codec::{Decoder, Encoder},
    command::Command,
    reserve::Priority,
};

/// The kind of the service request that tells a member's room. Earlier releases ignore it.
pub(super) const KIND: u8 = 96;
/// A log with this much room takes any command, so its member tells nothing.
const AMPLE_BYTES: u64 = 4 * COMMAND_BYTES_MAX as u64;
/// The shortest time between two messages about the room, and between two hand-overs.
const GAP_NS: u64 = 100_000_000;

/// A member's room for commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Room {
    bytes: u64,
    /// It has less than a segment left, or has just refused an entry. It is not to lead.
    is_full: bool,
}

impl Room {
    const AMPLE: Self = Self { bytes: u64::MAX, is_full: false };
}

/// What the tick knows of the members' room.
#[derive(Debug, Default)]
pub(super) struct Rooms {
    /// What this member has last told its peers, and when.
    told: Option<(Room, Mono)>,
    /// The same of the peers that are short of room.
    peers: BTreeMap<NodeId, (Room, Mono)>,
    /// When a command last had no room here.
    refused_at: Option<Mono>,
    /// When a leader's entries last had no room here. No later command can commit through this
    /// member, however small it is.
    dropped_at: Option<Mono>,
    handed_over_at: Mono,
}

/// The voters of the newest membership in a replica's log, which count before it is committed. They
/// are known only while a member is short of room.
#[derive(Debug, Default)]
pub(super) struct NewestVoters {
    voters: BTreeSet<NodeId>,
    is_asking: bool,
}

/// The room that a majority of the voters has. `None` stands for a voter that is down. Without a
/// running majority, the room is not what commands lack.
fn room_of_majority(voters: &[Option<u64>]) -> u64 {
    let mut running: Vec<_> = voters.iter().flatten().copied().collect();
    running.sort_unstable_by(|one, other| other.cmp(one));
    running.get(voters.len() / 2).copied().unwrap_or(u64::MAX)
}

fn is_programs(proposal: &[u8]) -> bool {
    let command = Envelope::open(proposal).ok().and_then(|it| Command::decode(it.command));
    command.is_none_or(|it| matches!(it, Command::Plain(_) | Command::Once(..)))
}

impl Process {
    /// Refuses a program's command of `bytes` if this member's log has no room for it, or those of
    /// a majority.
    pub(crate) fn admit_command(&self, group: &Group, bytes: usize) -> Result<(), Error> {
        let bytes = bytes as u64;
        if group.reserve.cost(bytes) <= group.majority_room.load(Relaxed) {
            if group.admits(bytes, Priority::Command) {
                return Ok(());
            }
            self.rooms.lock().refused_at = Some(self.host.clock.now());
        }
        self.counters.failed_proposals.fetch_add(1, Relaxed);
        Err(Error::DiskFull)
    }

    /// Whether the log has room for the entries of a peer's message. The peer repeats one that is
    /// dropped.
    pub(super) fn has_room_for(&self, message: &PeerMessage) -> bool {
        let reserve = &self.first.reserve;
        if reserve.is_ample() {
            return true;
        }
        if let PeerMessage::Raft { message: Message::AppendEntries { entries, .. }, .. } = message {
            let bytes = entries.iter().map(|it| it.payload.len() as u64).sum();
            if !entries.is_empty() && !reserve.admit(bytes, Priority::Upkeep) {
                self.rooms.lock().dropped_at = Some(self.host.clock.now());
                return false;
            }
        } else if let PeerMessage::Forward { proposals, .. } = message {
            let bytes = proposals.iter().map(|it| it.len() as u64).sum();
            let has_command = proposals.iter().any(|it| is_programs(it));
            let priority = if has_command { Priority::Command } else { Priority::Upkeep };
            if !proposals.is_empty() && !reserve.admit(bytes, priority) {
                self.rooms.lock().refused_at = Some(self.host.clock.now());
                return false;
            }
        }
        true
    }

    /// Whether `node` has said of late that it is too full to lead.
    pub(super) fn is_full(&self, node: NodeId) -> bool {
        let rooms = self.rooms.lock();
        let own = rooms.told.as_ref().filter(|_| node == self.host.identity.me);
        own.or_else(|| rooms.peers.get(&node)).is_some_and(|(room, _)| room.is_full)
    }

    /// Whether a majority of these `voters` of `group` runs and has room. `None` if none runs.
    pub(super) fn has_room_with(&self, group: &Group, voters: &BTreeSet<NodeId>) -> Option<bool> {
        let room_of = |voter: &NodeId| {
            let node = self.node_with(group, *voter);
            let is_running = node == self.host.identity.me || !self.is_silent(node);
            is_running.then(|| u64::from(!self.is_full(node)))
        };
        let room = room_of_majority(&voters.iter().map(room_of).collect::<Vec<_>>());
        (room != u64::MAX).then_some(room > 0)
    }

    /// Refuses to take the vote of `node` if a group here would then depend on a full member.
    pub(crate) fn check_room_without(&self, node: NodeId) -> Result<(), Error> {
        let would_stop = |group: &Arc<Group>| {
            let mut voters = group.replica.members().voters;
            self.has_room_with(group, &voters) == Some(true)
                && voters.remove(&self.replica_on(group, node))
                && self.has_room_with(group, &voters) == Some(false)
        };
        if self.groups().iter().any(would_stop) { Err(Error::DiskFull) } else { Ok(()) }
    }

    pub(super) fn take_room(&self, sender: NodeId, body: &[u8]) {
        let room = Decoder::whole(body, |from| {
            from.u8()?;
            Some(Room { bytes: from.u64()?, is_full: from.flag()? })
        });
        let peers = &mut self.rooms.lock().peers;
        peers.remove(&sender);
        let now = self.host.clock.now();
        peers.extend(room.filter(|it| *it != Room::AMPLE).map(|it| (sender, (it, now))));
    }

    /// One tick's work on the room.
    pub(super) fn tend_room(&self, groups: &[Arc<Group>]) {
        let reserve = &self.first.reserve;
        reserve.tick();
        let now = self.host.clock.now();
        let own = self.tell_room(now);
        let mut rooms = self.rooms.lock();
        rooms.peers.retain(|_, (_, at)| now.since(*at) < 3 * INTERVAL_NS);
        let mut short: BTreeMap<_, _> =
            rooms.peers.iter().map(|(node, (room, _))| (*node, room.bytes)).collect();
        let hands_over = own.is_full && now.since(rooms.handed_over_at) >= GAP_NS;
        if hands_over {
            rooms.handed_over_at = now;
        }
        drop(rooms);
        let me = self.host.identity.me;
        short.extend((own != Room::AMPLE).then_some((me, own.bytes)));
        let room_of = |node: NodeId| {
            let is_running = || node == me || !self.is_silent(node);
            short.get(&node).copied().or_else(|| is_running().then_some(u64::MAX))
        };
        let free_bytes = reserve.free_bytes().unwrap_or(0);
        for group in groups {
            group.retry_snapshot(free_bytes.saturating_sub(reserve.segment_bytes));
            if short.is_empty() {
                group.majority_room.store(u64::MAX, Relaxed);
                group.newest_voters.lock().voters.clear();
                continue;
            }
            let rooms_of = |voters: &BTreeSet<NodeId>| -> Vec<_> {
                voters.iter().map(|it| room_of(self.node_with(group, *it))).collect()
            };
            // The outgoing half of a change that is not committed is the committed voters.
            let Membership { voters, voters_outgoing, .. } = group.replica.members();
            let rooms = rooms_of(&voters);
            let others = [group.newest_voters(), voters_outgoing];
            let others = others.iter().map(|it| room_of_majority(&rooms_of(it)));
            group.majority_room.store(others.fold(room_of_majority(&rooms), u64::min), Relaxed);
            if hands_over && group.replica.status.leads().is_some() {
                // A successor has far more room, so two full members do not take turns.
                let is_better = |(_, room): &(_, Option<u64>)| room.unwrap_or(0) / 2 > own.bytes;
                let better = voters.into_iter().zip(rooms).filter(is_better).map(|(it, _)| it);
                let better: Vec<_> = better.collect();
                if !better.is_empty() {
                    stall::hand_over(group, "the disk is full", move |it| better.contains(&it));
                }
            }
        }
    }

    /// Tells the peers of this member's room while that is short, and once afterwards.
    fn tell_room(&self, now: Mono) -> Room {
        let reserve = &self.first.reserve;
        let mut rooms = self.rooms.lock();
        let is_recent = |at: Option<Mono>| at.is_some_and(|at| now.since(at) < INTERVAL_NS);
        let bytes = if is_recent(rooms.dropped_at) { 0 } else { reserve.room(Priority::Command) };
        let is_full = bytes < reserve.segment_bytes || is_recent(rooms.refused_at);
        let own =
            if bytes < AMPLE_BYTES || is_full { Room { bytes, is_full } } else { Room::AMPLE };
        let (told, at) = rooms.told.unwrap_or((Room::AMPLE, Mono(0)));
        let gap_ns = if own == told { INTERVAL_NS / 2 } else { GAP_NS };
        if (own, told) == (Room::AMPLE, Room::AMPLE) || now.since(at) < gap_ns {
            return own;
        }
        rooms.told = Some((own, now));
        drop(rooms);
        if is_full && !told.is_full {
            tracing::error!(bytes, "the log is running out of room: free space on its disk");
        }
        let body = Bytes::from(Encoder::collect(|to| to.u8(KIND).u64(own.bytes).flag(own.is_full)));
        for (peer, _) in self.host.admitted_peers() {
            self.host.send(peer, PeerMessage::ServiceRequest { id: 0, body: body.clone() });
        }
        own
    }
}

impl Group {
    /// The newest voters as of an earlier call. It has the Raft loop bring them up to date.
    fn newest_voters(self: &Arc<Self>) -> BTreeSet<NodeId> {
        let mut newest = self.newest_voters.lock();
        let voters = newest.voters.clone();
        let was_asking = std::mem::replace(&mut newest.is_asking, true);
        drop(newest);
        if !was_asking {
            let this = Arc::clone(self);
            let inspected = move |seen: Result<Inspection, _>| {
                let voters = seen.into_iter().flat_map(|it| it.voters).collect();
                *this.newest_voters.lock() = NewestVoters { voters, is_asking: false };
            };
            self.replica.inspect(Waiter::Call(Box::new(inspected)));
        }
        voters
    }

    /// Whether the log has room for a proposal. A follower counts it when its leader sends it back.
    pub(super) fn admits(&self, bytes: u64, priority: Priority) -> bool {
        if self.reserve.is_ample() || self.replica.status.leads().is_none() {
            return self.reserve.has_room(bytes, priority);
        }
        self.reserve.admit(bytes, priority)
    }

    /// Repeats a snapshot that had no room, if that left less than `free_bytes`.
    pub(crate) fn retry_snapshot(&self, free_bytes: u64) {
        if let Some(index) = self.failed_snapshots.retry_with(free_bytes) {
            self.snapshot_wanted.fetch_max(index, SeqCst);
            self.consider_checkpoint();
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use quorate_raft::{GroupId, Term};

    use super::*;
    use crate::test_cluster::TestCluster;

    #[test]
    fn full_leader_takes_only_the_librarys_own_forwarded_entries() {
        let mut cluster = TestCluster::new(1);
        cluster.leave(1, Some(100_000));
        let member = cluster.member(1);
        let process = member.process();
        let takes = |command: &[u8]| {
            let mut proposal = BytesMut::new();
            Envelope::begin(NodeId(2), 0, &mut proposal);
            proposal.extend_from_slice(command);
            process.has_room_for(&PeerMessage::Forward {
                group: GroupId(0),
                term: Term(1),
                incarnation: 0,
                number: 0,
                proposals: vec![proposal.freeze()],
            })
        };
        assert!(takes(b"command") && !(0..1_000).all(|_| takes(b"command")));
        assert!(takes(&Command::Tick.encode()) && !takes(b"command"));
    }

    #[test]
    fn majority_has_the_room_of_its_fullest_voter() {
        assert_eq!(room_of_majority(&[Some(1)]), 1);
        assert_eq!(room_of_majority(&[Some(1), Some(9)]), 1);
        assert_eq!(room_of_majority(&[Some(1), Some(9), Some(5)]), 5);
        assert_eq!(room_of_majority(&[Some(1), None, Some(5)]), 1);
        assert_eq!(room_of_majority(&[Some(1), None, None]), u64::MAX);
    }
}
