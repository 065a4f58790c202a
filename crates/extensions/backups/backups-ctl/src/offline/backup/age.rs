//! `backup verify --max-age`: finds clusters whose backups have stopped.

use std::time::Duration;

use quorate_cli_common::go;

use super::{
    clusters::{Backup, backups},
    report::{Outcome, Report},
    rivals::may_be_rival,
    source::Source,
};
use crate::offline::archive::shown_time;

/// Checks the newest backup of each cluster, so that one which goes on does not cover for another;
/// or only the one that is `named`.
pub(super) fn check(
    source: &Source,
    named: Option<&str>,
    max_age: Duration,
    now_ms: u64,
    report: &mut Report,
) {
    let mut all = backups(source);
    let is_kept_as = |it: &Backup, name| {
        source.copies.iter().any(|copy| copy.name == it.name && copy.keep.as_deref() == Some(name))
    };
    all.retain(|it| named.is_none_or(|name| it.name == name || is_kept_as(it, name)));
    let is_newest = |own: &&Backup| {
        let is_later = |it: &&Backup| (it.end_ms(), &it.name) > (own.end_ms(), &own.name);
        !all.iter().filter(is_later).any(|it| it.continues(own) && !may_be_rival(&all, own, it))
    };
    let is_complete = |backup: &&Backup| {
        let mut copies = source.copies.iter().filter(|it| it.name == backup.name);
        copies.all(|it| it.gaps.is_empty() && !it.lacks_regions)
    };
    for last in all.iter().filter(is_newest) {
        // Copies of etcd's keys alone do not cover for the regions.
        let complete = all.iter().filter(is_complete).filter(|it| last.continues(it));
        let earlier = complete.max_by_key(|it| it.end_ms()).filter(|_| !is_complete(&last));
        let newest = earlier.unwrap_or(last);
        let Some(end_ms) = newest.end_ms() else {
            report.add(&newest.name, Outcome::Unchecked, "its age is not known".to_owned());
            continue;
        };
        // A time far ahead would hide the end of the backups for as long.
        let is_recent = Duration::from_millis(now_ms.abs_diff(end_ms)) <= max_age;
        let (time, max_age) = (shown_time(end_ms), go::duration(max_age));
        let (outcome, verdict) = if is_recent {
            (Outcome::Ok, format!("within {max_age} of now"))
        } else {
            let way_out = "if that cluster has ended, remove its backups, or name a --history";
            (Outcome::Failed, format!("not within {max_age} of now; {way_out}"))
        };
        report.add(
            &newest.name,
            outcome,
            format!("its cluster's newest moment is {time}, {verdict}"),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offline::backup::clusters::tests::source;

    #[test]
    fn each_cluster_needs_a_recent_backup_of_its_own() {
        let outcomes = |other, named| {
            let (source, mut report) =
                (source(&[('h', 1, "- a A", 10, 5), other]), Report::default());
            let name = source.histories[0].history().to_owned();
            check(
                &source,
                Some(&*name).filter(|_| named),
                Duration::from_secs(10),
                100_000,
                &mut report,
            );
            let report = serde_json::to_value(report).unwrap();
            report["checks"]
                .as_array()
                .unwrap()
                .iter()
                .map(|it| it["outcome"].as_str().unwrap())
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(outcomes(('c', 1, "- - -", 90, 6), false), "ok");
        assert_eq!(outcomes(('c', 1, "- - -", 90, 6), true), "failed");
        assert_eq!(outcomes(('c', 1, "- - -", 89, 6), false), "failed");
        assert_eq!(outcomes(('c', 1, "- - -", 111, 6), false), "failed");
        assert_eq!(outcomes(('h', 2, "- a A", 90, 6), false), "ok");
        assert_eq!(outcomes(('h', 2, "- a B", 90, 6), false), "failed ok");
        assert_eq!(outcomes(('h', 1, "- b A", 90, 6), false), "failed ok");
        assert_eq!(outcomes(('c', 1, "- b B", 5, 4), false), "failed");
    }

    #[test]
    fn clone_does_not_cover_for_its_original() {
        let mut source = source(&[('c', 1, "- - -", 10, 5), ('c', 1, "- - -", 100, 6)]);
        for (copy, address) in source.copies.iter_mut().zip(1..) {
            copy.homes = vec![quorate_etcd_disk::backup::MemberHome { directory: 1, address }];
        }
        let mut report = Report::default();
        check(&source, None, Duration::from_secs(10), 100_000, &mut report);
        assert_eq!(serde_json::to_value(report).unwrap()["checks"][0]["outcome"], "failed");
    }

    #[test]
    fn incomplete_copy_does_not_cover_for_a_complete_one() {
        let mut source = source(&[('c', 1, "- - -", 10, 5), ('c', 1, "- - -", 100, 6)]);
        source.copies[1].gaps.push("the regions are missing".to_owned());
        let mut report = Report::default();
        check(&source, None, Duration::from_secs(10), 100_000, &mut report);
        assert_eq!(serde_json::to_value(report).unwrap()["checks"][0]["outcome"], "failed");
    }

    #[test]
    fn name_of_a_kept_copy_selects_that_copy_alone() {
        let mut source = source(&[('c', 1, "- - -", 10, 5), ('c', 1, "- - -", 100, 6)]);
        source.copies[0].keep = Some("kept".to_owned());
        let mut report = Report::default();
        check(&source, Some("kept"), Duration::from_secs(10), 100_000, &mut report);
        let report = serde_json::to_value(report).unwrap();
        let [only] = &report["checks"].as_array().unwrap()[..] else { panic!("{report}") };
        assert_eq!([&only["name"], &only["outcome"]], [source.copies[0].name.as_str(), "failed"]);
    }
}
