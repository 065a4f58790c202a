//! The subsystem "adviser".

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use quorate_advice::{SeriesHistory, codes::ADVISER_FAILING};
use quorate_duties::{
    BackupPart, ClusterSetting, HealthFinding, HealthReport, OwnedFile, Severity, SpaceUse,
    Subsystem, UnsafeStep,
};
use quorate_etcd_api::backend::Backend;

use crate::MemberAdviser;

/// An adviser that has not ticked for so long has stopped.
const STOPPED_AFTER: Duration = Duration::from_mins(1);

const FILES: &[OwnedFile] = &[OwnedFile {
    path: "advice",
    when_damaged: "Damaged data is dropped, and the adviser learns it again.",
}];

/// The adviser holds the member, which owns the registry, so this holds it weakly.
pub(crate) struct AdviserDuties {
    adviser: Weak<MemberAdviser>,
    /// The last findings, which are reported while a tick holds the adviser.
    found: Mutex<Vec<HealthFinding>>,
}

impl AdviserDuties {
    pub(crate) fn new(adviser: &Arc<MemberAdviser>) -> Arc<Self> {
        Arc::new(Self { adviser: Arc::downgrade(adviser), found: Mutex::default() })
    }
}

impl Subsystem for AdviserDuties {
    fn name(&self) -> &'static str {
        "adviser"
    }

    fn examine(&self, report: &mut HealthReport) {
        let Some(this) = self.adviser.upgrade() else { return };
        let me = this.handle.identity().member_id;
        let leads = this.handle.status().leader.is_none_or(|leader| leader == me);
        if let Some(fresh) = this.adviser.try_lock().map(|adviser| adviser.doctor(leads)) {
            *self.found.lock() = fresh;
        }
        report.check("symptoms and forecasts", self.found.lock().clone());
        let ticked = this.vitals.lock().as_ref().map_or(this.began.0, |(at, _)| *at);
        let stopped =
            (this.runtime.elapsed(ticked) > STOPPED_AFTER).then(|| "has stopped".to_owned());
        let unwritten = this.write_error.lock().clone();
        let unwritten = unwritten.map(|error| format!("cannot write its files: {error}"));
        let failure = |it| ADVISER_FAILING.finding(Severity::Warning, format!("The adviser {it}."));
        report.check("the adviser", stopped.into_iter().chain(unwritten).map(failure));
    }

    fn check_member_loss(&self, _: u64) -> Result<(), UnsafeStep> {
        Ok(())
    }

    fn space(&self) -> Option<SpaceUse> {
        let remedy = "The history takes at most this much; --advice off keeps none.".into();
        Some(SpaceUse { used_bytes: SeriesHistory::FILE_BYTES, remedy })
    }

    fn files(&self) -> &'static [OwnedFile] {
        FILES
    }

    fn backup(&self) -> Option<BackupPart> {
        None
    }

    fn settings(&self) -> Vec<ClusterSetting> {
        Vec::new()
    }
}
