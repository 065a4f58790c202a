//! A seeded simulator: real Raft cores, each with an accountant, a disk and a journal.
//!
//! [`honest_run`] has crashes that lose unsynced writes, partitions, snapshots and restores, and
//! must blame no member. [`misdeed_run`] has one scripted liar, and must blame only that member.
//! [`cheat_run`] has a liar under certified commits, where each fork must name it.
//! Signatures are simulated by hashes: a script signs only with the liar's key.

mod cheats;
mod keys;
mod member;
mod scripts;
mod world;

#[cfg(test)]
pub(crate) use self::{keys::SimKey, world::World};
pub use crate::bugs::AccountBug;
pub use cheats::{Cheat, CheatOutcome, cheat_run};
pub use scripts::{
    EquivocationOutcome, HonestOutcome, MisdeedOutcome, MisdeedScript, equivocating_leader,
    honest_run, misdeed_run,
};
