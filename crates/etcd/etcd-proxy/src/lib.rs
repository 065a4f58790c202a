//! etcd's gRPC proxy and TCP gateway.

pub mod upstream;
