//! Draft settings for monitoring and maintenance, and etcd's feature gates.

use std::time::Duration;

use quorate_cli_common::flags::values::ValueError;
use quorate_etcd_api::metrics::{Feature, Reporting};
use quorate_etcd_server::CorruptionChecks;

use super::settings::Draft;

pub(super) const INITIAL_CHECK: &str = "InitialCorruptCheck";
pub(super) const COMPACTION_CHECK: &str = "CompactHashCheck";

/// The gates of etcd 3.7: name, stage, whether it is enabled here, and the reason if it is fixed.
const GATES: [(&str, &str, bool, Option<&str>); 9] = [
    (INITIAL_CHECK, "ALPHA", false, None),
    (COMPACTION_CHECK, "ALPHA", false, None),
    ("LeaseCheckpoint", "ALPHA", true, Some("leases always keep their remaining time")),
    ("LeaseCheckpointPersist", "ALPHA", true, Some("leases always keep their remaining time")),
    ("StopGRPCServiceOnDefrag", "ALPHA", false, Some("a member serves while it defragments")),
    ("SetMemberLocalAddr", "ALPHA", false, Some("the system chooses the address to dial from")),
    ("PriorityRequest", "ALPHA", false, Some("clients take turns; expiries never wait for them")),
    ("FastLeaseKeepAlive", "BETA", false, Some("renewals are confirmed like linearizable reads")),
    ("TxnModeWriteWithSharedBuffer", "BETA", false, Some("the storage has no such buffer")),
];

/// The values parsed so far.
#[derive(Debug)]
pub(super) struct UpkeepDraft {
    pub(super) reporting: Reporting,
    pub(super) changes_need_connections: bool,
    pub(super) history_interval: Duration,
    pub(super) compaction_interval: Duration,
    pub(super) start_defragment_bytes: u64,
    pub(super) defragments_unasked: bool,
    pub(super) etcd_wal_dir: Option<std::path::PathBuf>,
}

impl Default for UpkeepDraft {
    fn default() -> Self {
        let features =
            GATES.map(|(name, stage, is_enabled, _)| Feature { name, stage, is_enabled });
        Self {
            reporting: Reporting { features: features.into(), ..Reporting::default() },
            changes_need_connections: false,
            history_interval: Duration::ZERO,
            compaction_interval: Duration::from_mins(1),
            start_defragment_bytes: 0,
            defragments_unasked: true,
            etcd_wal_dir: None,
        }
    }
}

impl UpkeepDraft {
    pub(super) fn corruption_checks(&self) -> CorruptionChecks {
        let is_on =
            |name| self.reporting.features.iter().any(|it| it.name == name && it.is_enabled);
        CorruptionChecks {
            at_start: is_on(INITIAL_CHECK),
            history_interval: self.history_interval,
            compaction_interval: if is_on(COMPACTION_CHECK) {
                self.compaction_interval
            } else {
                Duration::ZERO
            },
        }
    }
}

impl Draft {
    /// Sets a feature gate, or all gates of a stage.
    pub(super) fn switch_gate(&mut self, gate: &str, is_on: bool) -> Result<(), ValueError> {
        let mut is_known = false;
        for (feature, (name, stage, _, fixed)) in
            self.upkeep.reporting.features.iter_mut().zip(GATES)
        {
            if gate != name && !matches!((gate, stage), ("AllAlpha", "ALPHA") | ("AllBeta", "BETA"))
            {
                continue;
            }
            is_known = true;
            match fixed {
                None => feature.is_enabled = is_on,
                Some(_) if feature.is_enabled == is_on => {}
                Some(reason) => {
                    self.warnings.push(format!("feature gate {name}={is_on}: {reason}"));
                }
            }
        }
        if is_known { Ok(()) } else { Err(format!("unrecognized feature gate: {gate}")) }
    }
}
