//! The metrics of accountable mode.

use quorate_etcd_api::metrics::{Counter, Gauge, Labelled, families};

families! {
    /// The families stay at zero in the other modes.
    pub(crate) struct AccountMetrics {
        /// In accountable mode, the highest index that a majority has signed.
        "quorate_attested_index" attested_index: Gauge;
        /// In accountable mode, the proven protocol violations of current members.
        "quorate_proved_misdeeds" proved_misdeeds: Gauge;
        /// In accountable mode, refused messages and unusual voting or timing, by peer and kind.
        "quorate_peer_anomalies_total" peer_anomalies: Labelled<Counter, 2> = Labelled::new(["peer", "kind"], Counter::default);
    }
}
