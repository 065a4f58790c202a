//! Commands that remove data from a range, in bounded parts.

pub(crate) mod delete_range;
pub(crate) mod garbage;
