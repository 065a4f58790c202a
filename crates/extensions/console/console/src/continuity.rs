//! The overview's figures about a standby and about the archive. They tell no more than `/metrics`,
//! so any user may see them.

use std::sync::Arc;

use quorate_etcd_api::metrics::Metrics;
use quorate_etcd_kv::standby::{Phase, StandbyRecord, Verdict};
use quorate_etcd_member::{ArchiveMetrics, RegionArchiveMetrics};
use quorate_host::wall_clock_ms;
use quorate_rpc::metrics::Gauge;
use serde_json::{Value, json};

/// The seconds since a time of the wall clock; `None` for the time 0, which means never.
pub(crate) fn age_of(time_ms: u64) -> Option<u64> {
    (time_ms > 0).then(|| wall_clock_ms().saturating_sub(time_ms) / 1000)
}

/// The lag and the agreement in the record that `ctl standby status` prints.
pub(crate) fn standby(record: &StandbyRecord) -> Value {
    let phase = if record.phase() == Phase::Serving {
        "serving"
    } else if !record.halt.is_empty() {
        "halted"
    } else if record.is_loaded() {
        "following"
    } else {
        "loading"
    };
    let seen = record.observation.as_ref();
    let compared = record.comparison.as_ref();
    let members = || compared.into_iter().flat_map(|comparison| &comparison.members);
    let count = |verdict| members().filter(|member| member.verdict() == verdict).count();
    json!({
        "phase": phase,
        "source_kind": record.source_kind,
        "lag_entries": seen.map(|it| it.lag_entries),
        "lag_age": seen.and_then(|it| age_of(it.time_ms)),
        "compared_age": compared.and_then(|it| age_of(it.time_ms)),
        "compared": members().count(),
        "agreeing": count(Verdict::Agrees),
        "differing": count(Verdict::Differs),
    })
}

/// The metrics of the archive; `None` without `--archive-to`.
pub(crate) fn archive_metrics(metrics: &Metrics) -> Option<Arc<ArchiveMetrics>> {
    let archives = metrics.subsystems.all().iter().any(|subsystem| subsystem.name() == "archive");
    archives.then(|| metrics.registry.group())
}

/// This member's share of the archive, which only a leader writes. Until the member has archived
/// something, the ages are null and the revision is 0.
pub(crate) fn archive(metrics: &Metrics) -> Option<Value> {
    let keys = archive_metrics(metrics)?;
    let regions = metrics.registry.group::<RegionArchiveMetrics>();
    let age = |seconds: &Gauge| age_of(u64::try_from(seconds.get()).ok()?.saturating_mul(1000));
    Some(json!({
        "revision": keys.revision.get().to_string(),
        "age": age(&keys.until_seconds),
        "regions_age": age(&regions.until_seconds),
    }))
}

#[cfg(test)]
mod tests {
    use quorate_duties::{
        BackupPart, ClusterSetting, HealthReport, OwnedFile, SpaceUse, Subsystem, UnsafeStep,
    };

    use super::*;

    struct Archive;

    impl Subsystem for Archive {
        fn name(&self) -> &'static str {
            "archive"
        }

        fn examine(&self, _: &mut HealthReport) {}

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

    #[test]
    fn archive_has_revision_0_and_no_age_until_it_is_written() {
        let metrics = Metrics::default();
        assert_eq!(archive(&metrics), None);
        metrics.subsystems.register(Arc::new(Archive));
        let unwritten = json!({ "revision": "0", "age": null, "regions_age": null });
        assert_eq!(archive(&metrics), Some(unwritten));

        let keys = metrics.registry.group::<ArchiveMetrics>();
        keys.revision.set(7);
        keys.until_seconds.set((wall_clock_ms() / 1000 - 3600).cast_signed());
        let written = archive(&metrics).unwrap();
        assert_eq!(written["revision"], "7");
        assert!((3600..7200).contains(&written["age"].as_u64().unwrap()), "{written}");
        assert!(written["regions_age"].is_null());

        metrics.registry.group::<RegionArchiveMetrics>().until_seconds.set(1);
        assert!(archive(&metrics).unwrap()["regions_age"].as_u64() > Some(7200));
    }
}
