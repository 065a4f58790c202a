//! Erasure: replaces all files of the log, so that none holds an entry that has left it.
//!
//! It writes only what the log writes anyway: a new segment, and entries that are copied forward.
//! So a crash at any point leaves an ordinary log, and merely ends the erasure.

use quorate_node::{LogError, LogStore};

use super::{
    Wal,
    batch::{FRAME_BYTES, rewrites_bytes},
    rewrite::Rewrite,
};

impl Wal {
    /// Removes the spare files, and continues in a new file. The earlier segments are removed as
    /// their entries are copied forward, and are never reused.
    ///
    /// # Errors
    /// After [`LogError::Full`] the log is still usable. Any other error is final.
    pub fn begin_erasure(&mut self) -> Result<(), LogError> {
        self.sync()?;
        self.failed = true;
        self.segments.remove_spares()?;
        self.failed = false;
        self.begin_segment(FRAME_BYTES + self.checkpoint_bytes())?;
        self.segments.erase_below(self.next.segment);
        self.write_durably(&[])
    }

    /// Copies a bounded amount of entries forward. Returns whether the files from before
    /// [`Wal::begin_erasure`] are durably gone.
    ///
    /// # Errors
    /// As [`Wal::begin_erasure`].
    pub fn continue_erasure(&mut self) -> Result<bool, LogError> {
        self.sync()?;
        if self.segments.is_erasing() {
            let rewrites = self.plan_rewrites()?;
            self.make_room(rewrites_bytes(&rewrites))?;
            self.write_durably(&rewrites)?;
        }
        if self.segments.is_erasing() {
            return Ok(false);
        }
        self.failed = true;
        self.segments.sync_dir()?;
        self.failed = false;
        Ok(true)
    }

    fn write_durably(&mut self, rewrites: &[Rewrite]) -> Result<(), LogError> {
        self.failed = true;
        self.write_batch(rewrites, &[], 0)?;
        self.sync_batches()?;
        self.failed = false;
        Ok(())
    }
}
