//! Pins each member to its data directory.
//!
//! Votes and acknowledgements are promises kept in the data directory (Raft paper, figure 2:
//! persistent state). A member that restarts with an empty directory has forgotten them: it could
//! vote twice in a term, or count towards a quorum for entries that it has lost. So every directory
//! draws a [`DirectoryId`] at its first start, and the member sends it in the handshake. A
//! [`PeerRegistry`] records the first id seen for each member, and a peer with any other id is
//! rejected.
//!
//! The registry's owner must make it durable before exchanging the first message with a new peer
//! ([`DirectoryMatch::New`]). [`PeerRegistry::learn`] adds the ids that the group has committed, so
//! a member also knows the directories of peers that it has never contacted.
//!
//! Not detected: a directory restored to an older state keeps its id. And a member that has neither
//! contacted a peer nor applied the group's record of it accepts any directory as the first.
//!
//! Source: Kafka's KIP-853, whose replicas are named by their id and a `directory.id`.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::NodeId;

/// The number that a data directory drew at its first start. Never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct DirectoryId(pub u64);

impl DirectoryId {
    /// The id for a random number; 0 becomes 1.
    pub fn drawn(number: u64) -> Self {
        Self(number.max(1))
    }
}

/// What a member states about itself in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct PeerInfo {
    /// The id of its data directory.
    pub directory: DirectoryId,
    /// The newest version of commands that it can apply.
    pub command_version: u8,
}

/// One member's record of its peers' directories and versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerRegistry {
    me: (NodeId, DirectoryId),
    /// The peers that this member has contacted itself.
    met: BTreeMap<NodeId, PeerInfo>,
    /// The directories that the group has committed, as far as this member has applied them.
    agreed: BTreeMap<NodeId, DirectoryId>,
}

/// Whether a peer may exchange messages with this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The peer is admitted.
    Admitted,
    /// Its data directory differs from the recorded one.
    OtherDirectory,
    /// This member cannot record the peer durably now. The peer is not at fault.
    Unavailable,
}

/// How a peer's [`PeerInfo`] compares with the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectoryMatch {
    /// It equals the recorded one.
    Known,
    /// The first directory of this member, or the known one with another version. It must be
    /// recorded durably before any message is exchanged.
    New,
    /// The directory differs from the recorded one. No message may be exchanged.
    Other,
}

impl PeerRegistry {
    /// The registry of the member `me`, with the peers that it has contacted before.
    pub fn new(
        me: (NodeId, DirectoryId),
        met: impl IntoIterator<Item = (NodeId, PeerInfo)>,
    ) -> Self {
        Self { me, met: met.into_iter().collect(), agreed: BTreeMap::new() }
    }

    /// The id of the registry's owner.
    pub fn me(&self) -> NodeId {
        self.me.0
    }

    /// The owner's directory.
    pub fn own(&self) -> DirectoryId {
        self.me.1
    }

    /// Compares a peer's statement with the registry, without changing it.
    pub fn judge(&self, member: NodeId, peer_info: PeerInfo) -> DirectoryMatch {
        let own = Some(self.me).filter(|(me, _)| *me == member).map(|(_, own)| own);
        let met = self.met.get(&member);
        let agreed = self.agreed.get(&member).copied();
        let known = met.map(|met| met.directory).into_iter().chain(agreed).chain(own);
        if known.into_iter().any(|known| known != peer_info.directory) {
            DirectoryMatch::Other
        } else if met == Some(&peer_info) {
            DirectoryMatch::Known
        } else {
            DirectoryMatch::New
        }
    }

    /// Whether a directory is recorded for `member`, and every record equals `directory`.
    pub fn knows(&self, member: NodeId, directory: DirectoryId) -> bool {
        let met = self.met.get(&member).map(|peer_info| peer_info.directory);
        let known = [met, self.agreed.get(&member).copied()];
        known != [None; 2] && known.into_iter().flatten().all(|known| known == directory)
    }

    /// The directory that is recorded for `member`, from a handshake or from the group.
    pub fn directory_of(&self, member: NodeId) -> Option<DirectoryId> {
        let met = self.met.get(&member).map(|peer_info| peer_info.directory);
        met.or_else(|| self.agreed.get(&member).copied())
    }

    /// Whether any directory is recorded for `member`, from a handshake or from the group.
    pub fn knows_any(&self, member: NodeId) -> bool {
        member == self.me.0 || self.has_met(member) || self.agreed.contains_key(&member)
    }

    /// Whether this member has ever completed a handshake with `member`.
    pub fn has_met(&self, member: NodeId) -> bool {
        self.met.contains_key(&member)
    }

    /// Drops the handshake records of removed members.
    pub fn forget(&mut self, removed: &BTreeSet<NodeId>) {
        self.met.retain(|member, _| !removed.contains(member));
    }

    /// Records a handshake. A recorded directory stays; the version may change.
    pub fn meet(&mut self, member: NodeId, peer_info: PeerInfo) {
        if member != self.me.0 {
            let known = self.met.entry(member).or_insert(peer_info);
            known.command_version = peer_info.command_version;
        }
    }

    /// The newest command version that all of `members` can apply, given that this one can apply
    /// `own`. `None`: one of them was never contacted.
    pub fn command_version<'a>(
        &self,
        members: impl IntoIterator<Item = &'a NodeId>,
        own: u8,
    ) -> Option<u8> {
        let version = |member: &NodeId| match self.met.get(member) {
            Some(peer_info) => Some(peer_info.command_version),
            None => (*member == self.me.0).then_some(own),
        };
        members.into_iter().map(version).try_fold(own, |least, version| Some(least.min(version?)))
    }

    /// Adds the directories that the group has committed. Returns whether the group records another
    /// directory for this member, which must then stop.
    pub fn learn(&mut self, agreed: impl IntoIterator<Item = (NodeId, DirectoryId)>) -> bool {
        for (member, directory) in agreed {
            self.agreed.entry(member).or_insert(directory);
        }
        self.agreed.get(&self.me.0).is_some_and(|known| *known != self.me.1)
    }

    /// The handshake records, in order of ids. These must be kept durable.
    pub fn met(&self) -> impl Iterator<Item = (NodeId, PeerInfo)> {
        self.met.iter().map(|(member, peer_info)| (*member, *peer_info))
    }

    /// The known directories, including the owner's, that the group has not committed yet.
    pub fn unagreed(&self) -> Vec<(NodeId, DirectoryId)> {
        let met = self.met().map(|(member, peer_info)| (member, peer_info.directory));
        let known = met.chain([self.me]);
        known.filter(|(member, _)| !self.agreed.contains_key(member)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: (NodeId, DirectoryId) = (NodeId(1), DirectoryId(100));
    const TWO: NodeId = NodeId(2);
    const THREE: NodeId = NodeId(3);

    fn peer_info(directory: u64) -> PeerInfo {
        PeerInfo { directory: DirectoryId(directory), command_version: 2 }
    }

    #[test]
    fn the_first_directory_of_a_member_is_the_only_one() {
        let mut roster = PeerRegistry::new(ME, []);
        assert_eq!(roster.judge(TWO, peer_info(7)), DirectoryMatch::New);
        roster.meet(TWO, peer_info(7));
        roster.meet(TWO, peer_info(8));
        assert_eq!(roster.judge(TWO, peer_info(7)), DirectoryMatch::Known);
        assert_eq!(roster.judge(TWO, peer_info(8)), DirectoryMatch::Other);
        assert!(roster.knows(TWO, DirectoryId(7)) && !roster.knows(TWO, DirectoryId(8)));
        assert!(!roster.knows(THREE, DirectoryId(7)));
        let again = PeerRegistry::new(ME, roster.met());
        assert_eq!(again, roster);
        assert_eq!(again.judge(ME.0, peer_info(101)), DirectoryMatch::Other);
    }

    #[test]
    fn what_the_group_agreed_on_is_known_without_a_meeting() {
        let mut roster = PeerRegistry::new(ME, []);
        assert!(!roster.learn([(THREE, DirectoryId(9)), ME]));
        assert_eq!(roster.judge(THREE, peer_info(8)), DirectoryMatch::Other);
        // A committed directory is recorded locally only after a handshake.
        assert_eq!(roster.judge(THREE, peer_info(9)), DirectoryMatch::New);
        assert!(!roster.learn([ME]));
    }

    #[test]
    fn uncommitted_directories_are_listed() {
        let mut roster = PeerRegistry::new(ME, []);
        assert!(roster.learn([(ME.0, DirectoryId(5))]));
        assert!(roster.learn([]), "also when it is asked again");
    }

    #[test]
    fn what_contradicts_the_group_or_a_meeting_counts_nowhere() {
        let mut roster = PeerRegistry::new(ME, [(TWO, peer_info(7))]);
        roster.learn([(TWO, DirectoryId(8))]);
        for directory in [7, 8, 9].map(peer_info) {
            assert_eq!(roster.judge(TWO, directory), DirectoryMatch::Other);
        }
    }

    #[test]
    fn what_is_known_and_not_agreed_on_is_named() {
        let mut roster = PeerRegistry::new(ME, [(TWO, peer_info(7))]);
        assert_eq!(roster.unagreed(), [(TWO, DirectoryId(7)), ME]);
        roster.learn([ME]);
        assert_eq!(roster.unagreed(), [(TWO, DirectoryId(7))]);
    }

    #[test]
    fn common_version_is_the_minimum_of_all_handshakes() {
        let mut roster = PeerRegistry::new(ME, [(TWO, peer_info(7))]);
        let all = [ME.0, TWO, THREE];
        assert_eq!(roster.command_version(&all, 5), None);
        roster.meet(THREE, PeerInfo { command_version: 9, ..peer_info(8) });
        assert_eq!(roster.command_version(&all, 5), Some(2));
        let newer = PeerInfo { command_version: 6, ..peer_info(7) };
        assert_eq!(roster.judge(TWO, newer), DirectoryMatch::New);
        roster.meet(TWO, newer);
        assert_eq!(roster.command_version(&all, 5), Some(5));
    }
}
