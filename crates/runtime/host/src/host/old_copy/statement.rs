//! The messages in which members show their generations. `docs/formats/generations.md` has the
//! layouts.

use bytes::{Buf, BufMut, Bytes};
use quorate_node::{DirectoryId, PeerMessage};
use quorate_raft::NodeId;

use crate::datadir::Generation;

/// The first byte of the service request that carries a statement.
const KIND: u8 = 32;

/// What one member tells another that it has admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Statement {
    pub(super) wants_reply: bool,
    /// The last generation of each of the sender's starts; empty if it counts none.
    pub(super) starts: Vec<Generation>,
    /// The newest generation that the sender knows of the receiver.
    pub(super) known: Option<Generation>,
    /// The directories of the sender's initial members, as far as its log has committed them.
    pub(super) founders: Vec<(NodeId, DirectoryId)>,
}

impl Statement {
    pub(super) fn is_kind_of(body: &[u8]) -> bool {
        body.first() == Some(&KIND)
    }

    pub(super) fn encode(&self) -> PeerMessage {
        let mut body = vec![KIND, self.wants_reply.into()];
        Generation::encode_list(&self.starts, &mut body);
        Generation::encode_list(self.known.as_slice(), &mut body);
        for (member, directory) in &self.founders {
            body.put_u64_le(member.0);
            body.put_u64_le(directory.0);
        }
        PeerMessage::ServiceRequest { id: 0, body: body.into() }
    }

    pub(super) fn decode(body: &[u8]) -> Option<Self> {
        let ([KIND, flag @ (0 | 1)], mut rest) = body.split_first_chunk()? else { return None };
        let starts = Generation::decode_list(&mut rest)?;
        let known = Generation::decode_list(&mut rest)?.pop();
        let mut founders = Vec::new();
        while !rest.is_empty() {
            let member = NodeId(rest.try_get_u64_le().ok()?);
            founders.push((member, DirectoryId(rest.try_get_u64_le().ok()?)));
        }
        Some(Self { wants_reply: *flag == 1, starts, known, founders })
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
        body.into()
    }

    pub(super) fn decode(mut body: &[u8]) -> Option<Self> {
        let directory = DirectoryId(body.try_get_u64_le().ok()?);
        let known = Generation::decode(&mut body)?;
        body.is_empty().then_some(Self { directory, known })
    }
}
