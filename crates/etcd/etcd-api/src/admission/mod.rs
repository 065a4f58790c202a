//! Admission control for etcd's requests: the resources that clients may use, and the order in
//! which they are served.
//!
//! The memory budget and the fair semaphore are those of [`quorate_rpc::admission`].

mod answers;
pub(crate) mod limits;
pub(crate) mod long_work;
mod lookups;
pub mod open_views;
pub(crate) mod readers;
pub(crate) mod stream_work;
