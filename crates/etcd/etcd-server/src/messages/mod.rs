//! The calls that members make to each other outside Raft, as values and as bytes.
//!
//! They travel in `PeerMessage::ServiceRequest` and `ServiceReply`. A body is one byte for its
//! kind, followed by little-endian numbers or a protobuf message. `peer_calls` serves them.

mod answer;
mod call;
mod consultation;
mod member_change;
mod room_report;

pub(crate) use answer::{Answer, Capabilities, TimeLeft, checks_callers, serves_rows};
pub(crate) use call::Call;
pub(crate) use consultation::{Consultation, Consulted, SNAPSHOT_PAGE_BYTES};
pub(crate) use member_change::{ChangeOutcome, ForwardedChange, Requester};
pub(crate) use room_report::RoomReport;
