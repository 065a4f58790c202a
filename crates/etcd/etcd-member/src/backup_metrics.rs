//! The metrics of scheduled and continuous backups. The program feeds them, and the console reads
//! them.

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

families! {
    /// The continuous backup. The leader writes it, so take the sum or maximum over all members.
    pub struct ArchiveMetrics {
        /// Segments of changes that this member has archived.
        "quorate_archive_segments_total" segments: Counter;
        /// Full copies that this member has archived.
        "quorate_archive_bases_total" bases: Counter;
        /// Bytes of those segments and copies.
        "quorate_archive_written_bytes_total" bytes: Counter;
        /// Failed attempts to write to the archive.
        "quorate_archive_failures_total" failures: Counter;
        /// Times that this member went on archiving after a gap.
        "quorate_archive_gaps_total" gaps: Counter;
        /// The last revision that this member has archived.
        "quorate_archive_revision" revision: Gauge;
        /// Unix time up to which this member has archived the changes; 0 if it has archived none.
        "quorate_archive_last_success_timestamp_seconds" until_seconds: Gauge;
        /// Memory that holds the newest changes for the archive.
        "quorate_archive_buffer_bytes" buffer_bytes: Gauge;
    }
}

families! {
    /// The continuous backup of regions. The leader writes it.
    pub struct RegionArchiveMetrics {
        /// Bytes of the regions' increments and full copies that this member has archived.
        "quorate_archive_regions_written_bytes_total" bytes: Counter;
        /// Unix time up to which this member has archived the regions; 0 if it has archived none.
        "quorate_archive_regions_last_success_timestamp_seconds" until_seconds: Gauge;
    }
}
