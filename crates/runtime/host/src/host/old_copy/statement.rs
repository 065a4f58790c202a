//! The messages in which members show their generations. `docs/formats/generations.md` has the
//! layouts.

use bytes::{Buf, BufMut, Bytes};
use quorate_node::{DirectoryId, PeerMessage};
use quorate_raft::NodeId;

use crate::datadir::Generation;

/// The first byte of the service request that carries a statement.
const KIND: u8 = 32;
/// The bits of the second byte.
const WANTS_REPLY: u8 = 1;
const HAS_MACS: u8 = 2;

/// What one member tells another that it has admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Statement {
    pub(super) wants_reply: bool,
    /// The last generation of each of the sender's starts; empty if it counts none. Only the
    /// newest can have a MAC.
    pub(super) starts: Vec<Generation>,
    /// The newest generation that the sender knows of the receiver.
    pub(super) known: Option<Generation>,
    /// The directories of the sender's initial members, as far as its log records them.
    pub(super) founders: Vec<(NodeId, DirectoryId)>,
}

impl Statement {
    pub(super) fn is_kind_of(body: &[u8]) -> bool {
        body.first() == Some(&KIND)
    }

    pub(super) fn encode(&self) -> PeerMessage {
        let macs = [self.starts.last().copied(), self.known].map(|it| it.unwrap_or_default().mac);
        let has_macs = macs != [0, 0];
        let flags = u8::from(self.wants_reply) | if has_macs { HAS_MACS } else { 0 };
        let mut body = vec![KIND, flags];
        Generation::encode_list(&self.starts, &mut body);
        Generation::encode_list(self.known.as_slice(), &mut body);
        if has_macs {
            for mac in macs {
                body.put_u64_le(mac);
            }
        }
        for (member, directory) in &self.founders {
            body.put_u64_le(member.0);
            body.put_u64_le(directory.0);
        }
        PeerMessage::ServiceRequest { id: 0, body: body.into() }
    }

    pub(super) fn decode(body: &[u8]) -> Option<Self> {
        let ([KIND, flags @ 0..=3], mut rest) = body.split_first_chunk()? else { return None };
        let mut starts = Generation::decode_list(&mut rest)?;
        let mut known = Generation::decode_list(&mut rest)?.pop();
        if *flags & HAS_MACS != 0 {
            for generation in [starts.last_mut(), known.as_mut()] {
                let mac = rest.try_get_u64_le().ok()?;
                if let Some(generation) = generation {
                    generation.mac = mac;
                }
            }
        }
        let mut founders = Vec::new();
        while !rest.is_empty() {
            let member = NodeId(rest.try_get_u64_le().ok()?);
            founders.push((member, DirectoryId(rest.try_get_u64_le().ok()?)));
        }
        Some(Self { wants_reply: *flags & WANTS_REPLY != 0, starts, known, founders })
    }
}

/// What a caller tells a member that has refused it as unknown. Only members learn a directory's
/// id, so the id shows that the caller has met that member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Evidence {
    pub(super) directory: DirectoryId,
    pub(super) known: Generation,
}

impl Evidence {
    pub(super) fn encode(self) -> Bytes {
        let mut body = Vec::new();
        body.put_u64_le(self.directory.0);
        self.known.encode(&mut body);
        if self.known.mac != 0 {
            body.put_u64_le(self.known.mac);
        }
        body.into()
    }

    pub(super) fn decode(mut body: &[u8]) -> Option<Self> {
        let directory = DirectoryId(body.try_get_u64_le().ok()?);
        let mut known = Generation::decode(&mut body)?;
        if !body.is_empty() {
            known.mac = body.try_get_u64_le().ok()?;
        }
        body.is_empty().then_some(Self { directory, known })
    }
}
