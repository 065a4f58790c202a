//! The verbs for TiKV's API, which etcdctl does not have. `docs/book/tikv.md` shows them.

pub(crate) mod backup;
mod evict;
pub(super) mod listing;
mod load;
mod plan;
pub(super) mod raw;
mod recover;
pub(super) mod region;
mod request;
mod safe_point;
pub(super) mod store;
pub(super) mod transaction;
