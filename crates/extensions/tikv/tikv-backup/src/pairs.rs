//! Writes a backup from single pairs, for a source that is not a running cluster.

use std::{fmt, io::Write, time::SystemTime};

use bytes::Bytes;
use quorate_sorted::SharedSort;
use quorate_tikv_client::physical_ms;
use quorate_tikv_proto::keyspacepb::KeyspaceMeta;

use crate::{
    BackupFileInfo, DataSpace,
    client::is_marker,
    error::Result,
    file::FileWriter,
    read::boundary_near,
    record::{BATCH_BYTES_MAX, Pair, RECORD_ITEMS_MAX, Record},
};

/// The boundaries at which a restore splits in one call.
const BOUNDARIES_PER_RECORD: usize = 128;

/// A backup that is being written.
pub struct RegionBackupWriter<'w> {
    file: FileWriter<'w>,
    space: DataSpace,
    /// The pairs of `space` that are not written yet, and their bytes.
    pairs: Vec<Pair>,
    bytes: u64,
    has_marker: bool,
    /// The lead of the timestamp over this machine's clock. Expiries in a file count by timestamps,
    /// which stay ahead after a clock jump; a store's expiries do not.
    lead_ms: u64,
}

impl<'w> RegionBackupWriter<'w> {
    /// Begins the backup of a cluster whose regions start at the ascending `boundaries`.
    pub fn begin(
        out: &'w mut dyn Write,
        timestamp: u64,
        cluster_id: u64,
        boundaries: &[Bytes],
    ) -> Result<Self> {
        let mut file = FileWriter::begin(out, timestamp, cluster_id)?;
        let mut boundaries: Vec<_> = boundaries.iter().map(|it| boundary_near(it)).collect();
        boundaries.shared_sort();
        boundaries.dedup();
        for part in boundaries.chunks(BOUNDARIES_PER_RECORD) {
            file.push(&Record::Boundaries(part.to_vec()))?;
        }
        let lead_ms = physical_ms(timestamp).saturating_sub(unix_ms());
        Ok(Self {
            file,
            space: DataSpace::Txn,
            pairs: Vec::new(),
            bytes: 0,
            has_marker: false,
            lead_ms,
        })
    }

    /// Adds a pair. Spaces come in the order of [`DataSpace::ALL`], and their keys ascend.
    /// `expiry_ms` is Unix time, or 0 for none.
    pub fn push(
        &mut self,
        space: DataSpace,
        key: Bytes,
        value: Bytes,
        expiry_ms: u64,
    ) -> Result<()> {
        if is_marker(space, &key) {
            self.has_marker = true;
            return Ok(());
        }
        let bytes = (key.len() + value.len()) as u64;
        let is_full = self.pairs.len() == RECORD_ITEMS_MAX || self.bytes + bytes > BATCH_BYTES_MAX;
        if is_full || space != self.space {
            self.flush()?;
        }
        (self.space, self.bytes) = (space, self.bytes + bytes);
        let expiry_ms = if expiry_ms == 0 { 0 } else { expiry_ms.saturating_add(self.lead_ms) };
        self.pairs.push(Pair { key, value, expiry_ms });
        Ok(())
    }

    /// Whether the pairs had the mark of an unfinished restore, which is left out.
    pub fn met_unfinished_restore(&self) -> bool {
        self.has_marker
    }

    /// Ends the backup with its keyspaces, which ascend.
    pub fn finish(mut self, keyspaces: Vec<KeyspaceMeta>) -> Result<BackupFileInfo> {
        self.flush()?;
        for keyspace in keyspaces {
            self.file.push(&Record::Keyspace(keyspace))?;
        }
        self.file.finish()
    }

    fn flush(&mut self) -> Result<()> {
        self.bytes = 0;
        let records = Record::batches(self.space, std::mem::take(&mut self.pairs));
        records.iter().try_for_each(|record| self.file.push(record))
    }
}

fn unix_ms() -> u64 {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

impl fmt::Debug for RegionBackupWriter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegionBackupWriter").field("space", &self.space).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_keep_their_ttls_when_timestamps_are_ahead() {
        const DAY_MS: u64 = 86_400_000;
        let now_ms = unix_ms();
        let mut out = Vec::new();
        let ahead_ms = now_ms + 365 * DAY_MS;
        let mut writer = RegionBackupWriter::begin(&mut out, ahead_ms << 18, 1, &[]).unwrap();
        for (key, expiry_ms) in [("a", 0), ("b", now_ms + DAY_MS), ("c", now_ms - DAY_MS)] {
            writer.push(DataSpace::RawV1, key.into(), "v".into(), expiry_ms).unwrap();
        }
        let expired: Vec<_> = writer.pairs.iter().map(|pair| pair.has_expired(ahead_ms)).collect();
        assert_eq!(expired, [false, false, true]);
    }
}
