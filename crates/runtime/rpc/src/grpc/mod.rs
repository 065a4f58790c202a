//! gRPC over HTTP/2, as much of it as a server needs.
//!
//! A call is a path, a body of length-prefixed messages, a response of the same kind, and trailers
//! with a status. Compared with generated services this layer saves several allocations per call,
//! and reports oversized messages and unknown methods with the texts of Go's server. Statuses and
//! their encoding are tonic's.
//!
//! Requests may be compressed with gzip. Responses are never compressed.
//!
//! Source: <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>.

mod call;
pub mod deadline;
mod deframe;
mod encoding;
mod metadata;
mod method;
mod reply;
mod segments;

pub use quorate_calls::{MethodKind, MethodSpec};

pub(crate) use self::{
    call::RunningCall,
    reply::{Answer, failure},
};
pub use self::{
    call::{CallRequest, CallScope, GrpcCall},
    deframe::{PREFIX_BYTES, RequestStream},
    metadata::metadata_value,
    method::unknown_method,
    reply::{CallReply, ReplySource, refusal},
    segments::{Segments, put_prefix},
};
