//! Checksummed blocks under redb.
//!
//! redb keeps checksums of its pages but does not verify them on reads: of 300 flipped bits in a
//! live file, 280 came back as wrong data. So it does not get a file but a [`BlockFile`]: 4 KiB
//! blocks, each with a CRC32C kept in sum blocks, verified on every read. A bad block is an error
//! that names file and offset.
//!
//! The order of durability, at each sync:
//! 1. data blocks that are still staged are written in place (redb overwrites only blocks that its
//!    last durable commit does not need);
//! 2. the sums that changed go to the older slot of their sum block, the header to its older slot,
//!    twice;
//! 3. one sync of the file makes all of that durable; their order does not matter, since until the
//!    sync is done the other slots are valid and describe all that is needed.
//!
//! A longer file is made durable before the length is used; a shorter length is made durable before
//! the file is truncated.
//!
//! Assumed of the disk: synced data persists, and writing a block damages nothing outside it. Not
//! assumed: atomic block writes, write ordering, or the absence of bit rot.
//!
//! Left out: repairing (a bad block is repaired by a snapshot from a peer), encryption,
//! compression. The format is in `docs/formats/state.md`.

mod fault;
mod file;
mod header;
mod layout;
mod memory;
mod shared;
mod sums;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    fault::Report,
    file::{BlockFile, Start},
    shared::SharedBlocks,
};
