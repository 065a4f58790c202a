//! The process's connections to the other members.
//!
//! [`sockets`] connects the transport, and [`peer_counts`] exports its counters.

pub(super) mod peer_counts;
pub(super) mod sockets;
