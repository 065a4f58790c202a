//! The subsystem "keys" of a Byzantine-safe member.

use std::sync::{Arc, Weak};

use quorate_bft::{Member, Refusal};
use quorate_duties::{
    BackupPart, ClusterSetting, FindingCode, HealthFinding, HealthReport, OwnedFile, SettingOrigin,
    Severity, SpaceUse, Subsystem, UnsafeStep,
    codes::{
        damage::MISDEED_PROVED,
        members::{ENTRIES_LOST, MEMBER_DOWN, NO_MAJORITY, PEER_REFUSED, QUOTA_ALARM, QUOTA_LOW},
        process::{CLOCK_SKEW, PROTECTION_OFF},
    },
    span_text,
};
use quorate_etcd_api::{backend::Backend, examination::examine_key_space};
use quorate_etcd_member::quota_text;
use quorate_etcd_signed::wire::LEVEL_SETTING;

use crate::{
    members::{FEATURE_LEVEL, is_finalized},
    shared::{BftHandle, Shared},
};

const FILES: &[OwnedFile] = &[OwnedFile {
    path: "bft",
    when_damaged: "The member stops. Remove it, and add a new one with an empty directory.",
}];

/// The lead of the agreed time over this member's clock that is reported.
const TIME_AHEAD_MS: u64 = 5_000;
const REPLACE: &str = "add a member with a new name and key, then remove the old one.";
const LOST_QUORUM: &str = "If they are lost for good, stop the others, run `quorate backup save DIR \
    --data-dir SURVIVORS`, and restore that with `--consensus bft`.";

const FREE_THE_DISKS: &str = "That member's disk is full. Give it space, or delete keys and run \
    `quorate ctl compaction REVISION`; the alarm then clears by itself.";
const SIGN: &str = " Give these commands a user's key with --signing-key-file.";
const LACKS_NONCE: &str = "Release 0.1.4 bootstrapped this cluster, so the signatures of \
    an earlier cluster with the same keys count in it.";
const FINALIZE: &str = "Upgrade all members, and run `quorate ctl upgrade finalize 8` \
    with all of them in --endpoints.";

/// Whether neither the genesis nor the epoch of `members` gives signatures a nonce.
fn lacks_nonce(shared: &Shared, members: &[Member]) -> bool {
    shared.origin.lacks_nonce() && !is_finalized(members)
}

/// Logs at a start what the doctor reports later.
pub(crate) fn warn_without_nonce(shared: &Shared, members: &[Member]) {
    if lacks_nonce(shared, members) {
        tracing::warn!("{LACKS_NONCE} {FINALIZE}");
    }
}

fn make_room(handle: &BftHandle) -> String {
    format!(
        "Delete keys and run `quorate ctl compaction REVISION`, or raise the quota on at least {} \
         members with `quorate ctl settings set quota-backend-bytes SIZE`.",
        handle.report().faults_tolerated + 1
    )
}

fn lost_records() -> HealthFinding {
    let what = "The member started without votes or requests that it had signed. It catches up by \
                itself, but may have contradicted those votes.";
    ENTRIES_LOST.finding(Severity::Warning, what).with_remedy(
        "An older copy of its directory was put back, or its disk loses synced writes. Rule out \
         the disk, and restart the member to end this finding.",
    )
}

fn time_ahead(ahead_ms: u64) -> HealthFinding {
    let span = span_text(ahead_ms / 1000);
    let what = format!("The cluster's agreed time is {span} ahead of this member's clock.");
    CLOCK_SKEW.finding(Severity::Note, what).with_remedy(
        "Set this clock right if it is wrong. If the members' clocks were set back, leases run a \
         sixteenth slower until the clocks have caught up.",
    )
}

fn equivocated(name: &str) -> HealthFinding {
    let what = format!("{name} has sent two different signed blocks for one round.");
    MISDEED_PROVED.finding(Severity::Warning, what).with_remedy(format!("Replace it: {REPLACE}"))
}

fn revoked(name: &str) -> HealthFinding {
    let what = format!("The key of {name} is revoked, so it counts as one of the faulty members.");
    PEER_REFUSED.finding(Severity::Critical, what).with_remedy(format!("Replace it: {REPLACE}"))
}

fn still_accepted(name: &str) -> HealthFinding {
    let what = format!("The key of {name} is revoked, but the revocation is not in force here.");
    PROTECTION_OFF.finding(Severity::Critical, what).with_remedy(format!(
        "Members refuse no more keys than leaves them a quorum, and do not pass on a revocation of \
         their own key from --trusted-root-file. Replace the revoked members one at a time: \
         {REPLACE} Until then, try `quorate ctl audit revoke-key` at another member for the most \
         urgent key."
    ))
}

/// The member owns the registry, so this holds it weakly.
struct BftKeySpace(Weak<Shared>);

pub(crate) fn register(shared: &Arc<Shared>) {
    shared.metrics.subsystems.register(Arc::new(BftKeySpace(Arc::downgrade(shared))));
}

impl Subsystem for BftKeySpace {
    fn name(&self) -> &'static str {
        "keys"
    }

    fn examine(&self, report: &mut HealthReport) {
        let Some(handle) = self.0.upgrade().map(BftHandle) else { return };
        let needed = handle.members().len().saturating_sub(handle.report().faults_tolerated);
        examine_key_space(&handle, &handle.0.metrics, Some(needed), report);
        for finding in &mut report.findings {
            let is_default = |code: &FindingCode| finding.remedy == code.remedy;
            if is_default(&MEMBER_DOWN) {
                finding.remedy = format!("Start it. If its machine is lost, {REPLACE}");
            } else if finding.code == NO_MAJORITY.name {
                finding.remedy = format!("{} {LOST_QUORUM}", finding.remedy);
            } else if is_default(&QUOTA_LOW) {
                finding.remedy = make_room(&handle);
            } else if is_default(&QUOTA_ALARM) && !handle.reader().is_out_of_space() {
                finding.remedy = format!("{FREE_THE_DISKS}{SIGN}");
            } else if is_default(&QUOTA_ALARM) {
                finding.remedy = format!(
                    "If that member's disk is full, give it space. {} Then run `quorate ctl alarm \
                     disarm`: the quota's alarm does not clear by itself.{}",
                    make_room(&handle),
                    if handle.requires_signatures() { SIGN } else { "" }
                );
            }
        }
        let published = handle.0.published.lock();
        let has_lost_records = published.has_lost_records;
        let ahead_ms = published.time_ahead_ms;
        drop(published);
        report.check("lost votes", has_lost_records.then(lost_records));
        report.check("clocks", (ahead_ms > TIME_AHEAD_MS).then(|| time_ahead(ahead_ms)));
        let refusals = handle.report().refusals;
        let members = handle.members();
        let liars = members
            .iter()
            .filter(|it| refusals.contains_key(&(it.id, Refusal::Equivocation.name())));
        report.check("proposals", liars.map(|it| equivocated(&it.name)));
        let revocations = handle.0.revocations.lock();
        let refused = members.iter().filter(|it| revocations.in_force.contains(&it.id));
        report.check("revoked keys", refused.map(|it| revoked(&it.name)));
        let accepted = members.iter().filter(|it| revocations.waiting.contains(&it.id));
        report.check("revoked keys", accepted.map(|it| still_accepted(&it.name)));
        drop(revocations);
        let lacks_nonce = lacks_nonce(&handle.0, &handle.listed());
        let finding =
            || PROTECTION_OFF.finding(Severity::Warning, LACKS_NONCE).with_remedy(FINALIZE);
        report.check("the nonce of signatures", lacks_nonce.then(finding));
    }

    /// A membership change needs the approval of a quorum, in which each member has a whole copy.
    fn check_member_loss(&self, _: u64) -> Result<(), UnsafeStep> {
        Ok(())
    }

    fn space(&self) -> Option<SpaceUse> {
        let used_bytes = BftHandle(self.0.upgrade()?).status().file_bytes;
        let remedy = "Delete keys, and run `quorate ctl compaction REVISION`.".into();
        Some(SpaceUse { used_bytes, remedy })
    }

    fn files(&self) -> &'static [OwnedFile] {
        FILES
    }

    fn backup(&self) -> Option<BackupPart> {
        Some(BackupPart::Keys)
    }

    /// The values at this member, the quota that the members agree on, and the feature level once
    /// it is reached.
    fn settings(&self) -> Vec<ClusterSetting> {
        let Some(shared) = self.0.upgrade() else { return Vec::new() };
        let [quota, mode, retention] = shared.config.storage_settings(shared.own_settings());
        let value = quota_text(shared.published.lock().quota_bytes);
        let agreed = ClusterSetting { value, origin: SettingOrigin::Members, ..quota.clone() };
        let level = is_finalized(&shared.published.lock().members).then(|| ClusterSetting {
            name: LEVEL_SETTING.to_owned(),
            value: FEATURE_LEVEL.to_string(),
            flag: None,
            origin: SettingOrigin::Members,
        });
        [quota, mode, retention, agreed].into_iter().chain(level).collect()
    }
}
