//! The findings that show only when the processes' reports are laid side by side.

use std::collections::BTreeMap;

use quorate_duties::{
    BackupPart, HealthFinding, HealthReport, ProcessHealth, SettingOrigin,
    Severity::Warning,
    codes::{members::NO_REDUNDANCY, process::MEMBERS_DIFFER},
};
use quorate_raft::NodeId;

type Processes = BTreeMap<String, ProcessHealth>;

/// A member that does not report this flag is of a release without that protection.
const PROTECT_RETENTION: &str = "protect-retention";

/// Compares the reports. A process that lacks a value, as of an earlier release, is left out.
pub(super) fn examine(processes: &Processes) -> HealthReport {
    let mut settings = Values::default();
    let mut flags = Values::default();
    for (name, process) in processes {
        // Beside the agreed quota, a Byzantine-safe member reports its own.
        for row in process.settings.iter().filter(|it| it.origin != SettingOrigin::Members) {
            settings.add(&row.name, &row.value, name);
        }
        // A witness serves no keys, so only its peer port matters.
        let is_witness = NodeId(process.member).is_witness();
        for (flag, value) in &process.uniform_flags {
            if !is_witness || flag.starts_with("peer-") {
                flags.add(flag, value, name);
            }
        }
        let serves_keys = !is_witness && process.backup_parts.contains(&BackupPart::Keys);
        if serves_keys && !process.uniform_flags.contains_key(PROTECT_RETENTION) {
            flags.add(PROTECT_RETENTION, "false", name);
        }
    }
    let mut report = HealthReport::default();
    let remedy = "Run `quorate ctl settings set` while all members are up and in --endpoints.";
    settings.report("settings of all members", "The setting ", remedy, &mut report);
    let remedy = "Give all of them the same flag, and restart them one at a time.";
    flags.report("protecting flags of all members", "--", remedy, &mut report);
    report.findings.extend(lone_store(processes));
    report
}

/// The names of the processes, by a setting and their value of it.
#[derive(Default)]
struct Values<'a>(BTreeMap<&'a str, BTreeMap<&'a str, Vec<&'a str>>>);

impl<'a> Values<'a> {
    fn add(&mut self, setting: &'a str, value: &'a str, process: &'a str) {
        self.0.entry(setting).or_default().entry(value).or_default().push(process);
    }

    fn report(&self, subject: &str, prefix: &str, remedy: &str, report: &mut HealthReport) {
        for (setting, values) in &self.0 {
            let held = values.iter().map(|(it, names)| format!("{it} at {}", names.join(", ")));
            let what = format!("{prefix}{setting} is {}.", held.collect::<Vec<_>>().join("; "));
            let differs = || MEMBERS_DIFFER.finding(Warning, what).with_remedy(remedy);
            report.check(subject, (values.len() > 1).then(differs));
        }
    }
}

/// A store cannot tell whether it is alone in a cluster whose other data is replicated.
fn lone_store(processes: &Processes) -> Option<HealthFinding> {
    let mut stores = processes.iter().filter(|it| it.1.backup_parts.contains(&BackupPart::Regions));
    let (name, store) = stores.next()?;
    let reported = processes.values().filter(|it| !it.backup_parts.is_empty()).count();
    let is_alone = stores.next().is_none() && store.joined_stores.is_empty();
    (is_alone && reported > 1 && reported == store.members.len()).then(|| {
        let what = format!("Only {name} has a store, so every region is lost with it.");
        NO_REDUNDANCY.finding(Warning, what).with_remedy("Start the other members with --tikv.")
    })
}

#[cfg(test)]
mod tests {
    use quorate_duties::{ClusterSetting, ListedMember};

    use super::*;

    fn found(change: impl Fn(&str, &mut ProcessHealth)) -> Vec<String> {
        let process = |name: &str| {
            let members = vec![ListedMember::default(); 3];
            let backup_parts = [BackupPart::Keys].into();
            let mut process = ProcessHealth { members, backup_parts, ..ProcessHealth::default() };
            change(name, &mut process);
            (name.to_owned(), process)
        };
        let report = examine(&["a", "b", "c"].into_iter().map(process).collect());
        report.findings.into_iter().map(|it| it.what).collect()
    }

    #[test]
    fn member_with_another_value_is_named() {
        let row = |value: &str, origin| ClusterSetting {
            name: "quota".into(),
            value: value.into(),
            flag: None,
            origin,
        };
        let found = found(|name, process| {
            let own = row(if name == "c" { "1" } else { "2" }, SettingOrigin::Cluster);
            process.settings = vec![own, row("2", SettingOrigin::Members)];
            process.uniform_flags.insert("cors".into(), "set".into());
            if name != "c" {
                process.uniform_flags.insert("auth".into(), (name == "a").to_string());
            }
        });
        let expected =
            ["The setting quota is 1 at c; 2 at a, b.", "--auth is false at b; true at a."];
        assert_eq!(found, expected);
    }

    #[test]
    fn member_of_an_earlier_release_protects_no_retention() {
        let with = |value: &str, part| {
            found(|name, process| {
                if name == "c" {
                    process.backup_parts = [part].into();
                    process.members.clear();
                } else {
                    process.uniform_flags.insert(PROTECT_RETENTION.into(), value.into());
                }
            })
        };
        let differs = "--protect-retention is false at c; true at a, b.";
        assert_eq!(with("true", BackupPart::Keys), [differs]);
        assert!(with("false", BackupPart::Keys).is_empty());
        assert!(with("true", BackupPart::Regions).is_empty());
    }

    #[test]
    fn lone_store_is_named_once_all_members_have_reported() {
        let with = |stores: &str, silent: &str| {
            found(|name, process| {
                process.backup_parts.extend(stores.contains(name).then_some(BackupPart::Regions));
                process.backup_parts.retain(|_| name != silent);
            })
        };
        assert_eq!(with("b", ""), ["Only b has a store, so every region is lost with it."]);
        assert!(with("abc", "").is_empty() && with("b", "c").is_empty());
    }
}
