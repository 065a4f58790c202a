//! A block file shared between its owner and redb.

use std::{io, sync::Arc};

use redb::StorageBackend;

use super::BlockFile;

/// The storage backend that redb gets.
#[derive(Debug)]
pub(crate) struct SharedBlocks(pub(crate) Arc<BlockFile>);

impl StorageBackend for SharedBlocks {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write(offset, data)
    }

    fn close(&self) -> io::Result<()> {
        self.0.close()
    }
}
