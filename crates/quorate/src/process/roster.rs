//! The list of members that a process without a usable directory asks for, and a damaged member's
//! request to be replaced.

use std::{collections::BTreeSet, hash::Hasher};

use quorate_host::{Identity, MemberConfig};
use quorate_net::Damaged;
use quorate_node::{DirectoryId, Scope};
use quorate_raft::NodeId;
use siphasher::sip::SipHasher13;

use super::Process;
use crate::{
    codec::{Decoder, Encoder},
    command::Command,
    replicated::{Change, Record, later_node},
};

/// Distinguishes a roster from a server's, and from a later format.
const MAGIC: &[u8] = b"quorate-roster 1";

/// One member's view of its cluster.
#[derive(Clone, Debug)]
pub(crate) struct Roster {
    pub(crate) cluster_id: u64,
    pub(crate) name_hash: u64,
    pub(crate) applied: u64,
    pub(crate) known: Vec<Record>,
    voters: BTreeSet<NodeId>,
    /// The nodes whose directory ids it has seen, and a [`fingerprint`] of each such directory.
    /// Also the [marks](Process::teller_marks) of the process that tells it.
    pub(crate) started: BTreeSet<NodeId>,
}

impl Roster {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        Decoder::whole(bytes.strip_prefix(MAGIC)?, |from| {
            Some(Self {
                cluster_id: from.u64()?,
                name_hash: from.u64()?,
                applied: from.u64()?,
                known: from.list(Record::decode)?,
                voters: from.list(Decoder::node)?,
                started: from.list(Decoder::node)?,
            })
        })
    }

    /// Whether the cluster knows `node` with this very directory.
    pub(crate) fn knows(&self, node: NodeId, directory: DirectoryId) -> bool {
        self.started.contains(&fingerprint(node, directory))
    }

    /// The identity of a node with an empty directory: it begins with the present voters.
    pub(crate) fn identity_of(&self, me: NodeId) -> Identity {
        let voters = self.known.iter().filter(|record| self.voters.contains(&record.node));
        let member = |record: &Record| {
            let name = record.id.to_string();
            let peer_urls = vec![record.address.clone()];
            (record.node, MemberConfig { id: record.node, name, peer_urls })
        };
        Identity { cluster_id: self.cluster_id, me, members: voters.map(member).collect() }
    }
}

/// The node that replaces a damaged one. Every request derives the same id, so the replacement
/// happens once.
pub(crate) fn successor(damaged: NodeId, directory: DirectoryId) -> NodeId {
    later_node(SipHasher13::new_with_keys(damaged.0, directory.0).finish(), damaged.is_witness())
}

/// Lets a directory's owner recognise its id, which must not reach other callers: it proves who the
/// owner is.
fn fingerprint(node: NodeId, directory: DirectoryId) -> NodeId {
    let mut hasher = SipHasher13::new_with_keys(node.0, directory.0);
    hasher.write(b"fingerprint");
    NodeId(hasher.finish())
}

impl Process {
    /// Two numbers by which a process recognises a roster of its own member, and one of its own.
    pub(super) fn teller_marks(&self) -> [NodeId; 2] {
        let secrets = [!self.host.peer_info().directory.0, self.old_copy.process_tag().into()];
        secrets.map(|secret| fingerprint(self.host.identity.me, DirectoryId(secret)))
    }

    /// The encoded roster. A `damaged` member, which the transport has no connection with, is
    /// replaced if its directory id proves its identity, and no group needs its files.
    pub(crate) fn roster(&self, damaged: Option<Damaged>) -> Vec<u8> {
        let known = self.known();
        if let Some(Damaged { member, directory, .. }) = damaged
            && self.host.knows(member, directory)
            && let Some(old) = known.iter().find(|it| it.node == member && it.is_live())
            && self.groups_can_spare(old)
        {
            let new = successor(member, directory);
            let address = old.address.clone();
            tracing::warn!(member = old.id, "a member with damaged files asks to be replaced");
            let change = Change::Replace { old: member, new, address };
            self.first.propose(&Command::Change(self.seed().into(), change), Scope::Anywhere, None);
        }
        let nodes = known.iter().map(|record| record.node);
        let nodes = nodes.filter(|node| self.host.knows_any_directory(*node));
        let hashed = |node| self.host.directory_of(node).map(|it| fingerprint(node, it));
        let started = nodes.flat_map(|node| [Some(node), hashed(node)]).flatten();
        let started = started.chain(self.teller_marks()).collect();
        Encoder::collect(|to| {
            to.raw(MAGIC).u64(self.host.identity.cluster_id).u64(self.config.name_hash());
            to.u64(self.first.replica.status.applied()).list(&known, |to, it| it.encode(to));
            to.nodes(&self.first.replica.members().voters).nodes(&started)
        })
    }
}
