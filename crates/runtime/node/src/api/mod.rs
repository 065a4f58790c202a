//! The values that cross the boundary of [`Node`](crate::Node).
//!
//! `event` holds its inputs and `effects` its outputs, with the order in which the driver must
//! execute them. `membership` and `progress` hold the types of membership changes and of status.

mod effects;
mod event;
mod membership;
mod progress;

pub use effects::{
    Answer, Apply, NodeEffects, NodeIo, ProposeError, REMOVED, ReadAnswer, Refused, RoleChange,
    SnapshotOrder,
};
pub use event::{NodeEvent, Proposal, Scope};
pub use membership::{ChangeAnswer, ChangeError, MembershipChange};
pub use progress::Progress;
