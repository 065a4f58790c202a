//! Work in the background that keeps no data.

use std::{fmt, sync::Arc};

use crate::{BackupPart, ClusterSetting, HealthReport, OwnedFile, SpaceUse, Subsystem, UnsafeStep};

/// A subsystem without files, replicas or settings: its only duty is to report.
pub struct BackgroundTask {
    name: &'static str,
    examine: Box<dyn Fn(&mut HealthReport) + Send + Sync>,
}

impl BackgroundTask {
    /// Creates a task that reports through `examine`, which must not block.
    pub fn new(
        name: &'static str,
        examine: impl Fn(&mut HealthReport) + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self { name, examine: Box::new(examine) })
    }
}

impl Subsystem for BackgroundTask {
    fn name(&self) -> &'static str {
        self.name
    }

    fn examine(&self, report: &mut HealthReport) {
        (self.examine)(report);
    }

    fn check_member_loss(&self, _: u64) -> Result<(), UnsafeStep> {
        Ok(())
    }

    fn space(&self) -> Option<SpaceUse> {
        None
    }

    fn files(&self) -> &'static [OwnedFile] {
        &[]
    }

    fn backup(&self) -> Option<BackupPart> {
        None
    }

    fn settings(&self) -> Vec<ClusterSetting> {
        Vec::new()
    }
}

impl fmt::Debug for BackgroundTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("BackgroundTask").field(&self.name).finish()
    }
}
