//! The subsystem "keys" of a Byzantine-safe member.

use std::sync::{Arc, Weak};

use quorate_duties::{
    BackupPart, ClusterSetting, HealthReport, OwnedFile, SpaceUse, Subsystem, UnsafeStep,
};
use quorate_etcd_api::{backend::Backend, examination::examine_key_space};

use crate::shared::{BftHandle, Shared};

const FILES: &[OwnedFile] = &[OwnedFile {
    path: "bft",
    when_damaged: "The member stops. Remove it, and add a new one with an empty directory.",
}];

/// The member owns the registry, so this holds it weakly.
struct BftKeySpace(Weak<Shared>);

pub(crate) fn register(shared: &Arc<Shared>) {
    shared.metrics.subsystems.register(Arc::new(BftKeySpace(Arc::downgrade(shared))));
}

impl Subsystem for BftKeySpace {
    fn name(&self) -> &'static str {
        "keys"
    }

    fn examine(&self, report: &mut HealthReport) {
        let Some(handle) = self.0.upgrade().map(BftHandle) else { return };
        let needed = handle.members().len().saturating_sub(handle.report().faults_tolerated);
        examine_key_space(
            &handle,
            &handle.0.metrics,
            handle.0.config.quota_bytes(),
            Some(needed),
            report,
        );
    }

    /// A membership change needs the approval of a quorum, in which each member has a whole copy.
    fn check_member_loss(&self, _: u64) -> Result<(), UnsafeStep> {
        Ok(())
    }

    fn space(&self) -> Option<SpaceUse> {
        let used_bytes = BftHandle(self.0.upgrade()?).status().file_bytes;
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
        Vec::new()
    }
}
