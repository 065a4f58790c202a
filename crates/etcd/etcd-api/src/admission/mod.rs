//! Admission control for etcd's requests: how much clients may take, and in which order.
//!
//! The memory budget and the fair semaphore are those of [`quorate_rpc::admission`].

pub(crate) mod limits;
pub(crate) mod long_work;
pub mod open_views;
