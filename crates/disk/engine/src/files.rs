//! Copies the content of one engine to another as its files, without reading a pair.
//!
//! A [`FileExport`] turns a view into a stream of bytes. A [`FileImport`] writes that stream to
//! files beside the receiving engine, which then [adopts](crate::Engine::adopt_files) them.

use std::fmt;

use bytes::Bytes;

use crate::Error;

/// The end of the name of each file that a [`FileImport`] writes. The owner of the directory
/// removes those that no engine adopts.
pub const IMPORTED_SUFFIX: &str = ".table.incoming";

/// What a [`FileExport`] may cost.
#[derive(Clone, Copy, Debug)]
pub struct ExportLimits {
    /// The longest stream, in bytes.
    pub bytes_max: u64,
    /// The bytes of the disk that its temporary files must leave free.
    pub kept_free_bytes: u64,
}

/// The files of a view, as a stream. They stay on disk until it is dropped.
pub trait FileExport: Send + fmt::Debug {
    /// Writes what the view has only in memory to temporary files, and returns the stream's length
    /// in bytes. Called once, before the first read.
    ///
    /// # Errors
    /// A write failed, there are too many files, or one of the [`ExportLimits`] would be exceeded.
    /// The temporary files are removed, and the engine is unaffected.
    fn prepare(&mut self) -> Result<u64, Error>;

    /// The next bytes, at most `bytes_max`, and whether they are the last.
    ///
    /// # Errors
    /// A read failed. Corruption of data in use also shows in
    /// [`View::damage`](crate::View::damage).
    fn read(&mut self, bytes_max: usize) -> Result<(Vec<u8>, bool), Error>;
}

/// The receiver of a [`FileExport`]'s stream.
pub trait FileImport: Send + Sync + fmt::Debug {
    /// Takes the next bytes. Each file is synced and verified when it is complete.
    ///
    /// # Errors
    /// The stream is malformed, a file fails a checksum, or the disk failed. Any is final.
    fn write(&mut self, bytes: &[u8]) -> Result<(), Error>;

    /// The bytes of files that are still to come, once the stream has listed them.
    fn missing_bytes(&self) -> Option<u64>;

    /// Ends the stream, and returns the listing for [`adopt_files`](crate::Engine::adopt_files).
    ///
    /// # Errors
    /// The stream is incomplete.
    fn finish(self: Box<Self>) -> Result<Bytes, Error>;
}
