//! At a site's leader, collects the findings of all members for the parent.

use std::{sync::Arc, time::Duration};

use quorate_duties::{HealthFinding, ProcessHealth};
use quorate_etcd_api::{backend::Backend, examination::REPORT_QUESTION};
use quorate_sites::report::SiteReport;

use crate::SiteDriver;

/// The pause between two collections.
const COLLECTION_INTERVAL: Duration = Duration::from_secs(2);
/// How soon a new leader makes its first collection.
const LEADER_POLL: Duration = Duration::from_millis(250);
/// An older collection is not sent. The parent then calls the site's health unknown.
const COLLECTION_LIFE: Duration = Duration::from_secs(20);

impl SiteDriver {
    /// Runs beside the exchange, so that a member that hangs delays no renewal.
    pub(crate) async fn collect_findings(self: Arc<Self>) {
        while self.parent.is_some() {
            let begun = self.runtime.now();
            let findings = if self.leads() { self.ask_members().await } else { None };
            let pause = if findings.is_some() { COLLECTION_INTERVAL } else { LEADER_POLL };
            if let Some(findings) = findings {
                *self.collected.lock() = Some((SiteReport::of(findings), begun));
            }
            self.runtime.sleep(pause).await;
        }
    }

    /// The report for the next renewal.
    pub(crate) fn own_report(&self) -> Option<SiteReport> {
        let (report, collected_at) = self.collected.lock().clone()?;
        (self.runtime.elapsed(collected_at) < COLLECTION_LIFE).then_some(report)
    }

    /// `None` without this member's own findings. They cover the members that do not answer.
    async fn ask_members(&self) -> Option<Vec<HealthFinding>> {
        let members = self.handle.members();
        let own_id = self.handle.identity().member_id;
        let mut findings = Vec::new();
        for member in &members {
            let answer = self.handle.examine_peer(member.id, REPORT_QUESTION).await;
            let process = answer.and_then(|it| serde_json::from_slice::<ProcessHealth>(&it).ok());
            match process.filter(|process| process.member == member.id) {
                Some(process) => findings.extend(process.health.findings.into_iter().map(|it| {
                    let what = format!("{}: {}", member.name, it.what);
                    HealthFinding { what, ..it }
                })),
                None if member.id == own_id => return None,
                None => {}
            }
        }
        Some(findings)
    }
}
