//! Gathers a round's messages into one packet for each store and lane.

use std::collections::BTreeMap;

use quorate_raft::Message;
use quorate_tikv_region::{RegionId, ReplicaId, StoreId, codec};

use super::{Packet, StoreMessage};
use crate::{
    PacketLane, StoreNetwork,
    api::{Inbox, Input},
};

/// A packet ends with the message that takes it over this size.
const PACKET_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    queues: BTreeMap<(StoreId, PacketLane), Vec<StoreMessage>>,
}

impl Outbox {
    pub(crate) fn push(&mut self, to: StoreId, message: StoreMessage) {
        self.queues.entry((to, message.lane())).or_default().push(message);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Sends everything; packets for this store go to its own inbox. Returns the replicas whose
    /// appends the network did not take.
    pub(crate) fn flush(
        &mut self,
        network: &dyn StoreNetwork,
        inbox: &Inbox,
    ) -> Vec<(RegionId, ReplicaId)> {
        let mut unsent = Vec::new();
        for ((to, lane), messages) in std::mem::take(&mut self.queues) {
            let mut rest = messages.as_slice();
            while !rest.is_empty() {
                let mut bytes = 0;
                let count = rest.iter().take_while(|message| {
                    let has_room = bytes < PACKET_BYTES;
                    bytes += if has_room { message.size_hint() } else { 0 };
                    has_room
                });
                let (part, later) = rest.split_at(count.count());
                rest = later;
                let packet = codec::encode_sized(&part, bytes);
                if to == inbox.store {
                    inbox.push(Input::Packet(to, Packet::decode(&packet)));
                } else if !network.send(to, lane, packet.into()) {
                    unsent.extend(part.iter().filter_map(receiver_of_append));
                }
            }
        }
        unsent
    }
}

fn receiver_of_append(message: &StoreMessage) -> Option<(RegionId, ReplicaId)> {
    let StoreMessage::Raft { region, to, message: Message::AppendEntries { .. }, .. } = message
    else {
        return None;
    };
    Some((*region, *to))
}
