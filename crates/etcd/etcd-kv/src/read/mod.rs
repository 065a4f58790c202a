//! Reads of keys: one key, a range, or a stream of chunks, and the counts that ranges report.

pub(crate) mod get;
pub(crate) mod key_counts;
pub(crate) mod long_read;
pub(crate) mod page_counts;
pub(crate) mod pair_batch;
pub(crate) mod point;
pub(crate) mod range;
pub(crate) mod stream;
