//! How a process without usable data becomes a member.
//!
//! [`join`] asks a running cluster for this member's identity. [`replace`] has a member with
//! damaged files replaced by a new one. [`has_served`] refuses to bootstrap an empty cluster on a
//! host that has lost its data directory.

mod damage_note;
pub(crate) mod has_served;
pub(super) mod join;
pub(super) mod replace;
