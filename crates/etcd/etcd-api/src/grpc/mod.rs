//! etcd's gRPC methods: the dispatch to handlers, and the encoding of large replies.
//!
//! Framing, deadlines and compression are in [`quorate_rpc::grpc`].

pub(crate) mod call;
mod huge_range;
pub mod in_process;
pub(crate) mod leader;
mod redirect;
mod reply;
mod sampled;
mod segments;
mod txn_size;
