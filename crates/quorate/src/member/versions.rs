//! The versions of a group and of its members' state machines, and the raise that ends a deploy.

use std::collections::BTreeMap;

use quorate_raft::{Mono, NodeId};

use super::Member;
use crate::{
    Error, RequestId, StateMachine,
    codec::Decoder,
    command::{Command, DEPLOYS_VERSION},
    process::Question,
};

/// The version of a group, and the versions that its members announce.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Versions {
    /// The group's [version](Member::version).
    pub group: u32,
    /// The [`VERSION`](crate::Machine::VERSION) of each member that answered, by its number. A
    /// witness has no state machine, and is not listed.
    pub members: BTreeMap<u64, u32>,
    /// The members that did not: they are down or out of reach, have not opened the group, or run
    /// release 0.5.0 of the library or an earlier one.
    pub missing: Vec<u64>,
}

impl Versions {
    /// The lowest version among the members, which is the highest to which the group can be
    /// [raised](Member::raise_version). `None` if a member is missing.
    pub fn lowest(&self) -> Option<u32> {
        self.members.values().copied().min().filter(|_| self.missing.is_empty())
    }
}

impl<M: StateMachine> Member<M> {
    /// The group's version, as far as this member has applied the log. It is 0 until it is
    /// [raised](Self::raise_version). Commands up to this version can be proposed. A witness
    /// learns of no raise.
    pub fn version(&self) -> u32 {
        self.0.state.group.versions.applied()
    }

    /// Asks each member of the group for the version of its state machine. It waits for each for an
    /// election timeout at most, and is safe to cancel.
    pub async fn versions(&self) -> Versions {
        let mut members = BTreeMap::new();
        let mut missing = Vec::new();
        for (node, id) in self.nodes_with_data() {
            match self.declared_by(node).await {
                Some(version) => members.extend([(id, version)]),
                None => missing.push(id),
            }
        }
        Versions { group: self.version(), members, missing }
    }

    /// Raises this group's version to `to`, once every member announces a
    /// [`VERSION`](crate::Machine::VERSION) of at least `to`. It does nothing if the group has that
    /// version or a later one. Each group has its own version, which begins at 0.
    ///
    /// This cannot be taken back: an older program then ends with
    /// [`FatalKind::OlderProgram`](crate::FatalKind::OlderProgram), and no member can return to
    /// release 0.5.0 of the library.
    ///
    /// # Errors
    /// [`Error::OlderProgram`] if a member has a lower version, or announces none within
    /// [`Config::request_timeout`](crate::Config::request_timeout); [`Error::OlderRelease`];
    /// [`Error::Invalid`] at a witness; those of [`propose`](crate::Replica::propose).
    ///
    /// # Cancel safety
    /// If the future is dropped, the version may still be raised. The call can be repeated.
    pub async fn raise_version(&self, to: u32) -> Result<(), Error> {
        let process = self.process();
        if process.host.identity.me.is_witness() {
            return Err(Error::Invalid("a witness has no state machine: ask another member"));
        }
        // This also brings the list of members up to date.
        if self.has_version(to).await? {
            return Ok(());
        }
        let began = process.host.clock.now();
        while process.host.command_version() < DEPLOYS_VERSION {
            process.wait_for_initial_members(DEPLOYS_VERSION, began).await?;
        }
        // An earlier announcement would not do: its member may have been rolled back since.
        loop {
            let Versions { members, missing, .. } = self.versions().await;
            if let Some((id, _)) = members.iter().find(|(_, version)| **version < to) {
                return Err(Error::OlderProgram(*id));
            }
            let Some(id) = missing.first() else { break };
            if process.host.clock.elapsed(began) >= process.config.call_timeout() {
                return Err(Error::OlderProgram(*id));
            }
            let paused = process.until(process.config.heartbeat_interval, || None::<()>).await;
            if paused == Err(Error::Stopped) {
                return Err(Error::Stopped);
            }
        }
        self.0.state.group.control(&Command::Raise(to)).await.map(drop)
    }

    /// Keeps a command that needs `version` out of the log of a group that lacks it. The version
    /// never falls, so the command's entry follows the raise that this member has applied. Callers
    /// box this future, which would enlarge that of every proposal.
    pub(super) async fn require_version(
        &self,
        version: u32,
        request: Option<RequestId>,
    ) -> Result<(), Error> {
        let began = self.process().host.clock.now();
        if self.has_version(version).await? {
            return Ok(());
        }
        Err(self.refusal(Error::VersionNotRaised(version), request, began).await)
    }

    /// The error for a command that is kept out of the log for this `cause`. Another program may
    /// have proposed its request, in a form that it knows.
    pub(super) async fn refusal(
        &self,
        cause: Error,
        request: Option<RequestId>,
        began: Mono,
    ) -> Error {
        let Some(request) = request else { return cause };
        match self.look_when_free(began, 0, |_| self.0.state.has_reached(request)).await {
            Ok(true) => Error::AlreadyApplied,
            Ok(false) => cause,
            Err(error) => error,
        }
    }

    /// Whether the group had `version` before this call. This member may not have applied the
    /// raise.
    async fn has_version(&self, version: u32) -> Result<bool, Error> {
        if self.version() < version {
            self.until_unfenced().await?;
            self.0.state.group.barrier().await?;
        }
        Ok(self.version() >= version)
    }

    /// The group's nodes that run a state machine or are to, with their numbers.
    fn nodes_with_data(&self) -> Vec<(NodeId, u64)> {
        let nodes = self.nodes().into_iter().filter(|(node, _)| !node.is_witness());
        nodes.map(|(node, member)| (node, member.id)).collect()
    }

    async fn declared_by(&self, node: NodeId) -> Option<u32> {
        let group = self.0.state.group.replica.group;
        let reply = self.process().ask(node, group, Question::Version).await?;
        Decoder::whole(&reply, Decoder::version)
    }
}

#[cfg(test)]
mod tests {
    use quorate_node::PeerInfo;

    use super::*;
    use crate::test_cluster::TestCluster;

    #[test]
    fn raise_is_refused_while_a_member_runs_an_older_release() {
        let mut cluster = TestCluster::new(3);
        let third = cluster.member(3).process().host.peer_info();
        let member = cluster.member(1);
        let older = PeerInfo { command_version: DEPLOYS_VERSION - 1, ..third };
        member.process().host.admits(NodeId(3), older);
        assert_eq!(cluster.run(member.raise_version(1)), Err(Error::OlderRelease));
    }
}
