//! Serves the calls of `messages`.
//!
//! `dispatch` admits a call, confirms leadership where the call needs it, and routes it to its
//! topic. `inspection` reports a member's Raft state.

pub(crate) mod dispatch;
pub(crate) mod inspection;

pub(crate) use dispatch::call_once;
