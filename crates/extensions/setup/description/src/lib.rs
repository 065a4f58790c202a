//! The description in force: the users, hosts, keys and repository that a cluster was last given.
//!
//! `quorate init` writes a [`Declaration`]. [`reconcile`] compares it with a cluster's users and
//! roles, and returns the changes that bring it into force. `init` shows those changes, `ctl apply`
//! proposes them, and a restore makes them before the first start.
//!
//! The cluster keeps a [`Record`] of the declaration in a reserved role. Roles are replicated, are
//! changed by root alone, and are in every backup and in the archive's feed, in every mode and at
//! every feature level. A repository keeps the records too, as [`SavedRecord`]s. The formats are in
//! `docs/formats/init.md`.

mod access;
mod declaration;
mod limits;
mod past;
mod reconcile;
mod record;
mod repository;
mod supersede;
mod tenant;
#[cfg(test)]
mod tests;

pub use self::{
    access::Access,
    declaration::{DECLARATION_BYTES_MAX, Declaration, Refusal},
    limits::Limits,
    past::Past,
    reconcile::{reconcile, resulting_setup, summary},
    record::{Deployment, RECORD_ROLE, Record},
    repository::SavedRecord,
    tenant::{Tenant, TikvKeys, TikvRights},
};
