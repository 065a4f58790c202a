//! The data directory: what it holds, which member owns it, and how it changes owner.
//!
//! | Path | Content | Code |
//! |---|---|---|
//! | `identity` | the owner and the first members | `directory`, `identity` |
//! | `members` | the ids of this directory and of the peers' directories | `members_file` |
//! | `generation` | how far this directory and the peers' have come | `generations` |
//! | `wal/` | the log of all groups | `quorate-storage` |
//! | `state/`, `groups/` | the state machines | `group_files`, `state` |
//! | `flight/` | flight recordings | `flight_files` |
//! | `restoring` | marks an unfinished restore | `bootstrap` |
//!
//! Three operations give a directory a new owner or cluster, each safe against a crash at any
//! point: `bootstrap` restores a backup, `replacement` replaces a damaged member, and
//! `force_new_cluster` recovers from the loss of a quorum.

mod bootstrap;
mod damage;
mod directory;
mod error;
pub(crate) mod flight_files;
pub(crate) mod force_new_cluster;
mod format_version;
mod generations;
pub(crate) mod group_files;
mod identity;
pub(crate) mod members_file;
mod replacement;
mod state;
#[cfg(test)]
mod tests;
mod wal;

pub use self::{
    bootstrap::Bootstrap,
    damage::{Damage, is_damage},
    error::DataDirError,
    group_files::SYSTEM_GROUP,
    identity::{Identity, MemberConfig, address, dial_address},
    replacement::{RecoveredIdentity, awaits_successor, log_unopened, owner},
    state::{OpenEngine, OpenState},
    wal::open_wal,
};
pub(crate) use self::{
    directory::{DataDir, PriorUse},
    generations::{Generation, Generations, OwnerIds, STARTS_KEPT},
    state::{open_bare_state, open_first_bare_state, open_redb, open_state, open_state_of},
};
