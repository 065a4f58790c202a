//! The process's records of the other members: their names for the log, and their addresses.

pub(crate) mod member_names;
pub mod peer_hints;
