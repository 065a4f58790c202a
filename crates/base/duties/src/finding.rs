//! Findings, and the report that collects them.

use serde::{Deserialize, Serialize};

/// A kind of trouble. Its name is promised: alerts and scripts match it.
#[derive(Debug, PartialEq, Eq)]
pub struct FindingCode {
    /// The name that `quorate explain` takes, in kebab case.
    pub name: &'static str,
    /// The problem and its consequences, in one or two sentences.
    pub meaning: &'static str,
    /// The operator's remedy, with the commands.
    pub remedy: &'static str,
}

/// The urgency of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Worth knowing; nothing needs to be done now.
    Note,
    /// Service continues, but will degrade unless the operator acts.
    Warning,
    /// Requests fail or data is at risk now, or after one more failure.
    Critical,
}

/// One piece of trouble. It holds no value, password or key material.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthFinding {
    /// The name of its [`FindingCode`]. Release 0.1.4 sends none.
    #[serde(default = "older_release")]
    pub code: String,
    /// The urgency.
    pub severity: Severity,
    /// The observation, as a sentence with names and figures.
    pub what: String,
    /// The action to take.
    pub remedy: String,
}

fn older_release() -> String {
    crate::codes::process::OLDER_RELEASE.name.to_owned()
}

impl Severity {
    /// Its name in output and in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Note => "note",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

impl FindingCode {
    /// A finding of this kind, with the kind's remedy.
    pub fn finding(&self, severity: Severity, what: impl Into<String>) -> HealthFinding {
        let code = self.name.to_owned();
        let remedy = self.remedy.to_owned();
        HealthFinding { code, severity, what: what.into(), remedy }
    }
}

impl HealthFinding {
    /// Replaces the kind's remedy by one that fits this case.
    #[must_use]
    pub fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..self }
    }
}

/// The subjects that one process has examined, and its findings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// The things that were examined, as short noun phrases: "majorities of regions".
    pub checked: Vec<String>,
    /// The trouble.
    pub findings: Vec<HealthFinding>,
}

impl HealthReport {
    /// Records that `subject` was examined, with its findings, if any.
    pub fn check(&mut self, subject: &str, findings: impl IntoIterator<Item = HealthFinding>) {
        if !self.checked.iter().any(|known| known == subject) {
            self.checked.push(subject.to_owned());
        }
        self.findings.extend(findings);
    }
}

/// A duration in the unit that suits it, for findings.
pub fn span_text(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", (seconds + 30) / 60),
        7200..169_200 => format!("{} h", (seconds + 1800) / 3600),
        _ => format!("{} days", seconds.saturating_add(43_200) / 86_400),
    }
}
