//! The verbs on members: `member` with `member_change` and `member_wait`, `endpoint`,
//! `clients`, `move_leader` and `upgrade`.

mod approvals;
pub(super) mod clients;
pub(crate) mod endpoint;
pub(super) mod member;
mod member_change;
pub mod member_id;
mod member_store;
mod member_wait;
pub(super) mod move_leader;
pub(super) mod upgrade;
