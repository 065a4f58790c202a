//! The duties that every part of a server process has towards its operator.
//!
//! A part that keeps data or runs in the background implements [`Subsystem`], which has no default
//! methods, and registers with the process's [`SubsystemRegistry`]. The doctor, the console, the
//! metrics, removals and backups ask the registry, and know no subsystem by name.
//!
//! | Module | Holds |
//! |---|---|
//! | `subsystem` | the trait, and the types of its answers |
//! | `registry` | the subsystems of one process, and the report made from them |
//! | `finding` | one piece of trouble: code, severity, remedy |
//! | [`codes`] | every code, by topic |
//! | `safety` | [`check_step`], which decides whether a replica may be added, removed or lost |
//!
//! This crate observes nothing itself: it has no clock, disk or socket.

pub mod codes;
mod finding;
mod registry;
mod safety;
mod subsystem;

pub use finding::{FindingCode, HealthFinding, HealthReport, Severity};
pub use registry::SubsystemRegistry;
pub use safety::{CopyState, GroupCopies, ReplicaCopy, ReplicaStep, UnsafeStep, check_step};
pub use subsystem::{BackupPart, ClusterSetting, OwnedFile, SpaceUse, Subsystem};
