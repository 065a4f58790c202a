//! Accountable mode as a [`Subsystem`]: its findings, files and disk space.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_duties::{
    BackupPart, ClusterSetting, HealthFinding, HealthReport, OwnedFile, Severity, SpaceUse,
    Subsystem, UnsafeStep,
    codes::{damage, members, process},
};

use crate::codes;

/// The accountant's status at its last tick: a copy, because the thread holds its own lock across
/// syncs.
#[derive(Clone, Debug, Default)]
pub(super) struct AccountStatus {
    /// One sentence for each member whose misdeed is proved.
    pub(super) misdeeds: Vec<String>,
    pub(super) is_key_revoked: bool,
    /// The cluster has had a leader for longer than a start takes, but has not fixed the mode.
    pub(super) is_mode_unfixed: bool,
    /// The restored backup had certified commits, and they are not on again yet.
    pub(super) awaits_certified_commits: bool,
    /// Under certified commits: the cluster has a leader, but no entry was certified for seconds.
    pub(super) lacks_certificate: bool,
    /// Under certified commits: the log differs from one that this member has signed.
    pub(super) has_diverged: bool,
    pub(super) journal_bytes: u64,
}

/// The journal, the proofs and this member's key.
#[derive(Debug)]
pub(super) struct AccountDuties(pub(super) Arc<Mutex<AccountStatus>>);

impl Subsystem for AccountDuties {
    fn name(&self) -> &'static str {
        "accountable"
    }

    fn examine(&self, report: &mut HealthReport) {
        let last_status = self.0.lock().clone();
        let proved =
            |what| -> HealthFinding { damage::MISDEED_PROVED.finding(Severity::Critical, what) };
        report.check("proofs of misdeeds", last_status.misdeeds.into_iter().map(proved));
        let revoked = last_status.is_key_revoked.then(|| {
            let what = "This member's signing key was revoked or replaced.";
            codes::SIGNING_KEY_REVOKED.finding(Severity::Critical, what)
        });
        let unfixed = last_status.is_mode_unfixed.then(|| {
            let what = "The cluster has a leader, but no registry of signing keys.";
            codes::MODE_NOT_FIXED.finding(Severity::Warning, what)
        });
        report.check("the signing key and its registry", revoked.into_iter().chain(unfixed));
        let uncertified = last_status.lacks_certificate.then(|| {
            let what = "No majority has signed this member's log, so its clients wait. If the \
                        other members serve, run `quorate ctl audit`, and replace this one.";
            members::NO_MAJORITY.finding(Severity::Critical, what)
        });
        let diverged = last_status.has_diverged.then(|| {
            let what = "This member's log differs from one that it has signed: a leader has lied, \
                        or its directory is an old copy. Run `quorate ctl audit`, and replace it.";
            members::LOG_CONFLICT.finding(Severity::Critical, what)
        });
        report.check("certificates of commits", uncertified.into_iter().chain(diverged));
        let awaited = last_status.awaits_certified_commits.then(|| {
            let what = "The restored backup had certified commits, so clients are refused until \
                        commits are certified again.";
            process::PROTECTION_OFF.finding(Severity::Critical, what).with_remedy(
                "Start a majority of the members: certified commits resume once they have a leader.",
            )
        });
        report.check("promised protections", awaited);
    }

    /// The peers keep a member's statements too, and no majority depends on a journal.
    fn check_member_loss(&self, _: u64) -> Result<(), UnsafeStep> {
        Ok(())
    }

    fn space(&self) -> Option<SpaceUse> {
        let remedy = "The journal of statements shrinks by itself.".to_owned();
        Some(SpaceUse { used_bytes: self.0.lock().journal_bytes, remedy })
    }

    fn files(&self) -> &'static [OwnedFile] {
        &[OwnedFile {
            path: "statements",
            when_damaged: "The member is replaced, and the journal is kept as statements.damaged.",
        }]
    }

    /// A restored cluster is a new one, and signs a new chain.
    fn backup(&self) -> Option<BackupPart> {
        None
    }

    fn settings(&self) -> Vec<ClusterSetting> {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_trouble_is_a_finding_with_its_code() {
        let duties = AccountDuties(Arc::default());
        let codes = || {
            let mut report = HealthReport::default();
            duties.examine(&mut report);
            assert_eq!(report.checked.len(), 4);
            report.findings.into_iter().map(|it| it.code).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(codes(), "");
        *duties.0.lock() = AccountStatus {
            misdeeds: vec!["m1 voted twice".into()],
            is_key_revoked: true,
            is_mode_unfixed: true,
            awaits_certified_commits: true,
            lacks_certificate: true,
            has_diverged: true,
            journal_bytes: 0,
        };
        assert_eq!(
            codes(),
            "misdeed-proved signing-key-revoked mode-not-fixed no-majority log-conflict \
             protection-off"
        );
    }
}
