//! A stopped member: its certified checkpoint, and the blocks of its log.
//!
//! All certified blocks count, committed or not: another member may have acknowledged their writes.
//! A quorum holds each committed block as certified, so one of any f+1 honest members has them all.

use std::{path::Path, sync::Arc};

use anyhow::{Context, Result};
use quorate_bft::{self as bft, protocol::liars_tolerated};
use quorate_etcd_disk::backup::Provenance;
use quorate_etcd_kv::Store;
use quorate_keys::signing::KeyRevocation;
use quorate_storage::WalConfig;
use quorate_vfs::{Open, OverlayVfs, Vfs};

use crate::{
    bootstrap::BftOrigin,
    crypto::MemberCrypto,
    log::RecordLog,
    revocations::Revocations,
    state::{BftDirectory, Layers, Machine, REPLICATED},
};

/// The newest data of a stopped member, whose directory is locked and unchanged.
#[derive(Debug)]
pub struct StoppedBftMember {
    store: Store,
    origin: BftOrigin,
    /// The last block that it knows to be committed, and the last certified one.
    heights: (u64, u64),
    /// The epoch and the round of the latter.
    position: (u64, u64),
    members: Vec<u64>,
    directory: BftDirectory,
}

impl StoppedBftMember {
    /// Whether `data_dir` is the directory of a member of this mode.
    pub fn is_in(data_dir: &Path) -> bool {
        data_dir.join(BftDirectory::FOLDER).exists()
    }

    /// Opens `data_dir`, and applies its log in memory. It needs no key.
    ///
    /// # Errors
    /// The member never started, is running, or is damaged.
    pub fn open(vfs: Arc<dyn Vfs>, data_dir: &Path) -> Result<Self> {
        Self::read(vfs, data_dir, true)
    }

    /// Opens only its state at the last certified checkpoint, whatever has become of its log.
    ///
    /// # Errors
    /// As [`Self::open`], except for those of the log.
    pub fn salvage(vfs: Arc<dyn Vfs>, data_dir: &Path) -> Result<Self> {
        Self::read(vfs, data_dir, false)
    }

    fn read(vfs: Arc<dyn Vfs>, data_dir: &Path, replays_log: bool) -> Result<Self> {
        let vfs = Arc::new(OverlayVfs::new(vfs)) as Arc<dyn Vfs>;
        let shown = data_dir.display();
        let directory = BftDirectory::open(Arc::clone(&vfs), data_dir)?;
        let origin = BftOrigin::read(&directory)?
            .with_context(|| format!("the member in {shown} has never been part of a cluster"))?;
        let records = if replays_log {
            // Opening would create a missing log, which would hide the loss of its blocks.
            let wal = directory.path.join("wal");
            vfs.open(&wal.join("marks"), Open::Read)
                .with_context(|| format!("open the log in {}", wal.display()))?;
            RecordLog::open(vfs, &wal, WalConfig::default())?.records()?
        } else {
            Vec::new()
        };
        let certified = directory.certified()?;
        let mut effects = Vec::new();
        let config = bft::Config::new(origin.member_id(), origin.genesis.clone());
        let crypto = MemberCrypto::without_key();
        let now = bft::Now { mono_ms: 0, wall_ms: 0 };
        let engine =
            bft::Engine::start(config, crypto, certified.anchor, records, now, &mut effects)
                .context("replay the log")?;
        let status = engine.status();
        let position = (status.epoch, engine.commit_certified(&mut effects));

        let layers = Layers::new(certified.view, certified.digest);
        let mut machine = Machine::open(layers, Arc::default()).context("open the state")?;
        origin.prepare(&mut machine);
        let mut members = Vec::new();
        let mut height = certified.height;
        for effect in effects {
            match effect {
                bft::Effect::Members { members: next, .. } => {
                    machine.enter_epoch(&next);
                    members = next;
                }
                bft::Effect::Commit(block) => {
                    machine.apply(&block, members.len(), |_| 0).context("apply a block")?;
                    height = block.height;
                }
                bft::Effect::Checkpoint { height } => drop(machine.checkpoint(height)?),
                bft::Effect::Persist { .. }
                | bft::Effect::Send { .. }
                | bft::Effect::Stable { .. }
                | bft::Effect::NeedSnapshot { .. } => {}
            }
        }
        Ok(Self {
            store: Store::open(Box::new(machine.layers))?,
            origin,
            heights: (status.height, height),
            position,
            members: members.iter().map(|member| member.id).collect(),
            directory,
        })
    }

    /// The key space after its last certified block.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The protections for a backup of that key space. Revocations of members' keys need no
    /// consensus, so `others` of the cluster may know more. A liar's list may hold anything, so a
    /// revocation that is not genuine is left out, and `warnings` names its member.
    ///
    /// # Errors
    /// This member's state cannot be read.
    pub fn provenance(&self, others: &[Self], warnings: &mut Vec<String>) -> Result<Provenance> {
        let mut protections =
            quorate_engine::protections(REPLICATED, &**self.store.reader().view())?;
        let members = || others.iter().filter(|it| !std::ptr::eq(*it, self)).chain([self]);
        // Any given member's root counts, since a liar could name another. The restored cluster
        // verifies each revocation against its own.
        let roots: Vec<_> = members().filter_map(|it| it.origin.certificates()).collect();
        let is_genuine = |it: &KeyRevocation| roots.iter().any(|root| root.has_signed(it));
        for member in members() {
            let stored = member.directory.stored_revocations();
            let (revocations, is_whole) =
                stored.map_or_default(|it| Revocations::salvage(&it, is_genuine));
            protections.extend(revocations.protections());
            if !is_whole {
                warnings.push(format!(
                    "member {:x} has revocations that are damaged or forged, and are left out: \
                     after a restore, revoke again any key that no other member lists",
                    member.origin.member_id()
                ));
            }
        }
        let timeline = self.origin.timeline(&self.store.reader(), "");
        Ok(Provenance { protections, timeline, ..Provenance::default() })
    }

    /// The height of that block.
    pub fn height(&self) -> u64 {
        self.heights.1
    }

    /// The id of its cluster.
    pub fn cluster_id(&self) -> u64 {
        self.origin.cluster_id()
    }

    /// The member with the newest data, among some of one cluster. A certified block that was never
    /// committed may be higher than a committed one, so the round decides.
    pub fn newest(members: &[Self]) -> Option<&Self> {
        let committed = members.iter().map(|member| member.heights.0).max()?;
        let current = members.iter().filter(|member| member.height() >= committed);
        current.max_by_key(|member| (member.position, member.height()))
    }

    /// How many more members are needed beside `given`, so that one is sure to have every write.
    pub fn lacking(&self, given: &[Self]) -> usize {
        let is_given = |id: &&u64| given.iter().any(|it| it.origin.member_id() == **id);
        (liars_tolerated(self.members.len()) + 1)
            .saturating_sub(self.members.iter().filter(is_given).count())
    }
}
