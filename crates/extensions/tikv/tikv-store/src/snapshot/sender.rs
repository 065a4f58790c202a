//! Sending snapshots, a bounded number at a time.
//!
//! A leader sends one to a replica that is absent or behind its log. A replica without a leader
//! sends one to an absent voter too: a store that missed a split could otherwise never vote.

use std::{sync::Arc, time::Duration};

use quorate_node::NodeEvent;
use quorate_probe::rare;
use quorate_raft::{Mono, SnapshotMeta};
use quorate_tikv_region::{RegionId, ReplicaId, StoreId};

use super::RangeReader;
use crate::{
    JobKind, RegionStore, StoreNetwork,
    coordinator::{Health, nanos},
    disk::ranges_of,
    wire::{Chunk, SnapshotOffer, SnapshotReply, StoreMessage},
};

#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) region: RegionId,
    pub(super) to: ReplicaId,
    snapshot: SnapshotMeta,
    /// `None` while a job reads the next chunk.
    reader: Option<RangeReader>,
    /// The last chunk that was sent, or the offer as number 0.
    sent: (u64, StoreMessage),
    resend_at: Mono,
    deadline: Mono,
    /// From when on the transfer is slow, unless the receiver has answered.
    slow_from: Mono,
    /// When the last chunk left, and when it was last seen on the link; `None` once it has arrived.
    transit: Option<(Mono, Mono)>,
}

impl Outgoing {
    fn is_slow(&self, now: Mono) -> bool {
        self.reader.is_some() && self.slow_from <= now
    }

    /// Stops the timers while the last chunk is on the link, or a chunk could be too large for a
    /// thin one.
    fn wait_for_link(&mut self, network: &dyn StoreNetwork, now: Mono) {
        let Some((sent_at, seen_at)) = self.transit.take() else { return };
        if network.is_in_transit(self.to.store(), Duration::from_nanos(now.since(sent_at))) {
            self.transit = Some((sent_at, now));
            self.resend_at = self.resend_at.after(now.since(seen_at));
            self.deadline = self.deadline.after(now.since(seen_at));
        }
    }
}

impl RegionStore {
    /// Queues a snapshot for another replica. It is tried until it is taken or no longer needed.
    pub(crate) fn want_snapshot(&mut self, region: RegionId, to: ReplicaId) {
        if !self.transfers.wanted.contains_key(&(region, to)) && self.should_send(region, to) {
            self.transfers.plan((region, to), Some(self.now));
        }
    }

    fn should_send(&self, region: RegionId, to: ReplicaId) -> bool {
        let Some(replica) = self.replicas.get(region) else { return false };
        let is_member = self
            .node
            .view(region.group())
            .is_some_and(|view| view.membership.contains(to.member()));
        let is_responsible = replica.leads() || replica.leader.is_none();
        is_member && is_responsible && replica.removal.is_none() && to.store() != self.id
    }

    pub(super) fn tick_senders(&mut self) {
        let now = self.now;
        let resend_at = now.after(nanos(self.config.election_timeout));
        self.transfers.outgoing.retain(|_, transfer| {
            transfer.wait_for_link(&*self.env.network, now);
            transfer.deadline > now
        });
        for transfer in self.transfers.outgoing.values_mut() {
            if transfer.reader.is_some() && transfer.resend_at <= now {
                transfer.resend_at = resend_at;
                // An offer takes the urgent lane.
                transfer.transit = (transfer.sent.0 > 0).then_some((now, now));
                self.outbox.push(transfer.to.store(), transfer.sent.1.clone());
            }
        }
        self.begin_transfers();
    }

    /// Whether a transfer may begin to `store`, or to a store that has none yet.
    fn has_slot_for(&self, store: Option<StoreId>) -> bool {
        let counts = |it: &&Outgoing| Some(it.to.store()) == store || !it.is_slow(self.now);
        self.transfers.outgoing.values().filter(counts).count() < self.config.transfers_max
    }

    /// Begins the transfers that have waited longest, as far as there is room.
    fn begin_transfers(&mut self) {
        while self.has_slot_for(None) {
            let is_running = |(region, to): (RegionId, ReplicaId)| {
                self.transfers.outgoing.values().any(|it| (it.region, it.to) == (region, to))
            };
            let mut due = self.transfers.queue.iter().take_while(|(at, _)| *at <= self.now);
            let next =
                due.find(|(_, key)| self.has_slot_for(Some(key.1.store())) && !is_running(*key));
            let Some(&(_, (region, to))) = next else { return };
            let is_left_behind = self.leaves_behind(region, to.store());
            if !self.should_send(region, to)
                || self.down.contains(&to.store())
                || (is_left_behind && !self.takes_offer_turn(region))
            {
                // The leader finds out again when the store is back, or has room.
                self.end_transfer(region, to, None);
                continue;
            }
            let retry_at = self.now.after(nanos(self.config.heartbeat_interval));
            self.transfers.plan((region, to), Some(retry_at));
            self.offer(region, to);
        }
    }

    fn offer(&mut self, region: RegionId, to: ReplicaId) {
        // The receiver's replica must exist by a committed entry that the snapshot includes.
        let Some(replica) = self.replicas.get(region).filter(|replica| {
            replica.descriptor.members.contains(to.member()) && replica.health == Health::Sound
        }) else {
            return;
        };
        let offer = Box::new(SnapshotOffer {
            from: replica.id,
            to,
            term: replica.leads().then_some(replica.term),
            state: replica.state(),
            applied: replica.applied,
        });
        let ranges = ranges_of(&*self.env.machine, &replica.descriptor);
        let reader =
            RangeReader::new(Arc::clone(&self.engine.view), ranges, self.config.chunk_bytes);
        let transfer = self.inbox.next_sequence();
        let message = StoreMessage::SnapshotOffer { transfer, offer };
        self.outbox.push(to.store(), message.clone());
        let outgoing = Outgoing {
            region,
            to,
            snapshot: replica.snapshot_meta(),
            reader: Some(reader),
            sent: (0, message),
            resend_at: self.now.after(nanos(self.config.election_timeout)),
            // An offer needs no disk: a store that does not answer it must not hold a slot for
            // long.
            deadline: self.now.after(2 * nanos(self.config.election_timeout)),
            slow_from: self.now.after(nanos(self.config.election_timeout)),
            transit: None,
        };
        self.transfers.outgoing.insert(transfer, outgoing);
    }

    pub(crate) fn receive_snapshot_reply(
        &mut self,
        from: StoreId,
        transfer: u64,
        reply: SnapshotReply,
    ) {
        let outgoing = self.transfers.outgoing.get_mut(&transfer);
        let Some(outgoing) = outgoing.filter(|outgoing| outgoing.to.store() == from) else {
            return;
        };
        let region = outgoing.region;
        let to = outgoing.to;
        if let SnapshotReply::Next(number) = reply {
            if let Some(mut reader) = outgoing.reader.take_if(|_| number == outgoing.sent.0 + 1) {
                outgoing.deadline = self.now.after(nanos(self.config.transfer_timeout));
                let read = move || reader.next_chunk().map(|chunk| (reader, chunk));
                self.spawn(JobKind::Snapshot, read, move |store, read| {
                    match read {
                        Ok((reader, chunk)) => store.send_chunk(transfer, number, reader, chunk),
                        Err(error) => {
                            rare!("snapshot's sender cannot read a chunk");
                            store.transfers.outgoing.remove(&transfer);
                            Self::note_read_error(region, error)?;
                        }
                    }
                    Ok(())
                });
            }
            return;
        }
        let snapshot = self.transfers.outgoing.remove(&transfer).map(|outgoing| outgoing.snapshot);
        if reply == SnapshotReply::Done {
            self.stats.snapshots_sent += 1;
            self.note_fresh_copy(region);
            self.end_transfer(region, to, snapshot);
            self.begin_transfers();
        }
    }

    fn send_chunk(&mut self, transfer: u64, number: u64, reader: RangeReader, chunk: Chunk) {
        let delay = self.chunk_delay(chunk.pairs.len());
        let Some(outgoing) = self.transfers.outgoing.get_mut(&transfer) else { return };
        let message = StoreMessage::SnapshotChunk { transfer, number, chunk };
        if delay.is_none() {
            self.outbox.push(outgoing.to.store(), message.clone());
        }
        (outgoing.reader, outgoing.sent) = (Some(reader), (number, message));
        outgoing.transit = delay.is_none().then_some((self.now, self.now));
        let timeout_ns = nanos(self.config.election_timeout);
        outgoing.resend_at = delay.unwrap_or(self.now.after(timeout_ns));
        outgoing.slow_from = delay.unwrap_or(self.now).after(timeout_ns);
    }

    /// Stops trying. The core, if it waits for this snapshot, probes the replica again.
    fn end_transfer(&mut self, region: RegionId, to: ReplicaId, snapshot: Option<SnapshotMeta>) {
        self.transfers.plan((region, to), None);
        self.step(NodeEvent::SnapshotSent { group: region.group(), to: to.member(), snapshot });
    }
}
