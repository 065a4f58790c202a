//! The choice between the two forms of a snapshot: pairs, or the sender's table files.
//!
//! A receiver asks for files by one more byte behind the names in the first part of its pieces. A
//! sender that has no files, or is of release 0.2.0, ignores an incomplete name and sends the pairs
//! that differ.

use bytes::Bytes;
use quorate_engine::ExportLimits;

/// The length of a piece's name, in bytes.
const NAME_BYTES: usize = 16;
/// The request: the version of the stream of files that the receiver reads.
const FILES_VERSION: u8 = 1;
/// Files hold overwritten and deleted data too. Beyond this ratio to the live bytes, and this many
/// bytes more, pairs are cheaper.
const FILES_PER_HELD_MAX: u64 = 2;
const FILES_BYTES_LEAST: u64 = 1 << 20;

/// Whether a receiver with `own_bytes` of usable keys and values has less than half of a snapshot
/// with `held_bytes`, so that the difference would be most of it.
pub(crate) fn prefers_files(own_bytes: u64, held_bytes: u64) -> bool {
    own_bytes < held_bytes / 2
}

/// The limits on files for a state with `held_bytes` of keys and values. A received snapshot must
/// leave `kept_free_bytes`, half of the disk's reserve. A sender leaves all of the reserve, since
/// pairs cost it no space.
pub(crate) fn files_limits(held_bytes: u64, kept_free_bytes: u64) -> ExportLimits {
    ExportLimits {
        bytes_max: held_bytes.saturating_mul(FILES_PER_HELD_MAX).saturating_add(FILES_BYTES_LEAST),
        kept_free_bytes: kept_free_bytes.saturating_mul(2),
    }
}

/// Appends the request for files to the first part.
pub(crate) fn request_files(names: &[u8]) -> Bytes {
    [names, &[FILES_VERSION]].concat().into()
}

/// Whether the first part ends with that request.
pub(crate) fn requests_files(names: &[u8]) -> bool {
    names.as_chunks::<NAME_BYTES>().1 == [FILES_VERSION]
}

/// The form's name in log lines.
pub(crate) fn name(is_files: bool) -> &'static str {
    if is_files { "table files" } else { "pairs" }
}
