//! How many bytes of applied entries the log keeps.
//!
//! The flags count entries. Large entries would keep on the disk what a deletion frees, and a
//! member reads its whole log when it starts.

/// The bytes that the log may keep whatever the flags say.
const LOG_BYTES_LEAST: u64 = 256 << 20;
/// Each entry of `--snapshot-catchup-entries` allows this many bytes.
const CATCHUP_ENTRY_BYTES: u64 = 64 << 10;
/// On a disk that is low, the log keeps one part in this many of the reserve.
const LOW_DISK_LOG_PART: u64 = 16;

/// The bytes of payload that the log keeps before a checkpoint. `low_disk_reserve` is the disk's
/// reserve, if the disk is low.
pub(super) fn bytes_max(catchup_entries: u64, low_disk_reserve: Option<u64>) -> u64 {
    let usual = catchup_entries.saturating_mul(CATCHUP_ENTRY_BYTES).max(LOG_BYTES_LEAST);
    low_disk_reserve.map_or(usual, |reserve| usual.min(reserve / LOW_DISK_LOG_PART))
}

#[cfg(test)]
mod tests {
    use super::bytes_max;

    #[test]
    fn log_of_large_entries_is_bounded_in_bytes() {
        assert_eq!(bytes_max(5_000, None) >> 20, 312);
        assert_eq!(bytes_max(0, None) >> 20, 256);
        assert_eq!(bytes_max(16_384, None) >> 20, 1_024);
        assert_eq!(bytes_max(u64::MAX, None), u64::MAX);
    }

    #[test]
    fn low_disk_only_shortens_the_log() {
        assert_eq!(bytes_max(5_000, Some(64 << 20)), 4 << 20);
        assert_eq!(bytes_max(5_000, Some(1 << 40)), bytes_max(5_000, None));
    }
}
