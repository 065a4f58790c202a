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
//! | `process` | [`ProcessHealth`], the report as a process serves it |
//! | `quorum`, `clocks` | the findings about a majority and about wall clocks, in every mode |
//! | `buckets` | histograms of latencies as plain values, for plots and advice |
//! | `changes` | which findings are new, for the log |
//! | `task` | [`BackgroundTask`], the subsystem of work that keeps no data |
//! | [`codes`] | the core's finding codes, and the macro with which an extension declares its own |
//! | `features` | the optional features, and which of them do not combine |
//! | `disk` | the reserve of a disk, and when growth stops |
//! | `room` | whether a member whose disk is full pauses, or goes on from its reserve |
//! | `replacement` | when a damaged member may be replaced, and what becomes of its files |
//! | `safety` | [`check_step`], which decides whether a replica may be added, removed or lost |
//!
//! This crate observes nothing itself: it has no clock, disk or socket.

mod buckets;
mod changes;
mod clocks;
pub mod codes;
mod disk;
mod features;
mod finding;
mod process;
mod quorum;
mod registry;
mod replacement;
mod room;
mod safety;
mod subsystem;
mod task;

pub use buckets::LatencyBuckets;
pub use changes::{FindingChange, FindingChanges};
pub use clocks::{ClockJumps, ClockOffset, clock_skew};
pub use disk::{DiskLevel, DiskRoom, DiskUser, shrink_factor};
pub use features::{FEATURE_CONFLICTS, Feature, FeatureConflict, Features};
pub use finding::{FindingCode, HealthFinding, HealthReport, Severity, span_text};
pub use process::{AppliedState, HEALTH_CALL, HEALTH_CODES_CALL, ListedMember, ProcessHealth};
pub use quorum::{QuorumMember, QuorumView};
pub use registry::SubsystemRegistry;
pub use replacement::{keeps_replaced_files, may_replace_again};
pub use room::{DiskState, FULL_DISKS_ALARM_ID, Headroom, PauseFacts};
pub use safety::{CopyState, GroupCopies, ReplicaCopy, ReplicaStep, UnsafeStep, check_step};
pub use subsystem::{BackupPart, ClusterSetting, OwnedFile, SettingOrigin, SpaceUse, Subsystem};
pub use task::BackgroundTask;
