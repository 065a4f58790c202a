//! The acts by which an operator goes on after the loss of a cluster, or of its majority.

use std::{path::Path, sync::Arc};

use anyhow::{Context, Result};
use quorate_engine::Engine;
use quorate_etcd_api::handle::{snapshot::snapshot, standby};
use quorate_etcd_archive::{Goal, Restore};
use quorate_etcd_disk::backup::{Database, NewMember, restore};
use quorate_etcd_kv::{
    COMMAND_VERSION, FEATURE_LEVEL_FIRST, FEATURE_LEVEL_TENANTS, Store,
    standby::{Advance, StandbyCall, StandbyRequest, Takeover, TakeoverStage},
};
use quorate_etcd_proto::etcdserverpb::SnapshotRequest;
use quorate_vfs::MemoryVfs;
use tokio_stream::StreamExt;

use super::{
    Deployment,
    flags::{ARCHIVE, Role},
};
use crate::cluster::bugs;

/// The default of `--bump-revision`.
const BUMP_REVISIONS: u64 = 1_000_000_000;

fn open_backup(content: &[u8]) -> Result<Database> {
    let disk = MemoryVfs::new();
    let path = Path::new("backup");
    disk.put(path, content);
    Ok(Database::open_backup(&disk, path)?)
}

/// The full copy from which a restore replays.
pub(super) fn download(plan: &mut Restore<'_>) -> Result<Database> {
    let mut content = Vec::new();
    plan.download_into(&mut content, |content| {
        content.clear();
        Ok(())
    })?;
    open_backup(&content)
}

impl Deployment {
    pub(super) fn restore_snapshot(&mut self) -> Result<()> {
        let content = self.call("save a snapshot", async |front| {
            let mut pieces = Box::pin(snapshot(front, SnapshotRequest {}).await?);
            let mut content = Vec::new();
            while let Some(piece) = pieces.next().await {
                content.extend_from_slice(&piece?.blob);
            }
            Ok(content)
        })?;
        let backup = open_backup(&content)?;
        self.restore(|engine| Ok(backup.load(engine)?))
    }

    pub(super) fn restore_archive(&mut self) -> Result<()> {
        let catalog = self.current_archive()?;
        let target = self.datacenter.network.archive(ARCHIVE);
        let mut plan = Restore::plan(&*target, None, &catalog, Goal::Latest)?;
        let base = download(&mut plan)?;
        self.restore(|engine| {
            let mut store = base.load(engine)?;
            plan.replay(&mut store, &mut |_| {})?;
            Ok(store)
        })
    }

    /// Replaces all clusters by a new one with the same flags, and the keys from `load`.
    fn restore(&mut self, load: impl Fn(Box<dyn Engine>) -> Result<Store>) -> Result<()> {
        self.lose_all_but(&[]);
        self.expected.forget_regions();
        let bump_revisions = if self.rng.chance(700_000) { BUMP_REVISIONS } else { 0 };
        let level = self.rng.chance(200_000).then(|| self.flags.draw_earlier_level(&mut self.rng));
        // With authentication, the first stores wait for the level that has `tikv-auth`.
        let needs_tenants = self.flags.has_regions && self.expected.has_auth;
        let level = level.map(|it| if needs_tenants { it.max(FEATURE_LEVEL_TENANTS) } else { it });
        self.expected.expect_level(level.unwrap_or(COMMAND_VERSION));
        self.members = self.datacenter.provide(&self.flags)?;
        for number in &self.members {
            let node = self.datacenter.node(*number)?;
            let mut member = NewMember { bump_revisions, ..NewMember::new(node.identity.clone()) };
            if let Some(level) = level {
                member.feature_level = level;
            } else if self.flags.mutant == bugs::RESTORE_STORES_NO_LEVEL {
                member.feature_level = FEATURE_LEVEL_FIRST;
            }
            let disk = Arc::new(node.disk.clone()) as _;
            restore(&disk, &node.config().data_dir, member, &load, &mut |_| {})?;
            self.datacenter.start(*number)?;
        }
        Ok(())
    }

    /// Goes on from one member. A standby cannot follow, since the cluster's id changes.
    pub(super) fn force_new_cluster(&mut self) -> Result<()> {
        let survivor = self.any_member()?;
        let has_sites = self.current_state(survivor)?.has_sites();
        let had_standby = self.standby.is_some();
        self.lose_all_but(&self.site.into_iter().chain([survivor]).collect::<Vec<_>>());
        let mut flags = self.flags.clone();
        flags.forces_new_cluster = true;
        flags.forced_bump_revisions = has_sites.then_some(0);
        self.restart(survivor, flags)?;
        if had_standby {
            // The survivor refuses regions for a minute, in case its standby returns.
            self.datacenter.pass(62_000_000_000)?;
        }
        if self.flags.has_regions { self.recover_stores() } else { Ok(()) }
    }

    /// Makes the standby the main cluster, after the loss of its source.
    pub(super) fn take_over(&mut self) -> Result<()> {
        let standby = self.standby.take().context("there is no standby")?;
        self.lose_all_but(&[]);
        self.members = vec![standby];
        self.flags = self.flags.dependent(Role::Main);
        self.call("take over", async |front| {
            let to = Takeover { stage: TakeoverStage::Serving.into(), ..Takeover::default() };
            let advance = Advance { to, raise_revision: BUMP_REVISIONS, ..Advance::default() };
            let request = StandbyRequest { call: Some(StandbyCall::Advance(advance)) };
            standby::call(front, request).await?;
            Ok(())
        })
    }

    fn lose_all_but(&mut self, kept: &[usize]) {
        let is_lost = |number: &mut usize| !kept.contains(number);
        let others = [&mut self.witness, &mut self.standby, &mut self.site];
        let others = others.into_iter().filter_map(|it| it.take_if(is_lost));
        for number in self.members.extract_if(.., is_lost).chain(others) {
            self.datacenter.crash(number);
        }
        self.is_degraded = false;
    }
}
