//! The subsystem "keys": etcd's key space and the Raft group that replicates it.

use std::sync::{Arc, Weak, atomic::Ordering::Relaxed};

use quorate_duties::{
    BackupPart, ClusterSetting, CopyState, GroupCopies, HealthFinding, HealthReport, OwnedFile,
    ReplicaCopy, ReplicaStep,
    Severity::{Critical, Note, Warning},
    SpaceUse, Subsystem, UnsafeStep, check_step,
    codes::{
        damage::FILE_DAMAGED,
        members::{
            CATCHING_UP, COMPACTION_FAILING, DISK_HANGS, ENTRIES_LOST, LOG_CONFLICT, NO_LEADER,
            UPGRADE_UNFINISHED,
        },
        space::SNAPSHOT_NO_ROOM,
    },
};
use quorate_etcd_api::{backend::Backend, examination};
use quorate_etcd_kv::COMMAND_VERSION;
use quorate_etcd_member::{Respond, Respondent};
use quorate_raft::NodeId;

use super::Handle;
use crate::diagnostics;
use crate::shared::Shared;

/// The proposals of one compaction that may be lost before it counts as failing.
const COMPACTIONS_LOST_TOLERATED: u64 = 1;

const REPLACED: &str =
    "The member gets itself replaced if the others are a majority; otherwise restore a backup.";
const REPAIRED: &str = "The member fetches a table file's keys from another member. For any other \
                        file it gets itself replaced if the others are a majority.";
const REFUSED: &str = "The member refuses to start. Replace it with `quorate ctl member replace`.";
const NOTE: &str = "The member recreates this file, or runs without it.";

const FILES: &[OwnedFile] = &[
    OwnedFile { path: "identity", when_damaged: REFUSED },
    OwnedFile { path: "members", when_damaged: REFUSED },
    OwnedFile {
        path: "generation",
        when_damaged: "Peers take the member for an old copy, which gets itself replaced.",
    },
    OwnedFile { path: "wal", when_damaged: REPLACED },
    OwnedFile { path: "state", when_damaged: REPAIRED },
    OwnedFile { path: "groups", when_damaged: REPLACED },
    OwnedFile { path: "flight", when_damaged: "Delete the recording; the member never reads it." },
    OwnedFile { path: "token", when_damaged: "The error at startup names the mismatch." },
    OwnedFile { path: "restoring", when_damaged: "It is empty. Restore the backup again." },
    OwnedFile { path: "peers", when_damaged: NOTE },
    OwnedFile { path: crate::shared::standby_seen::FILE, when_damaged: NOTE },
    OwnedFile { path: "damaged", when_damaged: NOTE },
    OwnedFile { path: "replaced", when_damaged: NOTE },
];

/// The member owns the registry, so this holds it weakly.
struct KeySpace(Weak<Shared>);

impl Handle {
    /// Registers the subsystem, which also answers the peers' questions about health.
    pub(crate) fn register_duties(&self) {
        let keys = Arc::new(KeySpace(Arc::downgrade(&self.0)));
        self.0.health.get_or_init(|| Arc::<KeySpace>::downgrade(&keys));
        self.0.metrics.subsystems.register(keys);
    }

    fn unfinished_upgrade(&self) -> Option<HealthFinding> {
        let level = self.reader().feature_level().ok().filter(|it| *it < COMMAND_VERSION)?;
        let what = format!("The feature level is {level}; this release has {COMMAND_VERSION}.");
        (self.serves() && !self.is_witness()).then(|| UPGRADE_UNFINISHED.finding(Note, what))
    }

    fn failing_compaction(&self) -> Option<HealthFinding> {
        let (revision, lost) = *self.0.compaction_asked.lock();
        let is_failing = lost > COMPACTIONS_LOST_TOLERATED
            && self.0.replica.status.leads().is_some()
            && self.reader().compact_revision() < revision;
        let what = format!("Revision {revision} is not compacted after {lost} attempts.");
        is_failing.then(|| COMPACTION_FAILING.finding(Warning, what))
    }
}

impl Subsystem for KeySpace {
    fn name(&self) -> &'static str {
        "keys"
    }

    fn examine(&self, report: &mut HealthReport) {
        let Some(handle) = self.0.upgrade().map(Handle) else { return };
        let Shared { config, metrics, replica, .. } = &*handle.0;
        examination::examine_key_space(&handle, metrics, None, report);
        let paused = crate::room::finding(&handle.0);
        let old_copy = crate::shared::old_copy::own_finding(&handle.0.old_copy);
        if paused.is_some() || old_copy.is_some() {
            // It ignores the leader, and does not catch up.
            report.findings.retain(|it| it.code != NO_LEADER.name && it.code != CATCHING_UP.name);
        }
        report.check("room for entries", paused);
        let hangs = diagnostics::disk_error(&handle.0).map(|it| DISK_HANGS.finding(Critical, it));
        report.check("the log's disk", hangs);
        let refusal = replica.snapshot_without_room().map(|why| {
            let what = format!("Member {} refuses the leader's snapshot: {why}.", config.name);
            SNAPSHOT_NO_ROOM.finding(Critical, what)
        });
        report.check("room for snapshots", refusal);
        let damage = diagnostics::damage_error(&handle.0);
        let damage = damage.map(|it| FILE_DAMAGED.finding(Critical, it));
        report.check("damaged files", damage.into_iter().chain(crate::repair::finding(&handle.0)));
        let severity = if replica.has_conflict() { Critical } else { Warning };
        let conflicts = replica.errors().into_iter().map(|it| LOG_CONFLICT.finding(severity, it));
        // The remedy, a replacement, ends the finding.
        let members = handle.members();
        let losses = replica.losses_of(|lost| members.iter().any(|member| member.id == lost.0));
        let mut old_peers = handle.0.old_copy.old_peers();
        // Those that have gone on with a majority are not the ones to replace.
        if !handle.0.old_copy.left_behind().is_empty() {
            old_peers.clear();
        }
        let copies = members.iter().filter(|it| old_peers.contains(&NodeId(it.id))).map(|it| {
            format!("Member {} has started on an old copy of its data directory.", it.name)
        });
        let losses = losses.into_iter().chain(copies).map(|it| ENTRIES_LOST.finding(Warning, it));
        let foreign = crate::shared::old_copy::foreign_findings(&handle.0.old_copy);
        let apart = foreign.chain(crate::shared::old_copy::parted_findings(&handle.0));
        report.check("agreement of the logs", conflicts.chain(apart).chain(old_copy).chain(losses));
        let restore = crate::unfinished_restore::findings(&handle.0);
        if !restore.is_empty() {
            report.check("the restore", restore);
        }
        report.check("feature level", handle.unfinished_upgrade());
        if !handle.auto_compaction().is_off() {
            report.check("automatic compaction", handle.failing_compaction());
        }
    }

    /// Guards the last copy. The leader decides about the majority, by answers that it gets after
    /// the request (`members::health_check`); connections are too old a sign for that.
    fn check_member_loss(&self, member: u64) -> Result<(), UnsafeStep> {
        let stopped = || UnsafeStep::Unknown { why: "the member has stopped".into() };
        let handle = Handle(self.0.upgrade().ok_or_else(stopped)?);
        let copy = |id| ReplicaCopy {
            holder: id,
            is_up: true,
            state: if NodeId(id).is_witness() { CopyState::Empty } else { CopyState::Whole },
        };
        let replicas = handle.members().iter().map(|it| copy(it.id)).collect();
        let keys = GroupCopies { name: "the key space".into(), replicas, ..GroupCopies::default() };
        check_step([&keys], ReplicaStep::Remove(member))
    }

    fn space(&self) -> Option<SpaceUse> {
        let used_bytes = self.0.upgrade()?.state.sizes.total.load(Relaxed);
        let remedy = "Delete keys, and run `quorate ctl compaction REVISION`.".into();
        Some(SpaceUse { used_bytes, remedy })
    }

    fn files(&self) -> &'static [OwnedFile] {
        FILES
    }

    fn backup(&self) -> Option<BackupPart> {
        Some(BackupPart::Keys)
    }

    fn settings(&self) -> Vec<ClusterSetting> {
        let handle = self.0.upgrade().map(Handle).filter(|it| !it.is_witness());
        let rows = handle.map(|it| it.0.config.storage_settings(it.reader().storage_settings()));
        rows.into_iter().flatten().collect()
    }
}

impl Respondent for KeySpace {
    fn respond(self: Arc<Self>, question: &[u8], respond: Respond) {
        let Some(handle) = self.0.upgrade().map(Handle) else { return };
        let host = Arc::clone(&handle.0.host);
        let question = question.to_vec();
        // Not on the connection's thread, which Raft's messages need.
        host.beside(Box::new(move |has_room| {
            let answer = || examination::answer_peer(&handle, &handle.0.metrics, &question);
            respond(has_room.then(answer).flatten().unwrap_or_default());
        }));
    }
}
