//! Checks that an undo fits into the quota. One write beyond it stops the writes of all clients.

use quorate_cli_common::go;

/// An allowance for the revisions, the lease and the author that are stored with a version.
const VERSION_OVERHEAD_BYTES: u64 = 128;
/// From this share of the quota on, the doctor warns too.
const TIGHT_PERCENT: u64 = 80;

/// The estimated growth of the data by one write. The key is stored in the index too, and the
/// replaced version stays until a compaction.
pub fn write_bytes(key: &[u8], value_bytes: u64) -> u64 {
    value_bytes.saturating_add(2 * key.len() as u64 + VERSION_OVERHEAD_BYTES)
}

/// A member's use of its quota.
#[derive(Clone, Copy, Debug)]
pub struct Quota {
    /// The size of the data.
    pub used_bytes: u64,
    /// Its limit.
    pub limit_bytes: u64,
    /// Whether the alarm NOSPACE is raised.
    pub has_alarm: bool,
}

impl Quota {
    /// Refuses writes that do not fit. Returns a warning if they leave little room.
    ///
    /// A deletion takes room too. Once writes have stopped, deletions alone pass: they can do no
    /// further harm, and make room at the next compaction.
    pub fn check(self, needed_bytes: u64, has_puts: bool) -> Result<Option<String>, String> {
        if needed_bytes == 0 || (self.has_alarm && !has_puts) {
            return Ok(None);
        }
        if self.has_alarm {
            return Err("the alarm NOSPACE is raised, since the quota or a disk is full: `ctl \
                        doctor` says how to make room"
                .to_owned());
        }
        let after = self.used_bytes.saturating_add(needed_bytes);
        if after > self.limit_bytes {
            return Err(format!(
                "the undo needs about {}, and the quota of {} has {} left, so it would stop all \
                 writes: raise quota-backend-bytes, or compact once `ctl undo` has saved its plan",
                go::size(needed_bytes),
                go::size(self.limit_bytes),
                go::size(self.limit_bytes.saturating_sub(self.used_bytes))
            ));
        }
        let percent = after.saturating_mul(100) / self.limit_bytes.max(1);
        Ok((percent >= TIGHT_PERCENT).then(|| {
            format!("the data will take about {percent} % of its quota; at 100 % writes stop")
        }))
    }
}
