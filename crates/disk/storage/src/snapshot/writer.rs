//! The sender's side.

use std::{
    fmt,
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use quorate_engine::{Direction, Error, ExportLimits, FileExport, Table, View};

use super::{
    CHUNK_BYTES_MAX, Chunk, Known, RECORD_BYTES_MAX, SnapshotError, SnapshotHead,
    chunk::Chain,
    comparing::{Comparing, Comparison},
    record::Encoder,
};
use crate::OWN_TABLE;

/// The longest name of a table, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// The longest header, or key and value together, in bytes: a record less its fixed part, rounded.
const CONTENT_BYTES_MAX: usize = RECORD_BYTES_MAX - 64;
/// The maximum bytes scanned for one chunk, plus one piece. A receiver that has nearly everything
/// thus still hears from the sender.
const SCANNED_BYTES_MAX: usize = 16 << 20;

/// Produces the chunks of a snapshot of one view, one at a time and in order. The caller keeps any
/// chunk that it may have to resend. The same view, tables, head, chunk size and salt give the same
/// chunks, byte for byte.
///
/// Holds the view, and so the space of what is deleted meanwhile, until it is dropped.
pub struct SnapshotWriter {
    view: Arc<dyn View>,
    tables: Vec<Table>,
    head: SnapshotHead,
    chunk_bytes: usize,
    encoder: Encoder,
    chain: Chain,
    stage: Stage,
    /// The receiver's pieces, once they are known.
    comparison: Option<Comparison>,
    /// The bytes scanned for the next chunk.
    scanned: usize,
    /// The files that follow the buffered records.
    files: Option<Box<dyn FileExport>>,
    /// Why those files are not sent.
    files_failure: Option<Error>,
}

/// The writer's next output.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    Head,
    /// The table with this number, after this key.
    Table(usize, Option<Vec<u8>>),
    /// Everything is in the buffer.
    Rest,
}

impl fmt::Debug for SnapshotWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotWriter")
            .field("head", &self.head)
            .field("next", &self.chain.next)
            .finish_non_exhaustive()
    }
}

impl SnapshotWriter {
    /// A snapshot of `tables` of `view`, in chunks of `chunk_bytes` (at most [`CHUNK_BYTES_MAX`])
    /// of payload. `salt` is random for each transfer, so that no data in the view can pass for one
    /// of its chunks.
    pub fn new(
        view: Arc<dyn View>,
        tables: Vec<Table>,
        head: SnapshotHead,
        chunk_bytes: usize,
        salt: u64,
    ) -> Self {
        Self {
            view,
            tables,
            head,
            chunk_bytes: chunk_bytes.clamp(1, CHUNK_BYTES_MAX),
            encoder: Encoder::default(),
            chain: Chain::salted(salt),
            stage: Stage::Head,
            comparison: None,
            scanned: 0,
            files: None,
            files_failure: None,
        }
    }

    /// Omits the receiver's pieces from the next chunk on. `piece_bytes` must be the size given to
    /// [`Pieces`](super::Pieces).
    pub fn leave_out(&mut self, known: Known, piece_bytes: u32) {
        self.comparison = Some(Comparison { known, salt: self.chain.salt, piece_bytes });
    }

    /// Sends the view's table files in place of the pairs that are not read yet. Returns false if
    /// the view has none to give within `limits`, or all pairs are read. Never waits for the disk.
    ///
    /// The pairs go on after all if the files [cannot be prepared](Self::take_files_failure).
    pub fn send_files(&mut self, limits: ExportLimits) -> bool {
        if matches!(self.stage, Stage::Table(..)) {
            let tables = [self.tables.as_slice(), &[OWN_TABLE]].concat();
            match self.view.export_files(&tables, limits) {
                Ok(files) => self.files = files,
                Err(error) => self.files_failure = Some(error),
            }
        }
        self.files.is_some()
    }

    /// Whether the last chunk had a part of table files.
    pub fn is_files(&self) -> bool {
        self.chain.is_files
    }

    /// The error for which pairs are sent in place of table files, once.
    pub fn take_files_failure(&mut self) -> Option<Error> {
        self.files_failure.take()
    }

    /// The snapshot's head.
    pub fn head(&self) -> &SnapshotHead {
        &self.head
    }

    /// The next chunk; `None` after the last.
    ///
    /// # Errors
    /// Errors of the view; [`SnapshotError::Corrupt`] for a pair or name too long for the format.
    pub fn next_chunk(&mut self) -> Result<Option<Chunk>, SnapshotError> {
        if self.chain.complete {
            return Ok(None);
        }
        if let Some(chunk) = self.next_chunk_of_files()? {
            return Ok(Some(chunk));
        }
        self.scanned = 0;
        if let Some(comparison) = &mut self.comparison {
            comparison.known.sort();
        }
        while self.wants_more() && self.stage != Stage::Rest {
            self.fill()?;
        }
        let bytes = self.encoder.buffer.len().min(self.chunk_bytes);
        let payload = self.encoder.buffer.split_to(bytes);
        let last = self.stage == Stage::Rest && self.encoder.buffer.is_empty();
        Ok(Some(self.chain.append(last, &payload)))
    }

    /// `None` unless files are to be sent and the buffered records, the head among them, have left.
    fn next_chunk_of_files(&mut self) -> Result<Option<Chunk>, Error> {
        let files = self.files.as_mut().filter(|_| self.encoder.buffer.is_empty());
        let Some(export) = files else { return Ok(None) };
        if !self.chain.is_files {
            if let Err(error) = export.prepare() {
                (self.files, self.files_failure) = (None, Some(error));
                return Ok(None);
            }
            self.chain.is_files = true;
        }
        let (payload, last) = export.read(self.chunk_bytes)?;
        Ok(Some(self.chain.append(last, &payload)))
    }

    fn wants_more(&self) -> bool {
        self.files.is_none()
            && self.encoder.buffer.len() < self.chunk_bytes
            && self.scanned < SCANNED_BYTES_MAX
    }

    /// Puts at least one record into the buffer.
    fn fill(&mut self) -> Result<(), SnapshotError> {
        match std::mem::replace(&mut self.stage, Stage::Rest) {
            Stage::Head => {
                check_bytes(self.head.header.len(), "the header")?;
                self.encoder.head(&self.head);
                self.stage = Stage::Table(0, None);
            }
            Stage::Table(number, behind) => match self.tables.get(number) {
                Some(table) => self.stage = self.fill_table(number, *table, behind.as_deref())?,
                None => self.encoder.end(),
            },
            Stage::Rest => {}
        }
        Ok(())
    }

    /// Puts pairs of `table` into the buffer until a chunk is full; returns the next stage.
    fn fill_table(
        &mut self,
        number: usize,
        table: Table,
        behind: Option<&[u8]>,
    ) -> Result<Stage, SnapshotError> {
        if behind.is_none() {
            if table.0.len() > NAME_BYTES_MAX {
                return Err(too_long(format!("table name of {} bytes", table.0.len())));
            }
            self.encoder.table(table.0);
        }
        let mut comparing = self.comparison.as_ref().map(|known| Comparing::new(known, table));
        let mut full_at = None;
        let mut longest = 0;
        let encoder = &mut self.encoder;
        let chunk_bytes = self.chunk_bytes;
        let scanned = &mut self.scanned;
        let low = behind.map_or(Bound::Unbounded, Bound::Excluded);
        self.view.scan(table, (low, Bound::Unbounded), Direction::Forward, &mut |key, value| {
            let bytes = key.len() + value.len();
            longest = longest.max(bytes);
            if longest > CONTENT_BYTES_MAX {
                return ControlFlow::Break(());
            }
            *scanned += bytes;
            let may_end = if let Some(comparing) = &mut comparing {
                comparing.pair(encoder, key, value)
            } else {
                encoder.pair(key, value);
                true
            };
            let is_full = encoder.buffer.len() >= chunk_bytes || *scanned >= SCANNED_BYTES_MAX;
            if !(may_end && is_full) {
                return ControlFlow::Continue(());
            }
            full_at = Some(key.to_vec());
            ControlFlow::Break(())
        })?;
        check_bytes(longest, table.0)?;
        if let Some(key) = full_at {
            return Ok(Stage::Table(number, Some(key)));
        }
        if let Some(comparing) = comparing {
            comparing.end(&mut self.encoder);
        }
        Ok(Stage::Table(number + 1, None))
    }
}

fn check_bytes(bytes: usize, what: &str) -> Result<(), SnapshotError> {
    if bytes > CONTENT_BYTES_MAX {
        return Err(too_long(format!("{what}: {bytes} bytes in one record")));
    }
    Ok(())
}

fn too_long(what: String) -> SnapshotError {
    SnapshotError::Corrupt { location: "stream".into(), offset: 0, what }
}
