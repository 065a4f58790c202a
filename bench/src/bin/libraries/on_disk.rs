//! A stand-in for a database, as in `bench/go/disk.go`: each batch costs one write and one sync.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::Path;

use quorate::{Batch, BoxError, FrozenState, LogPosition, Machine, RawBytes};

/// A file that holds the applied index, the count of commands and the last batch. Each run begins
/// with a new one.
pub struct DiskCount {
    file: File,
    position: LogPosition,
    count: u64,
}

impl DiskCount {
    pub fn create(path: &Path) -> Result<Self, BoxError> {
        Ok(Self { file: File::create_new(path)?, position: LogPosition::default(), count: 0 })
    }

    fn commit(&mut self, batch: &[(u64, Vec<u8>)], position: LogPosition) -> Result<(), BoxError> {
        (self.count, self.position) = (self.count + batch.len() as u64, position);
        let mut record = [position.index, self.count].map(u64::to_le_bytes).concat();
        for (_, command) in batch {
            record.extend_from_slice(command);
        }
        self.file.write_all_at(&record, 0)?;
        self.sync()
    }
}

impl Machine for DiskCount {
    type Command = Vec<u8>;
    type Answer = Vec<u8>;
    type Codec = RawBytes;
    type Snapshot = FrozenState;

    /// As hashicorp/raft is configured.
    const BATCH_COMMANDS_MAX: usize = 1024;

    fn apply(&mut self, batch: Batch<Vec<u8>>) -> Result<Vec<Vec<u8>>, BoxError> {
        let position = batch.position();
        let batch: Vec<_> = batch.into_iter().collect();
        self.commit(&batch, position)?;
        Ok(vec![Vec::new(); batch.len()])
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let count = self.count;
        Ok(FrozenState::new(move |to| Ok(write!(to, "{count}")?)))
    }

    fn restore(&mut self, from: &mut dyn Read, position: LogPosition) -> Result<(), BoxError> {
        self.count = std::io::read_to_string(from)?.parse()?;
        self.commit(&[], position)
    }

    fn position(&self) -> Option<LogPosition> {
        Some(self.position)
    }

    fn sync(&self) -> Result<(), BoxError> {
        Ok(self.file.sync_all()?)
    }
}
