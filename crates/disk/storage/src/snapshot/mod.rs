//! Snapshots: a view of the engine as a stream of checksummed chunks, and back into an engine.
//!
//! The sender makes chunks as the network asks for them ([`SnapshotWriter`]); memory is one chunk,
//! whatever the size of the store. The receiver appends them to a file ([`IncomingSnapshot`]) and
//! refuses what is damaged, out of order, or from another snapshot; a refused chunk changes nothing
//! and is requested again. A complete snapshot becomes the state by
//! [`StateDir::install`](crate::StateDir::install).
//!
//! Each chunk carries its own CRC32C and that of the chunk before it, so that chunks of two
//! snapshots can't be mixed; the last record carries the number of pairs, of bytes, and the CRC32C
//! of the whole stream.
//!
//! A receiver with an older state gets only the difference: it sends the hashes of its
//! [pieces](Pieces), the sender [omits them](SnapshotWriter::leave_out), and the snapshot is
//! installed over that [`Base`].
//!
//! A receiver with little of the state gets the sender's [table files](SnapshotWriter::send_files)
//! instead, if both engines have such files.
//!
//! The format is in `docs/formats/snapshot.md`. Left out: compression, and resuming after the
//! receiver's restart (a restarted receiver begins anew).

mod changes;
mod chunk;
mod comparing;
mod error;
mod incoming;
mod pieces;
mod reader;
mod record;
#[cfg(test)]
mod tests;
mod writer;

use bytes::Bytes;

pub(crate) use self::{
    changes::changes,
    incoming::{imported_files, remove_imported},
};
pub use self::{
    chunk::Chunk,
    error::SnapshotError,
    incoming::{IncomingSnapshot, Progress},
    pieces::{Base, Known, Pieces, piece_bytes},
    reader::SnapshotReader,
    record::Record,
    writer::SnapshotWriter,
};

/// The default payload size of a chunk.
pub const CHUNK_BYTES: usize = 1 << 20;
/// The largest payload a receiver accepts.
pub const CHUNK_BYTES_MAX: usize = 16 << 20;
/// The largest record (a pair, mostly) in a snapshot.
pub const RECORD_BYTES_MAX: usize = 256 << 20;

/// The metadata of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotHead {
    /// The last log index it covers.
    pub index: u64,
    /// That entry's term.
    pub term: u64,
    /// Opaque data of the caller, such as the membership.
    pub header: Bytes,
}
