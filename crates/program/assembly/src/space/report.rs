//! The subsystem "disk".

use std::{
    fmt::Write,
    sync::{Arc, Weak},
};

use quorate_duties::{
    BackupPart, ClusterSetting, HealthFinding, HealthReport, OwnedFile, SpaceUse, Subsystem,
    UnsafeStep,
};
use quorate_etcd_api::metrics::Metrics;
use quorate_etcd_server::{DiskSettings, ServerConfig};
use quorate_sorted::SharedSort;

use super::alarm::MARK_FILE;

struct DiskReport {
    disk: DiskSettings,
    metrics: Weak<Metrics>,
}

/// Registers the report on the process's disks.
pub fn register(config: &ServerConfig, metrics: &Arc<Metrics>) {
    let report = DiskReport { disk: config.disk.clone(), metrics: Arc::downgrade(metrics) };
    metrics.subsystems.register(Arc::new(report));
}

impl DiskReport {
    /// Adds each subsystem's usage and its remedy, the largest first.
    fn with_uses(&self, mut finding: HealthFinding) -> HealthFinding {
        let all = self.metrics.upgrade().map_or_default(|it| it.subsystems.all());
        let mut uses: Vec<_> = all.iter().filter_map(|it| Some((it.name(), it.space()?))).collect();
        uses.shared_sort_by_key(|(_, space)| std::cmp::Reverse(space.used_bytes));
        for (name, SpaceUse { used_bytes, remedy }) in uses {
            if used_bytes >> 20 > 0 {
                let _ =
                    write!(finding.remedy, " In use by {name}: {} MiB. {remedy}", used_bytes >> 20);
            }
        }
        finding
    }
}

impl Subsystem for DiskReport {
    fn name(&self) -> &'static str {
        "disk"
    }

    fn examine(&self, report: &mut HealthReport) {
        let rooms = [("etcd's keys", &self.disk.keys), ("the regions", &self.disk.regions)];
        if rooms.iter().any(|(_, room)| room.reserve_bytes() > 0) {
            let findings = rooms.iter().filter_map(|(whose, room)| room.finding(whose));
            report.check("free disk space", findings.map(|finding| self.with_uses(finding)));
        }
    }

    fn check_member_loss(&self, _: u64) -> Result<(), UnsafeStep> {
        Ok(())
    }

    fn space(&self) -> Option<SpaceUse> {
        None
    }

    fn files(&self) -> &'static [OwnedFile] {
        &[OwnedFile {
            path: MARK_FILE,
            when_damaged: "It is empty. If it is lost, run `quorate ctl alarm disarm` once the disk has room.",
        }]
    }

    fn backup(&self) -> Option<BackupPart> {
        None
    }

    fn settings(&self) -> Vec<ClusterSetting> {
        Vec::new()
    }
}
