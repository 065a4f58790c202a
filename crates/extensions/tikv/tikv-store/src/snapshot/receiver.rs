//! Receiving a snapshot's chunks into files that the engine does not know yet.

use quorate_engine::Table;
use quorate_lsm::{IngestFiles, IngestWriter};
use quorate_probe::rare;
use quorate_raft::Mono;
use quorate_tikv_region::{RegionDescriptor, StoreId};

use super::{install::Admission, reader::take_pair};
use crate::{
    JobKind, RegionStore, StoreError,
    coordinator::nanos,
    wire::{Chunk, SnapshotOffer, SnapshotReply, StoreMessage},
};

#[derive(Debug)]
pub(super) struct Incoming {
    offer: SnapshotOffer,
    /// `None` while a job writes a chunk.
    writer: Option<IngestWriter>,
    /// The number of the chunk that is expected.
    next: u64,
    /// The engine commit that installed it. The sender is answered once that is durable.
    installed_at: Option<u64>,
    pub(super) deadline: Mono,
    /// From when on the transfer is slow, unless the next chunk has come.
    slow_from: Mono,
}

/// The files after a chunk.
enum Written {
    Partly(Box<IngestWriter>),
    Wholly(IngestFiles),
}

impl RegionStore {
    pub(crate) fn receive_offer(
        &mut self,
        from: StoreId,
        transfer: u64,
        offer: SnapshotOffer,
    ) -> Result<(), StoreError> {
        if let Some(problem) = offer_problem(&offer, from, self.id) {
            self.refuse_message(from, &problem);
            return Ok(());
        }
        if let Some(known) = self.transfers.incoming.get(&(from, transfer)) {
            rare!("snapshot is offered twice");
            self.reply(from, transfer, SnapshotReply::Next(known.next));
            return Ok(());
        }
        let region = &offer.state.descriptor;
        // A sender has one transfer for a replica at a time, so it has given up an earlier one.
        self.transfers.incoming.retain(|(sender, number), earlier| {
            *sender != from || *number > transfer || earlier.offer.state.descriptor.id != region.id
        });
        let is_slow = |it: &Incoming| it.writer.is_some() && it.slow_from <= self.now;
        let rivals = self.transfers.incoming.iter();
        let rivals = rivals.filter(|((sender, _), other)| *sender == from || !is_slow(other));
        let is_reserved = rivals.clone().any(|(_, other)| {
            let other = &other.offer.state.descriptor;
            other.id == region.id || other.overlaps(region)
        });
        rare!("snapshot overlaps one in transfer", is_reserved);
        let has_room = !is_reserved && rivals.count() < self.config.transfers_max;
        let has_room = has_room && self.has_room_for_snapshot(region.id) && !self.engine.is_full();
        let reply = match self.admit_snapshot(&offer)? {
            Admission::Unneeded => SnapshotReply::Done,
            Admission::Replacing(_) if has_room => {
                let writer = Some(self.engine.lsm.ingest_writer());
                let deadline = self.now.after(nanos(self.config.transfer_timeout));
                let slow_from = self.now.after(nanos(self.config.election_timeout));
                self.transfers.incoming.insert(
                    (from, transfer),
                    Incoming { offer, writer, next: 1, installed_at: None, deadline, slow_from },
                );
                SnapshotReply::Next(1)
            }
            Admission::Replacing(_) | Admission::Later => SnapshotReply::Later,
        };
        self.reply(from, transfer, reply);
        Ok(())
    }

    pub(crate) fn receive_chunk(
        &mut self,
        from: StoreId,
        transfer: u64,
        number: u64,
        chunk: Chunk,
    ) {
        let known = self.transfers.incoming.get(&(from, transfer));
        if known.is_some_and(|it| !self.has_room_for_snapshot(it.offer.state.descriptor.id)) {
            self.transfers.incoming.remove(&(from, transfer));
        }
        let Some(incoming) = self.transfers.incoming.get_mut(&(from, transfer)) else {
            return self.reply(from, transfer, SnapshotReply::Later);
        };
        let next = incoming.next;
        if number != next {
            rare!("chunk arrives out of turn");
            return self.reply(from, transfer, SnapshotReply::Next(next));
        }
        let Some(writer) = incoming.writer.take() else { return };
        incoming.deadline = self.now.after(nanos(self.config.transfer_timeout));
        let region = incoming.offer.state.descriptor.clone();
        let tables = self.env.machine.tables(region.id);
        let write = move || write_chunk(writer, &region, tables, &chunk);
        self.spawn(JobKind::Snapshot, write, move |store, written| {
            store.chunk_written(from, transfer, number, written)
        });
    }

    fn chunk_written(
        &mut self,
        from: StoreId,
        transfer: u64,
        number: u64,
        written: Result<Written, String>,
    ) -> Result<(), StoreError> {
        // A repeated offer may have reopened the transfer while the job ran. The job's files hold
        // the chunks up to `number`, so they fit only a transfer that waits for that chunk.
        if self.transfers.incoming.get(&(from, transfer)).is_some_and(|it| it.next != number) {
            rare!("transfer is reopened during a chunk's job");
            return Ok(());
        }
        let Some(mut incoming) = self.transfers.incoming.remove(&(from, transfer)) else {
            return Ok(());
        };
        let reply = match written {
            Ok(Written::Partly(writer)) => {
                (incoming.writer, incoming.next) = (Some(*writer), incoming.next + 1);
                incoming.slow_from = self.now.after(nanos(self.config.election_timeout));
                let next = incoming.next;
                self.transfers.incoming.insert((from, transfer), incoming);
                SnapshotReply::Next(next)
            }
            Ok(Written::Wholly(files)) => {
                let reply = self.install(incoming.offer.clone(), files)?;
                let replica = self.replicas.get(incoming.offer.state.descriptor.id);
                incoming.installed_at = replica.map(|replica| replica.installed_at);
                if reply == SnapshotReply::Done && incoming.installed_at > Some(self.engine.durable)
                {
                    incoming.writer = None;
                    self.transfers.incoming.insert((from, transfer), incoming);
                    return Ok(());
                }
                reply
            }
            Err(why) => {
                self.refuse_message(from, &format!("a snapshot's chunk can't be stored: {why}"));
                SnapshotReply::Later
            }
        };
        self.reply(from, transfer, reply);
        Ok(())
    }

    /// Answers the senders of the snapshots that have become durable.
    pub(crate) fn confirm_installs(&mut self) {
        let is_durable =
            |it: &Incoming| it.installed_at.is_some_and(|at| at <= self.engine.durable);
        for ((to, transfer), _) in self.transfers.incoming.extract_if(.., |_, it| is_durable(it)) {
            let reply = SnapshotReply::Done;
            self.outbox.push(to, StoreMessage::SnapshotReply { transfer, reply });
        }
    }

    fn reply(&mut self, to: StoreId, transfer: u64, reply: SnapshotReply) {
        self.outbox.push(to, StoreMessage::SnapshotReply { transfer, reply });
    }
}

fn offer_problem(offer: &SnapshotOffer, from: StoreId, to: StoreId) -> Option<&'static str> {
    let region = &offer.state.descriptor;
    let applied = offer.applied;
    let rules = [
        (offer.from.store() == from && offer.to.store() == to, "it names other stores"),
        (region.members.contains(offer.to.member()), "the receiver is not a member"),
        (region.members.lease_ms == 0, "the region has a lease"),
        (region.replicas().count() <= 2 * quorate_raft::VOTERS_MAX, "there are too many replicas"),
        ((1..=quorate_raft::INDEX_MAX).contains(&applied.index.0), "its index is out of range"),
        ((1..=quorate_raft::TERM_MAX).contains(&applied.term.0), "its term is out of range"),
    ];
    region
        .problem()
        .or_else(|| rules.into_iter().find_map(|(holds, what)| (!holds).then_some(what)))
}

fn write_chunk(
    mut writer: IngestWriter,
    region: &RegionDescriptor,
    tables: &[Table],
    chunk: &Chunk,
) -> Result<Written, String> {
    let mut pairs = &*chunk.pairs;
    while !pairs.is_empty() {
        let table = tables.get(chunk.table).ok_or("it names a table that this version lacks")?;
        let (key, value) = take_pair(&mut pairs).ok_or("it is cut short")?;
        if region.has_range() && !region.contains(key) {
            return Err("it has a key outside the region".into());
        }
        writer.put(*table, key, value).map_err(|error| error.to_string())?;
    }
    if chunk.is_last {
        writer.finish().map(Written::Wholly).map_err(|error| error.to_string())
    } else {
        Ok(Written::Partly(Box::new(writer)))
    }
}
