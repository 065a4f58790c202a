//! `backup verify --max-age`: finds clusters whose backups have stopped.

use std::time::Duration;

use quorate_cli_common::go;

use super::{
    report::{Outcome, Report},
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
    let mut copies = source.copies.iter();
    let kept = copies.find(|copy| copy.keep.is_some() && copy.keep.as_deref() == named);
    let named = kept.map(|copy| copy.name.as_str()).or(named);
    let undated = source.copies.iter().filter(|copy| copy.time_ms.is_none());
    for copy in undated.filter(|copy| named.is_none_or(|name| name == copy.name)) {
        report.add(&copy.name, Outcome::Unchecked, "its age is not known".to_owned());
    }
    let clusters = match named {
        Some(name) => vec![Vec::from_iter(source.inventory.get(name))],
        None => source.inventory.current(),
    };
    // Copies of etcd's keys alone do not cover for the regions.
    let newest = clusters.iter().filter_map(|all| {
        all.iter().max_by_key(|it| (!it.has_gaps, !it.ranges.is_empty(), it.end.time_ms))
    });
    for backup in newest {
        if backup.ranges.is_empty() {
            report.add(&backup.name, Outcome::Unchecked, "its age is not known".to_owned());
            continue;
        }
        // A time far ahead would hide the end of the backups for as long.
        let is_recent = Duration::from_millis(now_ms.abs_diff(backup.end.time_ms)) <= max_age;
        let max_age = go::duration(max_age);
        let (outcome, verdict) = if is_recent {
            (Outcome::Ok, format!("within {max_age} of now"))
        } else {
            let way_out = "if that cluster has ended, remove its backups, or name a --history";
            (Outcome::Failed, format!("not within {max_age} of now; {way_out}"))
        };
        let time = shown_time(backup.end.time_ms);
        report.add(
            &backup.name,
            outcome,
            format!("its cluster's newest restore point is {time}, {verdict}"),
        );
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_archive::copies::FullCopy;
    use quorate_etcd_kv::Timeline;

    use super::*;
    use crate::offline::backup::source::tests::source_of;

    fn copy(second: u64, timeline: Timeline) -> FullCopy {
        let name = second.to_string();
        let timeline = Some(timeline);
        FullCopy { name, revision: 5, ended_ms: second * 1000, timeline, ..FullCopy::default() }
    }

    fn bootstrapped(random: u64) -> Timeline {
        Timeline::begin(None, 1, "prod", random)
    }

    /// At second 100, with an age of 10 seconds at most.
    fn outcomes(copies: &[FullCopy], named: Option<&str>) -> String {
        let mut report = Report::default();
        check(&source_of(copies), named, Duration::from_secs(10), 100_000, &mut report);
        let report = serde_json::to_value(report).unwrap();
        let checks = report["checks"].as_array().unwrap().iter();
        checks.map(|it| it["outcome"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn newest_backup_must_be_neither_old_nor_far_ahead() {
        let of =
            |second| outcomes(&[copy(1, bootstrapped(1)), copy(second, bootstrapped(1))], None);
        assert_eq!([89, 90, 110, 111].map(of), ["failed", "ok", "ok", "failed"]);
    }

    #[test]
    fn only_a_restored_cluster_covers_for_an_earlier_one() {
        let restored = Timeline::begin(Some(Timeline::after(Some(&bootstrapped(1)))), 1, "prod", 2);
        let mut clone = bootstrapped(1);
        clone.id.nonce = 2;
        let beside = |other| outcomes(&[copy(10, bootstrapped(1)), copy(100, other)], None);
        assert_eq!(
            [restored, bootstrapped(2), clone].map(beside),
            ["ok", "failed ok", "failed ok"]
        );
    }

    #[test]
    fn incomplete_copy_does_not_cover_for_a_complete_one() {
        let gaps = vec!["the regions are missing".to_owned()];
        let incomplete = FullCopy { gaps, ..copy(100, bootstrapped(1)) };
        assert_eq!(outcomes(&[copy(10, bootstrapped(1)), incomplete], None), "failed");
    }

    #[test]
    fn name_of_a_kept_copy_selects_that_copy_alone() {
        let kept = FullCopy { keep: "kept".to_owned(), ..copy(10, bootstrapped(1)) };
        assert_eq!(outcomes(&[kept, copy(100, bootstrapped(1))], Some("kept")), "failed");
    }
}
