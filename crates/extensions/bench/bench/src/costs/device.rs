//! What the block device under the members' directories receives.
//!
//! A process's own count in `/proc` has every folio that it dirties in the page cache, whole, and
//! that may be many times what reaches the device. The device's counters include other programs.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use crate::report::{Figure, UNKNOWN};

const SECTOR_BYTES: u64 = 512;
/// Positions in a device's `stat`. Source: Linux, `Documentation/block/stat.rst`.
const WRITTEN_SECTORS: usize = 6;
const FLUSHES: usize = 15;

/// The counters of a device at one moment. Each is `None` where the system lacks it, as for a file
/// system in memory or an overlay.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DeviceCounts {
    written_bytes: Option<u64>,
    flushes: Option<u64>,
}

impl DeviceCounts {
    /// Those of the device that holds `dir`.
    pub(crate) fn of(dir: &Path) -> Self {
        let Some(device) = device_of(dir) else { return Self::default() };
        // Only a whole disk counts flushes.
        let disk =
            if device.join("partition").exists() { device.join("..") } else { device.clone() };
        Self {
            written_bytes: counter(&device, WRITTEN_SECTORS).map(|it| it * SECTOR_BYTES),
            // A mapped device and one without a write cache never count any.
            flushes: counter(&disk, FLUSHES).filter(|flushes| *flushes > 0),
        }
    }

    /// The figures of the time since `before`, in which `operations` have put `bytes` in all
    /// members together.
    pub(crate) fn since(self, before: Self, operations: f64, bytes: f64) -> [(Figure, f64); 2] {
        let rise = |now: Option<u64>, before: Option<u64>| {
            now.zip(before).map_or(UNKNOWN, |(now, before)| now.saturating_sub(before) as f64)
        };
        [
            (Figure::Written, rise(self.written_bytes, before.written_bytes) / bytes),
            (Figure::Flushes, rise(self.flushes, before.flushes) / operations),
        ]
    }
}

fn device_of(dir: &Path) -> Option<PathBuf> {
    let number = fs::metadata(dir).ok()?.dev();
    // Source: makedev(3).
    let major = (number >> 32 & 0xffff_f000) | (number >> 8 & 0xfff);
    let minor = (number >> 12 & 0xffff_ff00) | (number & 0xff);
    Some(format!("/sys/dev/block/{major}:{minor}").into())
}

fn counter(device: &Path, position: usize) -> Option<u64> {
    let stat = fs::read_to_string(device.join("stat")).ok()?;
    stat.split_whitespace().nth(position)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_system_without_a_device_has_unknown_figures() {
        let counts = DeviceCounts::of(Path::new("/proc"));
        assert!(counts.since(counts, 1.0, 1.0).iter().all(|(_, value)| value.is_nan()));
    }

    #[test]
    fn figures_are_the_rise_for_each_byte_and_operation() {
        let counts = |bytes, flushes| DeviceCounts { written_bytes: Some(bytes), flushes };
        let figures = counts(5_000, Some(30)).since(counts(1_000, Some(10)), 10.0, 500.0);
        assert_eq!(figures, [(Figure::Written, 8.0), (Figure::Flushes, 2.0)]);
    }
}
