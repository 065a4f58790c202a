//! The messages in which members show their generations. `docs/formats/generations.md` has the
//! layouts.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use quorate_node::{DirectoryId, PeerMessage};
use quorate_raft::{NodeId, Term};

use super::logs::{self, Logs};
use crate::datadir::Generation;

/// The first byte of the service request that carries a statement.
const KIND: u8 = 32;
/// The bits of the second byte.
const WANTS_REPLY: u8 = 1;
const HAS_MACS: u8 = 2;

/// What one member tells another that it has admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Statement {
    pub(super) wants_reply: bool,
    /// The last generation of each of the sender's starts; empty if it counts none. Only the
    /// newest can have a MAC.
    pub(super) starts: Vec<Generation>,
    /// The same of the receiver, as the sender knows them.
    pub(super) known: Vec<Generation>,
    /// The directories of the sender's initial members, as far as its log records them.
    pub(super) founders: Vec<(NodeId, DirectoryId)>,
    /// `None` from a release that knows none.
    pub(super) standing: Option<Standing>,
}

/// The part of a statement that shows which process has sent it, and how that stands in a dispute.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Standing {
    /// The number that the sender's process has drawn.
    pub(super) run: u64,
    /// The receiver's number, which only a process that gets the member's messages can know.
    pub(super) heard: u64,
    pub(super) wants_logs: bool,
    pub(super) stance: Stance,
    /// The term in which the sender follows a leader, and the number of that leader's process.
    pub(super) lead: Option<(Term, u64)>,
    /// The starts of the other members, as the sender knows them.
    pub(super) others: BTreeMap<NodeId, Vec<Generation>>,
    pub(super) logs: Option<Logs>,
}

/// Where a member stands in a dispute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Stance {
    /// It is an old copy, and has no vote of its own.
    pub(super) is_old: bool,
    /// It is one with entries of another history, so it never returns.
    pub(super) is_outvoted: bool,
    /// It knows that two histories have entries of their own.
    pub(super) has_parted: bool,
}

impl Standing {
    /// Each number follows the id 0, which release 0.6.0 skips as that of no initial member. It
    /// asks for no logs.
    fn encode(&self, to: &mut Vec<u8>) {
        let Stance { is_old, is_outvoted, has_parted } = self.stance;
        let flags = [self.wants_logs, is_old, is_outvoted, has_parted, self.logs.is_some()];
        let flags = flags.iter().rfold(0, |all, flag| all << 1 | u64::from(*flag));
        let (term, leader) = self.lead.unwrap_or_default();
        let mut bytes =
            [flags, self.run, self.heard, term.0, leader].map(u64::to_le_bytes).concat();
        for (member, starts) in &self.others {
            bytes.put_u64_le(member.0);
            Generation::encode_list(starts, &mut bytes);
        }
        let (numbers, _) = bytes.as_chunks::<8>();
        for number in [&(numbers.len() as u64).to_le_bytes()].into_iter().chain(numbers) {
            to.put_u64_le(0);
            to.put_slice(number);
        }
        if let Some(logs) = &self.logs {
            logs::encode(logs, to);
        }
    }

    fn decode(mut from: &[u8]) -> Option<Self> {
        let mut padded = || from.try_get_u64_le().and_then(|_| from.try_get_u64_le()).ok();
        let numbers: Vec<_> = (0..padded()?).map(|_| padded()).collect::<Option<_>>()?;
        let (&[flags, run, heard, term, leader], lists) = numbers.split_first_chunk()?;
        let lists: Vec<_> = lists.iter().flat_map(|it| it.to_le_bytes()).collect();
        let lists = &mut lists.as_slice();
        let mut others = BTreeMap::new();
        while let Ok(member) = lists.try_get_u64_le() {
            others.insert(NodeId(member), Generation::decode_list(lists)?);
        }
        let [wants_logs, is_old, is_outvoted, has_parted, has_logs] =
            std::array::from_fn(|bit| flags >> bit & 1 == 1);
        Some(Self {
            run,
            heard,
            wants_logs,
            stance: Stance { is_old, is_outvoted, has_parted },
            lead: (leader != 0).then_some((Term(term), leader)),
            others,
            logs: if has_logs { Some(logs::decode(from)?) } else { None },
        })
    }
}

impl Statement {
    pub(super) fn asking_for_logs(mut self) -> Self {
        self.standing.get_or_insert_default().wants_logs = true;
        self
    }

    pub(crate) fn with_logs(mut self, logs: Logs) -> Self {
        self.standing.get_or_insert_default().logs = Some(logs);
        self
    }

    pub(super) fn is_kind_of(body: &[u8]) -> bool {
        body.first() == Some(&KIND)
    }

    pub(crate) fn encode(&self) -> PeerMessage {
        let macs = [&self.starts, &self.known].map(|all| all.last().map_or(0, |it| it.mac));
        let has_macs = macs != [0, 0];
        let flags = u8::from(self.wants_reply) | if has_macs { HAS_MACS } else { 0 };
        let mut body = vec![KIND, flags];
        Generation::encode_list(&self.starts, &mut body);
        Generation::encode_list(&self.known, &mut body);
        if has_macs {
            for mac in macs {
                body.put_u64_le(mac);
            }
        }
        for (member, directory) in &self.founders {
            body.put_u64_le(member.0);
            body.put_u64_le(directory.0);
        }
        if let Some(standing) = &self.standing {
            standing.encode(&mut body);
        }
        PeerMessage::ServiceRequest { id: 0, body: body.into() }
    }

    pub(super) fn decode(body: &[u8]) -> Option<Self> {
        let ([KIND, flags @ 0..=3], mut rest) = body.split_first_chunk()? else { return None };
        let mut starts = Generation::decode_list(&mut rest)?;
        let mut known = Generation::decode_list(&mut rest)?;
        if *flags & HAS_MACS != 0 {
            for generation in [starts.last_mut(), known.last_mut()] {
                let mac = rest.try_get_u64_le().ok()?;
                if let Some(generation) = generation {
                    generation.mac = mac;
                }
            }
        }
        let mut founders = Vec::new();
        while !rest.is_empty() && !rest.starts_with(&[0; 8]) {
            let member = NodeId(rest.try_get_u64_le().ok()?);
            founders.push((member, DirectoryId(rest.try_get_u64_le().ok()?)));
        }
        let standing = if rest.is_empty() { None } else { Some(Standing::decode(rest)?) };
        Some(Self { wants_reply: *flags & WANTS_REPLY != 0, starts, known, founders, standing })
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
