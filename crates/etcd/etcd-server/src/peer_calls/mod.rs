//! Serves the calls of `messages`.
//!
//! `dispatch` admits a call, confirms leadership where the call needs it, and routes it to its
//! topic. `inspection` reports a member's Raft state, and `consultation` answers a member that has
//! paused.

pub(crate) mod consultation;
pub(crate) mod dispatch;
pub(crate) mod inspection;

pub(crate) use dispatch::call_once;
