//! How many bytes of applied entries the log keeps.
//!
//! The flags count entries, and under load etcd's 5,000 last less than a second. A snapshot makes
//! both sides read their whole state, so the log of a larger state is kept longer. Its bytes are
//! bounded too: it keeps on the disk what a deletion frees, and a start reads all of it.

use quorate_duties::{DiskLevel, DiskRoom};
use quorate_etcd_member::ServerConfig;
use quorate_node::GroupConfig;

/// The bytes that the log may keep whatever the flags say.
const LOG_BYTES_LEAST: u64 = 256 << 20;
/// Each entry of `--snapshot-catchup-entries` allows this many bytes.
const CATCHUP_ENTRY_BYTES: u64 = 64 << 10;
/// On a disk that is low, the log keeps one part in this many of the reserve.
const LOW_DISK_LOG_PART: u64 = 16;
/// The log is kept for one part in this many of the live bytes. Beyond that a snapshot is cheaper.
const KEPT_LOG_PART: u64 = 2;
/// The bytes kept for the smallest state.
const KEPT_BYTES_MIN: u64 = 16 << 20;
/// The bytes kept for the largest state.
const KEPT_BYTES_MAX: u64 = 512 << 20;
/// The log retained for the receiver of a snapshot is at most this many times the live bytes.
/// Giving up earlier gains nothing: as much is written during the next snapshot.
const HELD_LOG_FACTOR: u64 = 4;
/// It is also at most this many times the remaining room, so it takes three quarters of the room.
const HELD_ROOM_FACTOR: u64 = 3;

/// The most bytes of payload that the flags keep before a checkpoint.
pub(super) fn bytes_max(config: &ServerConfig) -> u64 {
    let disk = &config.disk.keys;
    let usual = config.snapshot_catchup_entries.saturating_mul(CATCHUP_ENTRY_BYTES);
    let usual = usual.max(LOG_BYTES_LEAST);
    if disk.level() == DiskLevel::Ok {
        usual
    } else {
        usual.min(disk.reserve_bytes() / LOW_DISK_LOG_PART)
    }
}

/// The bytes that are kept before a checkpoint beyond what the flags keep.
///
/// A flag below etcd's default asks for a short log, and gets it. The default itself does not,
/// since kubeadm and others pass it explicitly.
pub(super) fn bytes_kept(config: &ServerConfig, live_bytes: u64) -> u64 {
    let etcds = GroupConfig::default();
    if config.snapshot_count < etcds.snapshot_count
        || config.snapshot_catchup_entries < etcds.snapshot_catchup_entries
    {
        return 0;
    }
    let wanted = (live_bytes / KEPT_LOG_PART).clamp(KEPT_BYTES_MIN, KEPT_BYTES_MAX);
    wanted.min(room_bytes(&config.disk.keys))
}

/// The most bytes that are retained for the receiver of a snapshot.
pub(super) fn hold_bytes(config: &ServerConfig, live_bytes: u64) -> u64 {
    let room = room_bytes(&config.disk.keys).saturating_mul(HELD_ROOM_FACTOR);
    live_bytes.saturating_mul(HELD_LOG_FACTOR).min(room)
}

/// The bytes that can be written until the disk is low. They shrink as the log grows, so a log that
/// is bounded by them yields to other data, and does not make the disk low.
fn room_bytes(disk: &DiskRoom) -> u64 {
    match (disk.level(), disk.free_bytes()) {
        // The disk was never measured.
        (DiskLevel::Ok, 0) => u64::MAX,
        (DiskLevel::Ok, _) => disk.spare_bytes().saturating_sub(disk.reserve_bytes()),
        (DiskLevel::Low | DiskLevel::Full | DiskLevel::Exhausted, _) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_flags(snapshot_count: u64, snapshot_catchup_entries: u64) -> ServerConfig {
        ServerConfig { snapshot_count, snapshot_catchup_entries, ..ServerConfig::default() }
    }

    fn with_disk(free_mib: u64, reserve_mib: u64) -> ServerConfig {
        let config = ServerConfig::default();
        config.disk.keys.observe(free_mib << 20, reserve_mib << 20);
        config
    }

    #[test]
    fn log_of_large_entries_is_bounded_in_bytes() {
        let mib = [5_000, 0, 16_384].map(|entries| bytes_max(&with_flags(10_000, entries)) >> 20);
        assert_eq!(mib, [312, 256, 1_024]);
        assert_eq!(bytes_max(&with_flags(10_000, u64::MAX)), u64::MAX);
    }

    #[test]
    fn low_disk_only_shortens_the_log() {
        assert_eq!(bytes_max(&with_disk(100, 64)), 4 << 20);
        assert_eq!(bytes_max(&with_disk(1, 1 << 20)), bytes_max(&ServerConfig::default()));
    }

    #[test]
    fn kept_log_follows_the_state_unless_a_flag_is_lowered() {
        let kept = |config: ServerConfig| {
            [0, 200, 100_000].map(|live_mib| bytes_kept(&config, live_mib << 20) >> 20)
        };
        assert_eq!(kept(ServerConfig::default()), [16, 100, 512]);
        assert_eq!(kept(with_flags(100_000, 5_000)), [16, 100, 512]);
        assert_eq!(kept(with_flags(9_999, 5_000)), [0; 3]);
        assert_eq!(kept(with_flags(10_000, 4_999)), [0; 3]);
    }

    #[test]
    fn kept_and_held_log_yield_to_a_filling_disk() {
        let mib = |free_mib| {
            let config = with_disk(free_mib, 100);
            [bytes_kept, hold_bytes].map(|bytes| bytes(&config, 1_000 << 20) >> 20)
        };
        assert_eq!([10_000, 300, 199, 0].map(mib), [[500, 4_000], [100, 300], [0, 0], [0, 0]]);
    }
}
