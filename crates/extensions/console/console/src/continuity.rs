//! The overview's figures about a standby and about the archive. They tell no more than `/metrics`,
//! so any user may see them.

use quorate_etcd_api::metrics::Metrics;
use quorate_etcd_kv::standby::{Phase, StandbyRecord, Verdict};
use quorate_host::wall_clock_ms;
use quorate_rpc::metrics::MetricsPage;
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

/// This member's share of the archive, which only a leader writes.
#[derive(Debug)]
pub(crate) struct ArchiveFigures {
    pub(crate) bases: u64,
    revision: u64,
    until_seconds: u64,
    regions_until_seconds: u64,
}

impl ArchiveFigures {
    /// `None` without `--archive-to`. The metrics' names are promised; their types are private to
    /// the daemon.
    pub(crate) fn read(metrics: &Metrics) -> Option<Self> {
        metrics.subsystems.all().iter().find(|subsystem| subsystem.name() == "archive")?;
        let mut page = MetricsPage::default();
        metrics.registry.write(&mut page);
        let page = page.into_text();
        let figure = |name: &str| {
            let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
            page.lines().find_map(value).unwrap_or(0)
        };
        Some(Self {
            bases: figure("quorate_archive_bases_total"),
            revision: figure("quorate_archive_revision"),
            until_seconds: figure("quorate_archive_last_success_timestamp_seconds"),
            regions_until_seconds: figure("quorate_archive_regions_last_success_timestamp_seconds"),
        })
    }

    pub(crate) fn to_json(&self) -> Value {
        json!({
            "revision": self.revision.to_string(),
            "age": age_of(self.until_seconds.saturating_mul(1000)),
            "regions_age": age_of(self.regions_until_seconds.saturating_mul(1000)),
        })
    }
}
