//! Reads the cluster's timeline, and proposes the changes that [`TimelineState`] asks for.

use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use prost::Message;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_archive::lineage::{MemberFacts, TimelineState};
use quorate_etcd_bft_server::BftHandle;
use quorate_etcd_kv::{
    FEATURE_LEVEL_PROMISES, Reader, SettingChange, TIMELINE_SETTING, Timeline, TimelineId,
    standby::StandbyRefusal,
};
use quorate_etcd_server::Handle;
use quorate_raft::NodeId;
use quorate_tasks::Runtime;

use crate::{archive::DirectoryFacts, scheduled::writer_of};

/// The attempts of one change, if other members' changes overtake it.
const CHANGE_ATTEMPTS: usize = 16;

/// A member's cluster, in any mode of consensus.
#[derive(Debug)]
pub(crate) enum Cluster {
    /// Its members keep the timeline in a setting.
    Raft(RaftCluster),
    /// Its genesis fixes the timeline.
    Bft(BftHandle),
}

/// See [`Cluster::Raft`].
#[derive(Debug)]
pub(crate) struct RaftCluster {
    pub(crate) handle: Handle,
    pub(crate) runtime: Runtime,
    pub(crate) directory: Arc<DirectoryFacts>,
    /// See [`Timeline::stated_token`].
    pub(crate) token: String,
}

/// The setting as this member has applied it.
struct Stored {
    state: TimelineState,
    version: u64,
    facts: MemberFacts,
}

impl Cluster {
    pub(crate) fn serves(&self) -> bool {
        match self {
            Self::Raft(RaftCluster { handle, .. }) => {
                let is_restored = || !handle.unfinished_restore().awaits_members;
                handle.serves() && handle.status().leader.is_some() && is_restored()
            }
            Self::Bft(handle) => handle.status().leader.is_some(),
        }
    }

    /// Returns once this member has applied all that was committed before the call.
    pub(crate) async fn catch_up(&self) -> Result<()> {
        let caught_up = match self {
            Self::Raft(raft) => raft.handle.read_barrier().await,
            Self::Bft(handle) => handle.read_barrier().await,
        };
        caught_up.context("catch up with the cluster")
    }

    pub(super) fn reader(&self) -> Reader {
        match self {
            Self::Raft(raft) => raft.handle.reader(),
            Self::Bft(handle) => handle.reader(),
        }
    }

    /// Whether a restore has made this cluster for a drill. It is known before the first election.
    pub(crate) fn is_drill(&self) -> bool {
        self.reader().restored_timeline().is_ok_and(|it| it.is_some_and(|it| it.is_drill))
    }

    pub(super) fn is_standby(&self) -> bool {
        matches!(self, Self::Raft(raft) if raft.is_standby())
    }

    /// The timeline, without a proposal; `None` below feature level 6, and in a standby. It fails
    /// if the member has yet to [record](Self::record) something, or may be part of a clone.
    pub(crate) fn current(&self) -> Result<Option<Timeline>> {
        let raft = match self {
            Self::Raft(raft) => raft,
            Self::Bft(handle) => return Ok(handle.provenance()?.timeline),
        };
        let Some(Stored { state, facts, .. }) = raft.read()? else { return Ok(None) };
        ensure!(state.next(&facts, 0) == state, "the cluster has not recorded its timeline yet");
        ensure!(
            !state.is_in_doubt(facts.member),
            "this member's data directory is a copy, and no other voter has confirmed that it is \
             back in its cluster: start the other members, or remove those that are lost"
        );
        Ok(state.timeline)
    }

    /// Draws the timeline and records this member's directory, if that is due.
    pub(crate) async fn record(&self) -> Result<Option<Timeline>> {
        if let Self::Raft(raft) = self {
            raft.change(TimelineState::next).await?;
        }
        self.current()
    }

    /// The timeline of a backup that the member is about to write.
    pub(crate) async fn for_backup(&self) -> Result<Option<Timeline>> {
        // A member that joins a drill learns of it only after its start.
        ensure!(
            !self.is_drill(),
            "this cluster is a restore drill, and writes no backups: restore without --drill to \
             make production"
        );
        ensure!(
            !self.reader().unfinished_restore().awaits_members,
            "the restore is unfinished: see `quorate ctl doctor`"
        );
        self.record().await
    }

    /// The numbers by which backups name this cluster's members: those of their data directories,
    /// and of their schedules. `None` while a voter's is unknown, as during an upgrade in
    /// accountable mode.
    pub(super) fn writers(&self) -> Result<Option<Vec<u64>>> {
        let raft = match self {
            Self::Raft(raft) => raft,
            Self::Bft(handle) => {
                let cluster_id = handle.identity().cluster_id;
                let members = handle.provenance()?.members;
                return Ok(Some(members.iter().map(|it| cluster_id ^ it.id).collect()));
            }
        };
        let Some(Stored { state, facts, .. }) = raft.read()? else { return Ok(None) };
        let recorded = raft.handle.reader().member_directories()?;
        let mut directories: Vec<_> = recorded.iter().map(|it| (it.member, it.directory)).collect();
        directories.extend(state.directories());
        let mut writers = Vec::new();
        for member in raft.handle.members() {
            let mut own = directories.iter().filter(|(id, _)| *id == member.id).peekable();
            if own.peek().is_none() && facts.voters.contains(&member.id) {
                return Ok(None);
            }
            for &(_, directory) in own {
                let schedule = writer_of(directory, &member.name, &member.client_ur_ls);
                writers.extend([directory, schedule.into()]);
            }
        }
        Ok(Some(writers))
    }

    /// This member's id, and the number of members that any two quorums share.
    pub(super) fn member_and_overlap(&self) -> Result<(u64, u64)> {
        Ok(match self {
            Self::Raft(raft) => (raft.handle.identity().member_id, 1),
            Self::Bft(handle) => {
                let faulty = (handle.provenance()?.members.len() as u64).saturating_sub(1) / 3;
                (handle.identity().member_id, faulty + 1)
            }
        })
    }

    /// Begins a rival of the timeline `of`, unless the cluster has left it.
    pub(crate) async fn fork(&self, of: TimelineId) -> Result<()> {
        let Self::Raft(raft) = self else { return Ok(()) };
        let fork = |state: &TimelineState, facts: &MemberFacts, random| {
            let mut next = state.clone();
            if next.timeline.as_ref().is_some_and(|it| it.id == of) {
                next.fork(facts, random);
            }
            next
        };
        raft.change(fork).await
    }
}

impl RaftCluster {
    fn is_standby(&self) -> bool {
        self.handle.standby_refusal().is_some_and(|it| it != StandbyRefusal::NotEmpty)
    }

    fn read(&self) -> Result<Option<Stored>> {
        let Self { handle, directory, token, .. } = self;
        let reader = handle.reader();
        if self.is_standby() || reader.feature_level()? < FEATURE_LEVEL_PROMISES {
            return Ok(None);
        }
        let members = handle.members();
        let voters = members.iter().filter(|it| !it.is_learner && !NodeId(it.id).is_witness());
        let facts = MemberFacts {
            member: handle.identity().member_id,
            cluster_id: handle.identity().cluster_id,
            token: token.clone(),
            now_ms: self.runtime.wall_ms(),
            revision: reader.revision(),
            voters: voters.map(|it| it.id).collect(),
            members: members.iter().map(|it| it.id).collect(),
            directory: directory.incarnation(handle),
            restored: reader.restored_timeline()?,
        };
        ensure!(facts.members.contains(&facts.member), "this member is not in its cluster");
        let setting = reader.setting(TIMELINE_SETTING)?;
        let state = TimelineState::decode(setting.value).unwrap_or_default();
        Ok(Some(Stored { state, version: setting.version, facts }))
    }

    /// Proposes `next` by compare-and-set, until it changes nothing.
    async fn change(
        &self,
        next: impl Fn(&TimelineState, &MemberFacts, u64) -> TimelineState,
    ) -> Result<()> {
        let mut has_caught_up = false;
        for _ in 0..CHANGE_ATTEMPTS {
            let Some(Stored { state, version, facts }) = self.read()? else { return Ok(()) };
            if next(&state, &facts, 0) == state {
                return Ok(());
            }
            // The list of members is not part of the setting, so its version does not cover it.
            if !std::mem::replace(&mut has_caught_up, true) {
                self.handle.read_barrier().await.context("catch up with the cluster")?;
                continue;
            }
            let value = next(&state, &facts, self.runtime.random()).encode_to_vec().into();
            let change = SettingChange { name: TIMELINE_SETTING.to_owned(), version, value };
            self.handle.change_setting(change).await.context("record the cluster's timeline")?;
        }
        bail!("other members keep changing the timeline")
    }
}
