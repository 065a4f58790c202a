//! The receiver's side: writes a stream's files under names that no engine looks at.

use std::{collections::VecDeque, fmt, path::Path, sync::Arc};

use bytes::Bytes;
use quorate_engine::{Error, FileImport, Table};
use quorate_vfs::{Open, Vfs, VfsFile};

use super::{
    LENGTH_BYTES, LISTING_BYTES_MAX, ListedFile, decode_listing, listed_files, total_bytes,
};
use crate::directory::{Directory, io_error};

/// A file is synced whenever it has grown by this much, so that the log's syncs never queue behind
/// a whole file.
const SYNC_BYTES: u64 = 16 << 20;

/// Receives the files of another engine, for [`Lsm::adopt`](crate::Lsm::adopt). It needs no open
/// engine, and removes nothing: see [`IMPORTED_SUFFIX`](quorate_engine::IMPORTED_SUFFIX).
pub struct TableImport {
    staging: Arc<Directory>,
    tables: Vec<Table>,
    /// The listing behind its length, as far as it has arrived.
    listing: Vec<u8>,
    /// The files that are not complete; `None` until the listing is.
    files: Option<VecDeque<ListedFile>>,
    /// The first of them, once it is begun.
    current: Option<Box<dyn VfsFile>>,
    /// The bytes of it that are written.
    offset: u64,
}

impl TableImport {
    /// An import into `dir` that refuses other tables than `tables`.
    pub fn new(vfs: Arc<dyn Vfs>, dir: &Path, tables: Vec<Table>) -> Self {
        let staging = Directory::staging(vfs, dir);
        Self { staging, tables, listing: Vec::new(), files: None, current: None, offset: 0 }
    }

    /// The length of `listing` when it is complete, as far as that is known.
    fn listing_end(&self) -> Result<usize, Error> {
        let length = self.listing.first_chunk().map_or(0, |it| u64::from_le_bytes(*it));
        let length = usize::try_from(length).ok().filter(|it| *it <= LISTING_BYTES_MAX);
        Ok(LENGTH_BYTES
            + length.ok_or_else(|| self.staging.refuse("the listing exceeds 64 MiB"))?)
    }

    /// Takes a part of the listing from `bytes`, and returns the rest.
    fn write_listing<'a>(&mut self, bytes: &'a [u8]) -> Result<&'a [u8], Error> {
        let wanted = self.listing_end()? - self.listing.len();
        let (part, rest) = bytes.split_at(wanted.min(bytes.len()));
        self.listing.extend_from_slice(part);
        if self.listing.len() == self.listing_end()? {
            let trees = decode_listing(&self.staging, self.listing.split_at(LENGTH_BYTES).1)?;
            let is_known = |name: &str| self.tables.iter().any(|table| table.0 == name);
            if let Some(name) = trees.keys().find(|name| !is_known(name)) {
                return Err(self.staging.refuse(format!("the table {name:?} is not known here")));
            }
            self.files = Some(listed_files(&trees));
        }
        Ok(rest)
    }

    /// Takes a part of the next file from `bytes`, and returns the rest.
    fn write_file<'a>(&mut self, bytes: &'a [u8]) -> Result<&'a [u8], Error> {
        let Some(listed) = self.files.as_ref().and_then(VecDeque::front) else {
            return Err(self.staging.refuse("the stream goes on behind its last file"));
        };
        let path = listed.file.path();
        let failed = |what| {
            let path = &path;
            move |source| io_error(path, what, source)
        };
        let file = match self.current.take() {
            Some(file) => file,
            None => self.staging.vfs.open(&path, Open::CreateNew).map_err(failed("create"))?,
        };
        let wanted = usize::try_from(listed.file.size_bytes - self.offset).unwrap_or(usize::MAX);
        let (part, rest) = bytes.split_at(wanted.min(bytes.len()));
        file.write_all_at(part, self.offset).map_err(failed("write"))?;
        let end = self.offset + part.len() as u64;
        let is_complete = part.len() == wanted;
        if is_complete || end / SYNC_BYTES > self.offset / SYNC_BYTES {
            file.sync_data().map_err(failed("sync"))?;
        }
        if is_complete {
            listed.verify()?;
            self.files.as_mut().and_then(VecDeque::pop_front);
            self.offset = 0;
        } else {
            (self.current, self.offset) = (Some(file), end);
        }
        Ok(rest)
    }
}

impl FileImport for TableImport {
    fn write(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        while !bytes.is_empty() {
            let is_listed = self.files.is_some();
            bytes = if is_listed { self.write_file(bytes) } else { self.write_listing(bytes) }?;
        }
        Ok(())
    }

    fn missing_bytes(&self) -> Option<u64> {
        self.files.as_ref().map(|files| total_bytes(files) - self.offset)
    }

    fn finish(self: Box<Self>) -> Result<Bytes, Error> {
        if !self.files.as_ref().is_some_and(VecDeque::is_empty) {
            return Err(self.staging.refuse("the stream ends before its last file"));
        }
        Ok(Bytes::from(self.listing).slice(LENGTH_BYTES..))
    }
}

impl fmt::Debug for TableImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableImport").field("dir", &self.staging.path).finish_non_exhaustive()
    }
}
