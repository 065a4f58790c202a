//! The limits of the protocol. All members of a cluster must have the same.

/// The fewest members of an epoch: with fewer, none may lie.
pub const MEMBERS_MIN: usize = 4;
/// The most members of an epoch.
pub const MEMBERS_MAX: usize = 31;
/// The most epochs of a cluster; an anchor has a certificate for each.
pub const EPOCHS_MAX: usize = 1024;
/// The longest signature, key or description of a member. ML-DSA-87's fit.
pub const FIELD_BYTES_MAX: usize = 8 << 10;
/// The longest message.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// The longest request.
pub const REQUEST_BYTES_MAX: usize = 4 << 20;
/// The most bytes of requests that wait for a batch.
pub const QUEUE_BYTES_MAX: usize = 64 << 20;
/// The most requests in a batch.
pub const BATCH_REQUESTS_MAX: usize = 4096;
/// The most batches of one origin that wait to be committed, there and at each other member.
pub const ORIGIN_BATCHES_MAX: usize = 32;
/// The most batches in a block.
pub const BLOCK_BATCHES_MAX: usize = 256;
/// The most bytes of batches in a block.
pub const BLOCK_BYTES_MAX: usize = 8 << 20;
/// A member with this many uncertified checkpoints stops voting, which bounds the blocks it keeps.
pub const OPEN_CHECKPOINTS_MAX: usize = 4;
/// The most requests for blocks that a member answers for one peer in a heartbeat.
pub const FETCHES_MAX: usize = 32;

/// A batch, or an answer to a request for blocks, is closed at this size.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;
/// Data that may have been lost is resent after one heartbeat interval per this many bytes. More
/// copies would fill a slow link, and keep votes and timeouts from crossing it.
pub(crate) const REPEATED_BYTES: usize = 256 << 10;
/// An answer to a request for blocks is closed at this many.
pub(crate) const CHUNK_BLOCKS: usize = 256;
