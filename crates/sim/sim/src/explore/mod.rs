//! The explorer, a model checker: it visits every state that three real cores can reach within a
//! bound, and checks all properties in each.
//!
//! A *world* consists of three members (core, durable disk, pending writes, messages that wait for
//! them), the network as a set of messages, the history that the checkers need, and budgets for
//! optional events: timeouts, proposals, crashes, drops, duplicates, reads (`bound`). Every
//! possible action is tried in each world: any message, any timer of any member, a completed write,
//! a crash that keeps any part of the pending writes.
//!
//! These techniques make it scale (`search`, `universe`, `visited`, `hash`):
//! - The code explored is [`quorate_raft::Core`] itself. It runs once for each pair of a member and
//!   an input, and worlds share the results.
//! - A visited world is kept as a 128-bit fingerprint and two bytes that lead back to the first
//!   world. Only unexpanded worlds are kept whole, as a few numbers each.
//! - Worlds that differ only in the members' names count once.
//!
//! The core takes time as an argument. No timer runs here; each may fire at any moment. So nothing
//! depends on how the members' clocks relate, and every bound includes any skew between them.
//!
//! Left out: learners, transfers that a client asks for, disk faults other than lost writes, more
//! than three members, and everything beyond the bound.

mod bound;
mod chart;
mod entry;
mod frontier;
mod golden;
mod hash;
mod judge;
mod level;
mod member;
mod parcel;
mod past;
mod replay;
mod search;
mod spec;
mod universe;
mod visited;
mod walk;
mod world;

pub use bound::{BOUNDS, Bound, Bug, SPEND_MAX, SPENDS};
pub use replay::{Replay, replay};
pub use search::{Limits, Report, Search, Story};
pub use walk::{stroll, walk};

/// The number of members in a world.
const MEMBERS: usize = 3;
