//! Markers that stand in the file `state` in place of an engine's.
//!
//! A marker names a later version of the state format, so a program that knows only block files
//! refuses the directory. It has the shape of a block file's header: release 0.1.3 treats a shorter
//! file as corrupt, and would have the member replaced.

use quorate_engine::Error;
use quorate_vfs::Open;

use super::{
    StateDir,
    state_dir::{NEW_NAME, STATE_NAME, io_error},
};

const BLOCKS: usize = 4;
const BLOCK_BYTES: usize = 4096;
/// The name and the version of the marker that there is no engine.
const NO_ENGINE: [u8; 8] = *b"QRSTATE\x04";
const NO_ENGINE_NOTE: &[u8] = b"\nThere is no engine: the program keeps its state elsewhere.\n";

impl StateDir {
    /// Marks a directory that has no file `state` as complete without an engine.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn mark_no_engine(&self) -> Result<(), Error> {
        if self.has_state_file()? { Ok(()) } else { self.write_marker(NO_ENGINE, NO_ENGINE_NOTE) }
    }

    /// Replaces that marker, if it is there, with an empty engine.
    ///
    /// # Errors
    /// Errors of creating an engine.
    pub fn unmark_no_engine(&self) -> Result<(), Error> {
        if self.has_state_file()? && self.has_marker(NO_ENGINE)? {
            drop(self.build(NEW_NAME)?);
            self.switch(NEW_NAME)?;
        }
        Ok(())
    }

    fn has_state_file(&self) -> Result<bool, Error> {
        let names = self.vfs.list(&self.dir).map_err(io_error(&self.dir, "list"))?;
        Ok(names.iter().any(|name| name == STATE_NAME))
    }

    /// Tolerates one damaged block.
    pub(super) fn has_marker(&self, magic: [u8; 8]) -> Result<bool, Error> {
        let path = self.dir.join(STATE_NAME);
        let mut marker = vec![0; BLOCKS * BLOCK_BYTES];
        let file = self.vfs.open(&path, Open::Read).map_err(io_error(&path, "open"))?;
        if file.size_bytes().map_err(io_error(&path, "size"))? != marker.len() as u64 {
            return Ok(false);
        }
        file.read_exact_at(&mut marker, 0).map_err(io_error(&path, "read"))?;
        Ok(marker.chunks(BLOCK_BYTES).filter(|block| !block.starts_with(&magic)).count() <= 1)
    }

    /// Replaces `state` atomically and durably. The `note` is for humans.
    pub(super) fn write_marker(&self, magic: [u8; 8], note: &[u8]) -> Result<(), Error> {
        self.remove_if_there(NEW_NAME)?;
        let path = self.dir.join(NEW_NAME);
        let file = self.vfs.open(&path, Open::CreateNew).map_err(io_error(&path, "create"))?;
        let mut block = [&magic, note].concat();
        block.resize(BLOCK_BYTES, 0);
        file.write_all_at(&block.repeat(BLOCKS), 0).map_err(io_error(&path, "write"))?;
        file.sync_data().map_err(io_error(&path, "sync"))?;
        self.switch(NEW_NAME)
    }
}
