//! The layer of sites as a subsystem of the process. `quorate_sites::health` makes the findings.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use quorate_duties::{
    BackupPart, ClusterSetting, HealthReport, OwnedFile, SpaceUse, Subsystem, UnsafeStep,
};
use quorate_etcd_api::backend::{Backend, ServerError};
use quorate_rpc::metrics::MetricsPage;
use quorate_sites::{
    AdminReply, fleet,
    health::{self, LinkFailure, LinkFault, ParentObservations},
    parent::{self, SilenceWatch},
    report,
};
use quorate_tasks::Moment;

use crate::SiteDriver;

/// How often the findings are made anew.
const EXAMINATION_INTERVAL: Duration = Duration::from_secs(1);
/// A refused call is reported for so long. A site that is refused calls four times a second.
const REFUSAL_MEMORY: Duration = Duration::from_secs(10);
/// The most sites whose refusals are remembered. Any caller may name a site.
const REFUSED_SITES_MAX: usize = 1024;

/// What this member has seen beside the replicated state.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    /// At a site: why the last exchange or probe failed.
    pub(crate) failure: Option<LinkFailure>,
    /// When a certificate was last refused.
    certificate_refused: Option<Moment>,
    /// At a parent: the sites' silence.
    pub(crate) watch: SilenceWatch,
    /// At a parent: the last refused call of each site.
    refusals: BTreeMap<String, (LinkFailure, Moment)>,
    report: HealthReport,
    /// At a parent: the status at the last examination, for the metrics.
    examined: Arc<AdminReply>,
}

impl Observed {
    /// Notes how a call to the parent ended.
    pub(crate) fn note_exchange(&mut self, now: Moment, failure: Option<LinkFailure>) {
        let is_recent = |at| now.since(at) < REFUSAL_MEMORY;
        match failure.as_ref().map(|failure| failure.fault) {
            // A parent that refuses a certificate may close the connection before its alert is read.
            Some(LinkFault::Unreachable) if self.certificate_refused.is_some_and(is_recent) => {
                return;
            }
            fault => {
                self.certificate_refused = (fault == Some(LinkFault::Certificate)).then_some(now);
            }
        }
        self.failure = failure;
    }

    /// Notes how a call of a site ended.
    pub(crate) fn note_call(
        &mut self,
        now: Moment,
        site: &str,
        refusal: Option<(LinkFault, String)>,
    ) {
        let refusals = &mut self.refusals;
        match refusal {
            Some(_) if refusals.len() >= REFUSED_SITES_MAX && !refusals.contains_key(site) => None,
            Some((fault, text)) => {
                refusals.insert(site.to_owned(), (LinkFailure { fault, text }, now))
            }
            None => refusals.remove(site),
        };
    }

    /// The recent refusals, apart from those after which another member has accepted the site.
    fn failures(&self, now: Moment, status: &AdminReply) -> Vec<(String, LinkFailure)> {
        let has_renewed_within = |name: &String, age: Duration| {
            let found = status.sites.binary_search_by(|site| site.name.cmp(name));
            let site = found.ok().and_then(|at| status.sites.get(at));
            site.is_some_and(|it| {
                Duration::from_millis(status.now_ms.abs_diff(it.renewed_ms)) < age
            })
        };
        let standing = self.refusals.iter().filter(|(site, (failure, at))| {
            failure.fault != LinkFault::Refused || !has_renewed_within(site, now.since(*at))
        });
        standing.map(|(site, (failure, _))| (site.clone(), failure.clone())).collect()
    }
}

impl SiteDriver {
    /// The driver as a subsystem. It does not keep the driver alive.
    pub fn subsystem(self: &Arc<Self>) -> Arc<dyn Subsystem> {
        Arc::new(SiteDuties(Arc::downgrade(self)))
    }

    /// A function that writes a parent's metrics. It does not keep the driver alive.
    pub fn collector(self: &Arc<Self>) -> impl Fn(&mut MetricsPage) + Send + use<> {
        let driver = Arc::downgrade(self);
        move |page| {
            let Some(driver) = driver.upgrade() else { return };
            let examined = Arc::clone(&driver.observed.lock().examined);
            crate::metrics::write(page, &examined);
        }
    }

    /// The applied state of a parent or a site, with this member's observations.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn status(&self) -> Result<AdminReply, ServerError> {
        Ok(self.examine()?.0)
    }

    fn examine(&self) -> Result<(AdminReply, HealthReport), ServerError> {
        let now_ms = self.runtime.wall_ms();
        let (mut status, reports) =
            self.look(|view| (parent::status(view, now_ms), report::all(view)))?;
        let is_full = self.handle.reader().is_out_of_space();
        let observed = self.observed.lock();
        status.link_error = observed.failure.clone().map_or_default(|it| it.text);
        let mut report = HealthReport::default();
        if self.parent.is_some() {
            health::examine_site(&status, observed.failure.as_ref(), &mut report);
        } else if status.link.is_some() {
            let text = "this member runs without --site-parent".to_owned();
            let failure = LinkFailure { fault: LinkFault::Unreachable, text };
            health::examine_site(&status, Some(&failure), &mut report);
        } else {
            let failures = observed.failures(self.runtime.now(), &status);
            let seen = ParentObservations { watch: &observed.watch, is_full, failures: &failures };
            health::examine_parent(&status, seen, &mut report);
            status.fleet = fleet::survey(&status, reports, seen);
            fleet::examine(&status.fleet, now_ms, &mut report);
        }
        Ok((status, report))
    }

    /// Keeps the findings current, so that an examination reads no disk.
    pub(crate) async fn keep_report(self: Arc<Self>) {
        loop {
            self.runtime.rest(EXAMINATION_INTERVAL).await;
            // A restored parent has no sites, and learns of them only from their calls.
            let is_called = {
                let refusals = &mut self.observed.lock().refusals;
                refusals.retain(|_, (_, at)| self.runtime.elapsed(*at) < REFUSAL_MEMORY);
                !refusals.is_empty()
            };
            let is_concerned = is_called || self.parent.is_some() || self.handle.has_sites();
            let is_idle = self.handle.is_witness() || !is_concerned;
            let examined = if is_idle { Ok(Default::default()) } else { self.examine() };
            // A state that cannot be read is damage, which its own subsystem reports.
            let Ok((status, report)) = examined else { continue };
            let mut observed = self.observed.lock();
            observed.examined = Arc::new(status);
            observed.report = report;
        }
    }
}

struct SiteDuties(Weak<SiteDriver>);

/// The state of sites is a table of the key space, whose subsystem answers for its copies, its
/// space and its files.
impl Subsystem for SiteDuties {
    fn name(&self) -> &'static str {
        "sites"
    }

    fn examine(&self, report: &mut HealthReport) {
        let Some(driver) = self.0.upgrade() else { return };
        let HealthReport { checked, findings } = driver.observed.lock().report.clone();
        for subject in &checked {
            report.check(subject, None);
        }
        report.findings.extend(findings);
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

#[cfg(test)]
mod tests {
    use quorate_sites::SiteRecord;

    use super::*;

    #[test]
    fn closed_connection_does_not_hide_a_refused_certificate() {
        let mut observed = Observed::default();
        let mut report_after = |fault: Option<LinkFault>| {
            observed.note_exchange(
                Moment::default(),
                fault.map(|fault| LinkFailure { fault, text: String::new() }),
            );
            observed.failure.as_ref().map(|failure| failure.fault)
        };
        let certificate = Some(LinkFault::Certificate);
        let unreachable = Some(LinkFault::Unreachable);
        assert_eq!(report_after(certificate), certificate);
        assert_eq!(report_after(unreachable), certificate);
        assert_eq!(report_after(None), None);
        assert_eq!(report_after(unreachable), unreachable);
    }

    #[test]
    fn refusal_ends_when_the_site_renews_at_another_member() {
        let mut observed = Observed::default();
        let refused_at = Moment::default();
        observed.note_call(refused_at, "a", Some((LinkFault::Refused, String::new())));
        observed.note_call(refused_at, "b", Some((LinkFault::HeldBack, String::new())));
        let standing = |renewed_ms| -> Vec<String> {
            let site = |name: &str| SiteRecord { name: name.into(), renewed_ms, ..<_>::default() };
            let sites = vec![site("a"), site("b")];
            let status = AdminReply { now_ms: 60_000, sites, ..<_>::default() };
            let failures = observed.failures(refused_at + Duration::from_secs(5), &status);
            failures.into_iter().map(|(site, _)| site).collect()
        };
        assert_eq!(standing(54_000), ["a", "b"]);
        assert_eq!(standing(56_000), ["b"]);
    }

    #[test]
    fn refused_sites_are_bounded_and_forgotten_after_a_success() {
        let mut observed = Observed::default();
        let refusal = |text: &str| Some((LinkFault::Refused, text.to_owned()));
        for site in 0..=REFUSED_SITES_MAX {
            observed.note_call(Moment::default(), &site.to_string(), refusal("first"));
        }
        assert_eq!(observed.refusals.len(), REFUSED_SITES_MAX);
        observed.note_call(Moment::default(), "0", refusal("second"));
        assert_eq!(observed.refusals["0"].0.text, "second");
        observed.note_call(Moment::default(), "0", None);
        observed.note_call(Moment::default(), "new", refusal("third"));
        assert!(observed.refusals.contains_key("new") && !observed.refusals.contains_key("0"));
    }
}
