//! The continuous backup of etcd's key space.
//!
//! A target holds one *history* for each cluster that wrote to it. A history has *bases*, which are
//! full backups at a known log index, and *segments* of the [feed](quorate_etcd_kv::feed). A log
//! index is a restore point if segments lead to it from a base without a hole.
//!
//! | Module | Topic |
//! |---|---|
//! | `archiver` | finds a member's history, appends segments, and inspects them |
//! | `writers` | the claims of leaders, which tell a cluster from its copies |
//! | [`lineage`] | timelines: whose backup is whose, and which one a restore takes |
//! | [`descriptions`] | the records of `quorate init`'s descriptions, beside the timelines |
//! | `history_record` | a history's members, size and parent |
//! | `raise` | a restored cluster's first revision |
//! | `label` | the token and the members by which a backup names its cluster |
//! | `base` | writes and reads a base, in parts |
//! | `restore` | finds a restore point, and replays up to it |
//! | `retention` | removes what no promised restore point needs |
//! | `retention_record` | the cluster's record of what it has promised, and its comparison with the target |
//! | `catalog` | ranges and gaps, from the names alone |
//! | [`copies`] | full copies without changes after them, in every mode |
//! | [`copy_expiry`], [`removal`] | removes old copies; removes a history or a copy by its name |
//! | `scheduled_file` | the names of the loose files in a plain `--backup-dir` |
//! | `clock` | times from clocks that differ and are set |
//! | `dating` | records the times at which a member does not know the state |
//! | `times` | the times on offer |
//! | `names`, `object` | the format: `docs/formats/archive.md` |
//! | [`codes`] | the finding codes of backups, which the server and the tools share |
//!
//! Segments may overlap, since the log's committed entries are the same on every member. So the
//! members of one cluster need no lock, and a late write of a deposed leader does no harm. The crate
//! has no clock and no thread.

mod archiver;
mod base;
mod catalog;
mod clock;
pub mod codes;
pub mod copies;
pub mod copy_expiry;
mod dating;
pub mod descriptions;
mod error;
mod history_record;
mod label;
pub mod lineage;
mod names;
mod object;
mod raise;
pub mod removal;
mod restore;
mod retention;
pub mod retention_record;
mod scheduled_file;
#[cfg(test)]
mod tests;
mod times;
mod writers;

pub use crate::{
    archiver::{Archiver, Origin, Progress, SEGMENT_BYTES},
    base::write_base,
    catalog::{Catalog, Point, Stretch, histories},
    dating::{Dating, DatingReading},
    error::Error,
    history_record::{Census, HistoryRecord, Parent},
    label::ClusterLabel,
    names::{BaseName, cluster_of},
    raise::{REVISION_STEP, Raise, RestoreNote, RestoredRegions},
    restore::{Goal, Leg, Restore, RestorePoint},
    retention::{Expiry, expire},
    scheduled_file::ScheduledFile,
    times::{Offer, RestorableTimes},
    writers::{DirectoryIncarnation, Writer},
};
