//! `doctor`: the findings of every process of the cluster, merged.

mod checklist;
mod comparison;
mod data;
mod survey;

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_cli_common::CliError;
use quorate_duties::{
    ClockOffset, HealthFinding, HealthReport, ProcessHealth, Severity, clock_skew,
    codes::process::{CERTIFICATE_EXPIRED, CLOCK_SKEW, NOT_EXAMINED},
};
use quorate_etcd_client::Cause;
use quorate_sorted::SharedSort;
use serde::Serialize;

use self::{
    checklist::{ClusterFacts, UNSEEN},
    survey::Survey,
};
use crate::client::session::{CallError, Session};
use crate::print::{Shown, plain};

/// The time for which a critical finding must persist. Members that have just started connect and
/// elect a leader sooner.
const CRITICAL_AFTER: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The output of `doctor`.
#[derive(Debug, Default, Serialize)]
struct Diagnosis {
    checked: Vec<String>,
    /// The most urgent first.
    findings: Vec<MergedFinding>,
    /// Each process's whole report, by its name.
    processes: BTreeMap<String, ProcessHealth>,
    /// The error of each process without a report.
    unanswered: BTreeMap<String, String>,
    /// The given endpoints, by their members.
    #[serde(skip)]
    endpoints: BTreeMap<u64, String>,
}

#[derive(Debug, Serialize)]
struct MergedFinding {
    #[serde(flatten)]
    finding: HealthFinding,
    /// Empty for a finding of `doctor` itself.
    reported_by: Vec<String>,
}

/// `doctor`. It fails if a finding is critical, and for production also on a warning.
pub(crate) async fn run(
    session: &Session,
    is_full: bool,
    is_production: bool,
) -> Result<(), CliError> {
    let began = Instant::now();
    let mut diagnosis = loop {
        let diagnosis = Diagnosis::of(Survey::take(session).await?);
        if !diagnosis.is_critical() || began.elapsed() >= CRITICAL_AFTER {
            break diagnosis;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let hashes = data::compare_hashes(session, &diagnosis.processes, &diagnosis.endpoints).await;
    diagnosis.add_report(hashes, None);
    diagnosis.findings.shared_sort_by_key(|it| Reverse(it.finding.severity));
    let mut fails_from = Severity::Critical;
    if is_production {
        diagnosis.add_checklist(&ClusterFacts::ask(session).await);
        fails_from = Severity::Warning;
    }
    let fails = diagnosis.findings.iter().any(|it| it.finding.severity >= fails_from);
    let text = diagnosis.text();
    let text = if is_production { format!("{text}\n{UNSEEN}") } else { text };
    if is_full {
        session.show(&Shown(text, diagnosis))?;
    } else {
        // Every release prints this array as its JSON.
        session.show(&Shown(text, diagnosis.findings))?;
    }
    if fails { Err(CliError::Silent(1)) } else { Ok(()) }
}

impl Diagnosis {
    fn of(Survey { reports, mut clocks, unanswered, endpoints }: Survey) -> Self {
        let mut this = Self { endpoints, ..Self::default() };
        for (mut name, process) in reports {
            // etcd lets members share a name.
            if this.processes.contains_key(&name) {
                name = format!("{name} ({:x})", process.member);
            }
            this.add_report(process.health.clone(), Some(&name));
            if process.is_codes_only {
                let what =
                    "Only codes were reported, since the caller's permission cannot be checked.";
                let remedy = "The process's log has its findings in full.";
                this.add(
                    NOT_EXAMINED.finding(Severity::Note, what).with_remedy(remedy),
                    Some(&name),
                );
            }
            this.processes.insert(name, process);
        }
        this.add_report(comparison::examine(&this.processes), None);
        this.add_report(data::compare_revisions(&this.processes), None);
        for (name, CallError { text: why, cause, .. }) in unanswered {
            let what = format!("{name} gave no report: {why}");
            let finding = if cause == Cause::CertificateExpired {
                CERTIFICATE_EXPIRED.finding(Severity::Critical, what)
            } else {
                NOT_EXAMINED.finding(Severity::Warning, what)
            };
            this.add(finding, None);
            this.unanswered.insert(name, why);
        }
        // Members compare their clocks too, but not with joined stores.
        if !this.findings.iter().any(|it| it.finding.code == CLOCK_SKEW.name) {
            let among = clock_skew(&clocks);
            clocks.push(("this machine".to_owned(), ClockOffset::default()));
            let here =
                clock_skew(&clocks).map(|it| HealthFinding { severity: Severity::Note, ..it });
            among.or(here).into_iter().for_each(|skew| this.add(skew, None));
        }
        this.findings.shared_sort_by_key(|it| Reverse(it.finding.severity));
        this
    }

    fn add_checklist(&mut self, cluster: &ClusterFacts) {
        self.add_report(cluster.examine(), None);
        let processes = std::mem::take(&mut self.processes);
        for (name, process) in &processes {
            self.add_report(cluster.examine_process(process, processes.values()), Some(name));
        }
        self.processes = processes;
        self.findings.shared_sort_by_key(|it| Reverse(it.finding.severity));
    }

    fn add_report(&mut self, report: HealthReport, by: Option<&String>) {
        for subject in report.checked {
            if !self.checked.contains(&subject) {
                self.checked.push(subject);
            }
        }
        for finding in report.findings {
            self.add(finding, by);
        }
    }

    fn add(&mut self, finding: HealthFinding, by: Option<&String>) {
        match self.findings.iter_mut().find(|known| known.finding == finding) {
            Some(known) if by.is_some_and(|by| known.reported_by.contains(by)) => {}
            Some(known) => known.reported_by.extend(by.cloned()),
            None => {
                let reported_by = by.into_iter().cloned().collect();
                self.findings.push(MergedFinding { finding, reported_by });
            }
        }
    }

    fn is_critical(&self) -> bool {
        self.findings.iter().any(|it| it.finding.severity == Severity::Critical)
    }

    fn text(&self) -> String {
        if self.findings.is_empty() {
            let names = self.processes.keys().cloned().collect::<Vec<_>>().join(", ");
            let names = plain(&names);
            let checked = plain(&self.checked.join(", "));
            return format!("Nothing is wrong, as far as {names} can see.\nChecked: {checked}.");
        }
        let lines = self.findings.iter().map(|MergedFinding { finding, reported_by }| {
            let HealthFinding { code, severity, what, remedy } = finding;
            let by = if reported_by.is_empty() { "" } else { ", from " };
            let head =
                format!("{}: {what} [{code}{by}{}]", severity.name(), reported_by.join(", "));
            format!("{}\n  {}", plain(&head), plain(remedy))
        });
        lines.collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use quorate_duties::codes::members::MEMBER_DOWN;

    use super::*;

    fn report(name: &str, findings: &[HealthFinding]) -> (String, ProcessHealth) {
        let mut process = ProcessHealth::default();
        process.health.check("peers", findings.to_vec());
        (name.to_owned(), process)
    }

    #[test]
    fn healthy_cluster_lists_what_was_checked() {
        let survey =
            Survey { reports: vec![report("a", &[]), report("b", &[])], ..Survey::default() };
        let text = Diagnosis::of(survey).text();
        assert_eq!(text, "Nothing is wrong, as far as a, b can see.\nChecked: peers.");
    }

    #[test]
    fn equal_findings_are_merged_and_silence_is_a_finding() {
        let down =
            [MEMBER_DOWN.finding(Severity::Critical, "c\x1b is down.").with_remedy("Start it.")];
        let reports = vec![report("a", &down), report("b", &down)];
        let unanswered = vec![("c".to_owned(), CallError::unanswered("refused".to_owned()))];
        let diagnosis = Diagnosis::of(Survey { reports, unanswered, ..Survey::default() });
        let expected = "critical: c\u{fffd} is down. [member-down, from a, b]\n  Start it.\n\
                        warning: c gave no report: refused [not-examined]\n";
        assert!(diagnosis.is_critical() && diagnosis.text().starts_with(expected));
    }

    #[test]
    fn finding_of_the_last_release_gets_a_code() {
        let old = r#"{"severity":"note","what":"a","remedy":"b"}"#;
        assert_eq!(serde_json::from_str::<HealthFinding>(old).unwrap().code, "older-release");
    }
}
