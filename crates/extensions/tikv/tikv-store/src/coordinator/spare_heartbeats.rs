//! Confirming a read with no more followers than a quorum needs.
//!
//! A leader's core asks every voter whether it still leads. Only the heartbeats for the fastest are
//! sent; the others are held. If the read is still waiting a little later, they are sent too, and
//! for an election timeout nothing is held. To Raft this is a message that is late or lost.

use quorate_node::PeerMessage;
use quorate_raft::{Message, Mono, NodeId};
use quorate_tikv_region::RegionId;

use super::{RegionStore, nanos};

/// A heartbeat is held for one to two such fractions of the heartbeat interval.
const CHECKS_PER_HEARTBEAT: u64 = 10;

#[derive(Debug, Default)]
pub(super) struct SpareHeartbeats {
    /// The heartbeats held since the last check, and those held since the check before it.
    recent: Vec<Spare>,
    older: Vec<Spare>,
    /// It stays set while reads keep coming, so that a read does not move the store's alarm.
    pub(super) check_at: Option<Mono>,
    asks_all_until: Mono,
}

#[derive(Debug)]
struct Spare {
    region: RegionId,
    /// The newest batch of reads that it would confirm.
    batch: u64,
    to: NodeId,
    message: PeerMessage,
}

impl RegionStore {
    /// Holds the spare heartbeats among the messages from `first` on, which the node has made at
    /// the end of its round. It makes heartbeats there only for reads.
    pub(super) fn hold_spare_heartbeats(&mut self, first: usize) {
        if self.now < self.spares.asks_all_until {
            return;
        }
        let replicas = &self.replicas;
        let down = &self.down;
        let batch = self.requests.read_batch;
        let is_spare = |(_, message): &mut (NodeId, PeerMessage)| {
            let PeerMessage::Raft { group, message: Message::Heartbeat { turn, .. } } = message
            else {
                return false;
            };
            // The leader gives its followers their turns by their logs and response times.
            let replica = replicas.get((*group).into());
            replica
                .filter(|it| it.followers_read_until <= self.now)
                .map(|it| &it.descriptor)
                .is_some_and(|region| {
                    usize::from(*turn) >= region.members.voters.len() / 2
                        && region.members.voters_outgoing.is_empty()
                        && (down.is_empty()
                            || region.replicas().all(|it| !down.contains(&it.store())))
                })
        };
        let held = self.effects.send.extract_if(first.., is_spare).filter_map(|(to, message)| {
            Some(Spare { region: message.group()?.into(), batch, to, message })
        });
        self.spares.recent.extend(held);
        if self.spares.check_at.is_none() && !self.spares.recent.is_empty() {
            self.spares.check_at = Some(self.next_check());
        }
    }

    /// Sends the held heartbeats whose reads have waited too long.
    pub(super) fn release_spare_heartbeats(&mut self) {
        if self.spares.check_at.is_none_or(|at| self.now < at) {
            return;
        }
        let recent = std::mem::take(&mut self.spares.recent);
        self.spares.check_at = (!recent.is_empty()).then(|| self.next_check());
        for Spare { region, batch, to, message } in
            std::mem::replace(&mut self.spares.older, recent)
        {
            if self.requests.has_reads_up_to(region, batch) {
                self.spares.asks_all_until = self.now.after(nanos(self.config.election_timeout));
                self.post(to, message);
            }
        }
    }

    fn next_check(&self) -> Mono {
        self.now.after(nanos(self.config.heartbeat_interval).div_ceil(CHECKS_PER_HEARTBEAT))
    }
}
