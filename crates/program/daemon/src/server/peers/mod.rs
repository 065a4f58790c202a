//! The process's connections to the other members, and its records of them.
//!
//! [`sockets`] connects the transport and [`peer_counts`] exports its counters. [`member_names`]
//! follows the membership for the log and for the file of [`peer_hints`].

pub(super) mod member_names;
pub(super) mod peer_counts;
pub(super) mod peer_hints;
pub(super) mod sockets;
