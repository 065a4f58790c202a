//! Admission control for etcd's requests: the resources that clients may use, and the order in
//! which they are served.
//!
//! The memory budget and the fair semaphore are those of [`quorate_rpc::admission`].

pub(crate) mod limits;
pub(crate) mod long_work;
pub(crate) mod pool_waits;
pub(crate) mod readers;
mod scans;
