//! The metrics of scheduled backups. The program feeds them, and the console reads them.

use quorate_etcd_api::metrics::{Counter, Gauge, families};

families! {
    /// Backups of the key space and of regions together.
    pub struct BackupMetrics {
        /// Scheduled backups that were written and verified.
        "quorate_backups_total" backups: Counter;
        /// Scheduled backups that failed.
        "quorate_backup_failures_total" backup_failures: Counter;
        /// Unix time of the newest verified backup; 0 if there is none.
        "quorate_backup_last_success_timestamp_seconds" backup_seconds: Gauge;
        /// The size of the newest backup since the start.
        "quorate_backup_last_size_bytes" backup_bytes: Gauge;
    }
}
