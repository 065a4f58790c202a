//! The process's connections to the other members.
//!
//! [`sockets`] connects the transport, and [`peer_counts`] exports its counters.

pub mod peer_counts;
mod second_start;
pub mod sockets;
