//! What the doctor says of the retention record.

use std::time::Duration;

use quorate_cli_common::go;
use quorate_duties::{HealthFinding, Severity};
use quorate_etcd_archive::{
    codes::{ARCHIVE_DAMAGED, ARCHIVE_FLAGS_DIFFER, ARCHIVE_LOST},
    retention_record::{RetentionRecord, Terms},
};

/// The difference between a member's flags and the terms in force.
pub(super) fn of_flags(retention_record: &RetentionRecord, own: &Terms) -> Option<HealthFinding> {
    let terms = retention_record.terms.as_ref().filter(|terms| *terms != own)?;
    let flags = |terms: &Terms| {
        let retention = match terms.retention_ms {
            u64::MAX => "forever".to_owned(),
            ms => go::duration(Duration::from_millis(ms)),
        };
        let keys = match terms.recipients.as_str() {
            "" => "no --backup-encrypt-to".to_owned(),
            keys => format!("the keys {keys} in --backup-encrypt-to"),
        };
        [format!("--archive-to {}", terms.target), format!("--archive-retention {retention}"), keys]
    };
    let what = if own.has_target() {
        let pairs = flags(own).into_iter().zip(flags(terms)).filter(|(own, due)| own != due);
        let (own, due): (Vec<_>, Vec<_>) = pairs.unzip();
        let [own, due] = [own, due].map(|flags| flags.join(" and "));
        format!("This member has {own}, but the cluster's retention record has {due}.")
    } else {
        format!(
            "This member has no --archive-to, so nothing is archived while it leads, but the \
             cluster's retention record requires an archive in {}.",
            terms.target
        )
    };
    Some(ARCHIVE_FLAGS_DIFFER.finding(Severity::Warning, what))
}

/// The losses and the damage, which only the leader reports.
pub(super) fn of_target(
    retention_record: &RetentionRecord,
) -> impl Iterator<Item = HealthFinding> + use<> {
    let keys = &retention_record.keys.lost;
    let regions = &retention_record.regions.lost;
    let of_keys = keys.first().zip(keys.last()).map(|(first, last)| {
        let from = first.from.revision;
        let to = last.to.revision;
        format!("etcd's keys between revision {from} and {to}")
    });
    let of_regions = (!regions.is_empty()).then(|| "the regions".to_owned());
    let parts: Vec<_> = of_keys.into_iter().chain(of_regions).collect();
    let lost = (!parts.is_empty()).then(|| {
        let what = format!(
            "The archive has lost restore points of {} that it must keep; `quorate ctl archive \
             status` lists them.",
            parts.join(", and of ")
        );
        ARCHIVE_LOST.finding(Severity::Warning, what)
    });
    let damaged = retention_record.unaccepted_damage().next().map(|first| {
        let what = match retention_record.unaccepted_damage().count() {
            1 => format!("The archive's object {first} is damaged or incomplete."),
            count => format!("{count} objects of the archive are damaged, such as {first}."),
        };
        ARCHIVE_DAMAGED.finding(Severity::Warning, what)
    });
    lost.into_iter().chain(damaged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finding_names_only_the_flags_that_differ() {
        let terms = |retention_ms| Terms::new("archive", retention_ms, String::new());
        let retention_record =
            RetentionRecord { terms: Some(terms(u64::MAX)), ..RetentionRecord::default() };
        let what = |own: &Terms| of_flags(&retention_record, own).map(|it| it.what);
        assert_eq!(what(&terms(u64::MAX)), None);
        assert_eq!(
            what(&terms(2000)).unwrap(),
            "This member has --archive-retention 2s, but the cluster's retention record has \
             --archive-retention forever."
        );
        assert!(what(&Terms::default()).unwrap().contains("no --archive-to"));
    }
}
