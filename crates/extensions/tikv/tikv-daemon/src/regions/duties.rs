//! The store of regions as a [`Subsystem`], on a member and on a joined store.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use quorate_cli_common::datadir::STORE_DIR;
use quorate_duties::{
    BackupPart, ClusterSetting, HealthReport, OwnedFile, Severity, SpaceUse, Subsystem,
    SubsystemRegistry, UnsafeStep,
};
use quorate_tasks::{Moment, Runtime};
use quorate_tikv_pd::{PdAgent, codes::STORE_NOT_OPEN};
use quorate_tikv_region::StoreId;

use super::driver::Driver;

/// The time that a store may take to open before the finding becomes critical.
const OPENING_GRACE: Duration = Duration::from_secs(15);

const WHEN_DAMAGED: &str = "A replica with damaged data is replaced from an intact replica. Damage \
                            in the log or in the store's own records stops the store: move its \
                            directory away, and the other stores refill it.";

/// Holds the driver weakly, since the driver refers back to the registry's owner.
struct RegionDuties {
    driver: Weak<Driver>,
    runtime: Runtime,
    started_at: Moment,
}

/// Registers the store of `driver` as a subsystem.
pub(super) fn register(registry: &SubsystemRegistry, driver: &Arc<Driver>) {
    let runtime = driver.ports.runtime.clone();
    let driver = Arc::downgrade(driver);
    registry.register(Arc::new(RegionDuties { driver, started_at: runtime.now(), runtime }));
}

impl RegionDuties {
    /// Placement's agent, or why the store is not open.
    fn agent(&self) -> Result<Arc<PdAgent>, String> {
        let driver = self.driver.upgrade().ok_or("the process is stopping")?;
        driver.gate.store().map(|store| Arc::clone(&store.agent))
    }
}

impl Subsystem for RegionDuties {
    fn name(&self) -> &'static str {
        "regions"
    }

    fn examine(&self, report: &mut HealthReport) {
        match self.agent() {
            Ok(agent) => {
                agent.examine(report);
                if let Some(driver) = self.driver.upgrade() {
                    report.check("roles on TiKV's API", driver.gate.access.finding());
                    let members =
                        driver.cluster.members().iter().filter(|it| !it.is_learner).count();
                    report.check("redundancy of regions", agent.lone_store_among(members));
                }
            }
            Err(why) => {
                let is_late = self.runtime.elapsed(self.started_at) >= OPENING_GRACE;
                let severity = if is_late { Severity::Critical } else { Severity::Note };
                let what = format!("The store of regions is not open: {why}.");
                report.check("stores", [STORE_NOT_OPEN.finding(severity, what)]);
            }
        }
    }

    fn check_member_loss(&self, member: u64) -> Result<(), UnsafeStep> {
        let unknown = |why: String| UnsafeStep::Unknown { why };
        let driver =
            self.driver.upgrade().ok_or_else(|| unknown("the process is stopping".into()))?;
        let table = driver.cluster.current_table();
        let table = table.map_err(|error| unknown(format!("{error:#}")))?.unwrap_or_default();
        let Some(row) = table.of_member(member).filter(|row| row.is_created) else { return Ok(()) };
        let closed = |why| unknown(format!("the store of regions is not open here: {why}"));
        let live = table.stores.iter().map(|row| StoreId(row.id)).collect();
        self.agent().map_err(closed)?.check_store_loss(StoreId(row.id), &live)
    }

    fn space(&self) -> Option<SpaceUse> {
        let remedy = "Delete keys of TiKV's API, shorten tikv-gc-life-time with `quorate ctl \
                      settings set`, or add a store. The replicas of a full store fall behind, and catch \
                      up when it has room. If it stays full after deletions, enlarge its disk, or \
                      run `quorate ctl store drain` for it.";
        let used_bytes = self.agent().map_or(0, |agent| agent.used_bytes());
        Some(SpaceUse { used_bytes, remedy: remedy.to_owned() })
    }

    fn files(&self) -> &'static [OwnedFile] {
        &[OwnedFile { path: STORE_DIR, when_damaged: WHEN_DAMAGED }]
    }

    fn backup(&self) -> Option<BackupPart> {
        Some(BackupPart::Regions)
    }

    fn settings(&self) -> Vec<ClusterSetting> {
        self.agent().map_or_default(|agent| agent.cluster_settings())
    }
}
