//! A block file shared between its owner and redb.

use std::sync::Arc;

use redb::{BackendError, StorageBackend};

use super::BlockFile;

/// The storage backend that redb gets.
#[derive(Debug)]
pub(crate) struct SharedBlocks(pub(crate) Arc<BlockFile>);

impl StorageBackend for SharedBlocks {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync_data()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write(offset, data)?)
    }

    fn close(&self) -> Result<(), BackendError> {
        Ok(self.0.close()?)
    }
}
