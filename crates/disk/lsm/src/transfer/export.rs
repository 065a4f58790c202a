//! The sender's side: a view as a stream of files.
//!
//! The view's memtables go to temporary files, which the listing names as the newest runs. So the
//! stream has exactly the view's content, and the engine's writer takes no part.

use std::{
    collections::VecDeque,
    fmt,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use quorate_engine::{Error, ExportLimits, FileExport, Table};

use super::{LENGTH_BYTES, LISTING_BYTES_MAX, ListedFile, listed_files, total_bytes};
use crate::{
    flush::{self, Layer, Ranges},
    manifest::listing,
    memtable::Memtable,
    store::tree_of,
    table::Format,
    tree::{RunPosition, Trees},
    view::Content,
};

pub(crate) struct TableExport {
    content: Content,
    tables: Vec<Table>,
    limits: ExportLimits,
    /// The unread part of the listing and its length.
    listing: Bytes,
    /// The files that are not read to their end.
    files: VecDeque<ListedFile>,
    /// The position in the first of them.
    offset: u64,
}

impl TableExport {
    /// `None` while there is known damage, or a replacement of key ranges is not flushed.
    pub(crate) fn new(
        content: &Content,
        tables: &[Table],
        limits: ExportLimits,
    ) -> Result<Option<Self>, Error> {
        let is_plain = content.layers.iter().all(|layer| layer.clear.is_empty());
        if !is_plain || !content.damaged().is_empty() {
            return Ok(None);
        }
        let export = Self {
            content: content.clone(),
            tables: tables.to_vec(),
            limits,
            listing: Bytes::new(),
            files: VecDeque::new(),
            offset: 0,
        };
        let stored = listed_files(&export.stored_trees());
        if let Some(listed) = stored.iter().find(|it| it.file.is_uncopyable.load(Relaxed)) {
            let what = format!("{} cannot be read as a whole", listed.file.path().display());
            return Err(content.files.directory.refuse(what));
        }
        export.check_size(total_bytes(&stored))?;
        Ok(Some(export))
    }

    fn check_size(&self, bytes: u64) -> Result<(), Error> {
        let bytes_max = self.limits.bytes_max;
        if bytes > bytes_max {
            let what = format!("the files have {bytes} bytes, and {bytes_max} are worth sending");
            return Err(self.content.files.directory.refuse(what));
        }
        Ok(())
    }

    /// The engine's own writes must not meet a disk that the temporary files have filled.
    fn check_room(&self) -> Result<(), Error> {
        let directory = &self.content.files.directory;
        let unflushed: usize = self.content.memtables().map(Memtable::data_bytes).sum();
        let needed = self.limits.kept_free_bytes.saturating_add(unflushed as u64);
        match directory.vfs.free_bytes(&directory.path) {
            Some(free) if unflushed > 0 && free < needed => Err(directory.refuse(format!(
                "writing the memtables needs {needed} bytes, and the disk has {free}"
            ))),
            Some(_) | None => Ok(()),
        }
    }

    /// The view's files, without its memtables.
    fn stored_trees(&self) -> Trees {
        let mut trees = self.content.files.trees.clone();
        trees.retain(|name, _| self.tables.iter().any(|table| table.0 == name));
        trees
    }

    /// The view's files, with its memtables written to new ones.
    fn flushed_trees(&self) -> Result<Trees, Error> {
        let Content { memtable, layers, files } = &self.content;
        let newest = Layer::new(memtable.clone(), Ranges::new(), <_>::default());
        let layers: Vec<_> = [Arc::new(newest)].into_iter().chain(layers.iter().cloned()).collect();
        let mut trees = self.stored_trees();
        let directory = &files.directory;
        for table in &self.tables {
            let run = flush::write_table(&layers, *table, files)?;
            for segment in &run {
                directory.retain(segment.file.number, segment.file.size_bytes);
            }
            tree_of(&mut trees, table.0).add(RunPosition::new(0, directory.next_number()), run);
        }
        trees.retain(|_, tree| !tree.runs.is_empty());
        Ok(trees)
    }

    /// Fills the stream, and returns its length. After an error it holds no temporary file.
    fn list(&mut self) -> Result<u64, Error> {
        let trees = self.flushed_trees()?;
        let mut encoded = Vec::new();
        listing::encode(&trees, Format::V2, &mut encoded);
        if encoded.len() > LISTING_BYTES_MAX {
            return Err(self.content.files.directory.refuse("the listing exceeds 64 MiB"));
        }
        let length: [u8; LENGTH_BYTES] = (encoded.len() as u64).to_le_bytes();
        let listing = [length.as_slice(), &encoded].concat();
        let files = listed_files(&trees);
        let bytes = total_bytes(&files).saturating_add(listing.len() as u64);
        self.check_size(bytes)?;
        (self.listing, self.files) = (listing.into(), files);
        Ok(bytes)
    }
}

impl FileExport for TableExport {
    fn prepare(&mut self) -> Result<u64, Error> {
        self.check_room()?;
        self.list().inspect_err(|_| {
            // The disk may be full, so this waits for no job. A file that cannot be removed now is
            // an orphan, which the next opening removes.
            let _ = self.content.files.directory.remove_unused();
        })
    }

    fn read(&mut self, bytes_max: usize) -> Result<(Vec<u8>, bool), Error> {
        let mut bytes = Vec::with_capacity(bytes_max);
        bytes.extend_from_slice(&self.listing.split_to(self.listing.len().min(bytes_max)));
        while let Some(listed) = self.files.front().filter(|_| bytes.len() < bytes_max) {
            if self.offset == 0 {
                listed.verify()?;
            }
            let rest = usize::try_from(listed.file.size_bytes - self.offset).unwrap_or(usize::MAX);
            let start = bytes.len();
            let count = rest.min(bytes_max - bytes.len());
            bytes.resize(start + count, 0);
            listed.file.read_raw(self.offset, bytes.split_at_mut(start).1)?;
            self.offset += count as u64;
            if count == rest {
                self.files.pop_front();
                self.offset = 0;
            }
        }
        Ok((bytes, self.listing.is_empty() && self.files.is_empty()))
    }
}

impl fmt::Debug for TableExport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableExport").field("files", &self.files.len()).finish_non_exhaustive()
    }
}
