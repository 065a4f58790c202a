//! The accountant's view of its cluster during one round.

use std::collections::{BTreeMap, BTreeSet};

use quorate_accountable::{Accountant, AccountedCluster, Conviction, Signatory};
use quorate_accountable_member::AccountHandle;
use quorate_etcd_api::backend::Backend;
use quorate_node::DirectoryId;
use quorate_raft::NodeId;

pub(super) struct Cluster<'a> {
    handle: &'a AccountHandle,
    me: Signatory,
    leadership: (u64, Option<u64>),
    voters: BTreeSet<u64>,
    /// Empty for a member that has not started yet.
    names: BTreeMap<u64, String>,
}

impl<'a> Cluster<'a> {
    pub(super) fn of(handle: &'a AccountHandle, me: Signatory) -> Self {
        let (known, members) = handle.leadership_and_members();
        let first = &handle.membership().members;
        let fixed = |id| first.get(&NodeId(id)).map(|it| it.name.as_str());
        let published = handle.members().into_iter().map(|it| (it.id, it.name));
        Self {
            handle,
            me,
            leadership: (known.term.0, known.leader.map(|leader| leader.0)),
            voters: members.voters.iter().map(|voter| voter.0).collect(),
            names: names(published.collect(), fixed),
        }
    }

    pub(super) fn is_led_by(&self, member: NodeId) -> bool {
        self.leadership.1 == Some(member.0)
    }

    pub(super) fn peers(&self) -> Vec<u64> {
        self.names.keys().copied().filter(|id| *id != self.me.member).collect()
    }

    /// The proved misdeeds of current members. Removing a member ends its alarm.
    pub(super) fn accused(
        &self,
        accountant: &'a Accountant,
    ) -> impl Iterator<Item = &'a Conviction> {
        // Its directory was checked with the proof. Publishing another one must not end the alarm.
        let is_member =
            |it: &&Conviction| self.names.get(&it.by.member).is_some_and(|name| name == it.name());
        accountant.convictions().filter(is_member)
    }
}

/// Merges the published names with the `fixed` ones from this member's identity file. Any member
/// can write a name into the replicated state, but not into that file. Without this, a lying member
/// could give its name to another member, sign under that member's id, and get it removed.
fn names<'a>(
    mut published: BTreeMap<u64, String>,
    fixed: impl Fn(u64) -> Option<&'a str>,
) -> BTreeMap<u64, String> {
    let fixed = |id: &u64| Some((*id, fixed(*id).filter(|name| !name.is_empty())?));
    let fixed: BTreeMap<_, _> = published.keys().filter_map(fixed).collect();
    for (id, name) in &mut published {
        if let Some(own) = fixed.get(id) {
            (*own).clone_into(name);
        } else if fixed.values().any(|taken| *taken == name.as_str()) {
            name.clear();
        }
    }
    published
}

impl AccountedCluster for Cluster<'_> {
    fn leadership(&self) -> (u64, Option<u64>) {
        self.leadership
    }

    fn admits(&self, by: Signatory, name: &str) -> bool {
        let is_named = match self.names.get(&by.member).filter(|known| !known.is_empty()) {
            Some(known) => known == name,
            None => self.names.values().all(|taken| taken != name),
        };
        let has_directory =
            || self.handle.knows_directory(NodeId(by.member), DirectoryId(by.directory));
        is_named && (by == self.me || has_directory())
    }

    fn voters(&self) -> BTreeSet<u64> {
        self.voters.clone()
    }

    fn name(&self, member: u64) -> Option<String> {
        self.names.get(&member).cloned()
    }

    fn met(&self) -> BTreeMap<u64, u64> {
        let met = self.handle.host().admitted_peers().into_iter();
        met.map(|(peer, info)| (peer.0, info.directory.0)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_of_an_initial_member_cannot_be_given_to_another() {
        let published = [(1, "x"), (2, "liar"), (3, "gone")].map(|(id, it)| (id, it.to_owned()));
        let fixed = BTreeMap::from([(1, "liar"), (2, ""), (9, "gone")]);
        let names = names(published.into(), |id| fixed.get(&id).copied());
        assert_eq!(names.into_values().collect::<Vec<_>>(), ["liar", "", "gone"]);
    }
}
