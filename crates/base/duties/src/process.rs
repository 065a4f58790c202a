//! The report that a server process serves.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{BackupPart, ClusterSetting, HealthFinding, HealthReport, SpaceUse, SubsystemRegistry};

/// The call of `quorate.Advice/Read` that asks for a [`ProcessHealth`].
pub const HEALTH_CALL: &str = "\"health\"";
/// The call that asks for [its codes only](ProcessHealth::codes_only), and needs no user.
pub const HEALTH_CODES_CALL: &str = "\"health_codes\"";

/// All that one process's registry knows. It travels as JSON, and fields are only added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessHealth {
    /// The member's id; 0 for a store that is not a member.
    pub member: u64,
    /// The process's wall clock, in milliseconds since 1970.
    pub clock_ms: u64,
    /// The caller's permission could not be checked, so only codes and severities are given.
    pub is_codes_only: bool,
    /// The examined subjects and the findings.
    pub health: HealthReport,
    /// What its configuration lacks for production. Release 0.2.0 sends none.
    pub checklist: Option<HealthReport>,
    /// The parts that a whole backup must have.
    pub backup_parts: BTreeSet<BackupPart>,
    /// The replicated settings.
    pub settings: Vec<ClusterSetting>,
    /// The flags that all processes should agree in, by name. Release 0.3.0 sends none.
    pub uniform_flags: BTreeMap<String, String>,
    /// Each subsystem's share of the disk.
    pub space: BTreeMap<String, SpaceUse>,
    /// Each subsystem's paths, with the consequences of damage to them.
    pub files: BTreeMap<String, BTreeMap<String, String>>,
    /// The cluster's members, as this process knows them.
    pub members: Vec<ListedMember>,
    /// The ids of the stores that are not members.
    pub joined_stores: Vec<u32>,
    /// How far its key space has come. A process without keys, and release 0.5.0, send none.
    pub applied: Option<AppliedState>,
}

/// One state of a member's key space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AppliedState {
    /// The id of its cluster.
    pub cluster: u64,
    /// The last entry of the log that it holds.
    pub index: u64,
    /// Its revision.
    pub revision: i64,
    /// Whether authentication is on.
    pub has_auth: bool,
}

/// A member that can be asked for its own report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedMember {
    /// Its id.
    pub id: u64,
    /// Its name, or its peer URLs before its first start.
    pub name: String,
    /// The URLs at which it serves clients.
    pub client_urls: Vec<String>,
}

impl ProcessHealth {
    /// The part that the registry knows.
    pub fn of(registry: &SubsystemRegistry) -> Self {
        let mut process = Self {
            health: registry.examine(),
            checklist: registry.checklist(),
            backup_parts: registry.backup_parts(),
            settings: registry.settings(),
            uniform_flags: registry.uniform_flags.get().cloned().unwrap_or_default(),
            ..Self::default()
        };
        for subsystem in registry.all() {
            let name = subsystem.name();
            process.space.extend(subsystem.space().map(|space| (name.to_owned(), space)));
            for file in subsystem.files() {
                let files = process.files.entry(name.to_owned()).or_default();
                files.insert(file.path.to_owned(), file.when_damaged.to_owned());
            }
        }
        process
    }

    /// Keeps only information that `/metrics` exposes without authentication: each finding becomes
    /// its code's general text. A finding whose code `registry` does not know is dropped.
    #[must_use]
    pub fn codes_only(self, registry: &SubsystemRegistry) -> Self {
        let general = |it: &HealthFinding| {
            registry.find_code(&it.code).map(|code| code.finding(it.severity, code.meaning))
        };
        let findings = self.health.findings.iter().filter_map(general).collect();
        let health = HealthReport { checked: self.health.checked, findings };
        let member = self.member;
        let clock_ms = self.clock_ms;
        Self { member, clock_ms, is_codes_only: true, health, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BackgroundTask, FindingCode, Severity, codes::members::MEMBER_DOWN};

    #[test]
    fn codes_only_drops_every_particular() {
        let registry = SubsystemRegistry::default();
        registry.register(BackgroundTask::new("task", |report| {
            report.check("peers", [MEMBER_DOWN.finding(Severity::Note, "m7").with_remedy("m7")]);
        }));
        let members = vec![ListedMember { name: "m7".into(), ..ListedMember::default() }];
        let told = ProcessHealth { members, ..ProcessHealth::of(&registry) }.codes_only(&registry);
        assert!(!format!("{told:?}").contains("m7"));
        assert_eq!(
            told.health.findings,
            [MEMBER_DOWN.finding(Severity::Note, MEMBER_DOWN.meaning)]
        );
    }

    #[test]
    fn codes_only_keeps_the_findings_of_registered_extensions() {
        const ADDED: FindingCode = FindingCode { name: "added", meaning: "Meaning.", remedy: "" };
        let mut process = ProcessHealth::default();
        process.health.check("extension", [ADDED.finding(Severity::Note, "m7")]);
        let registry = SubsystemRegistry::default();
        assert_eq!(process.clone().codes_only(&registry).health.findings, []);
        registry.set_extension_codes(vec![&ADDED]);
        assert_eq!(
            process.codes_only(&registry).health.findings,
            [ADDED.finding(Severity::Note, ADDED.meaning)]
        );
    }
}
