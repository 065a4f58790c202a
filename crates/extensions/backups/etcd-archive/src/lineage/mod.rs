//! Decides whose backup is whose, and which one is production's newest, from recorded facts alone.
//!
//! Every cluster is on one [`Timeline`](quorate_etcd_kv::Timeline), and each of its backups says
//! so. A token selects lineages. Their highest timeline is production, unless it has a rival, and
//! the highest log index is its newest backup. Members look for rivals while they run, so that the
//! operator can settle a conflict before a restore depends on it.
//!
//! | Module | Topic | Pure |
//! |---|---|---|
//! | `state` | how a cluster draws its timeline, and notices that it is a copy | yes |
//! | `ledger` | the timelines of a repository, their rivals, and claims | yes |
//! | `starts` | how two clusters on one timeline notice each other | |
//! | `choice` | the backup that a restore takes | yes |
//! | `legacy` | the backups that record no timeline | yes |
//! | `ancestry` | which of those a timeline stands for | yes |
//! | `records` | the objects that hold these facts: `docs/formats/timelines.md` | |
//! | `backup` | a history or a copy, reduced to the facts that `choice` needs | |
//!
//! Postgres numbers timelines in the same way. No design can tell production from a cluster that
//! was restored without `--drill` while production was down. A restore can only name the writes
//! that it passes over.

mod ancestry;
mod backup;
mod choice;
mod ledger;
mod legacy;
mod records;
mod starts;
mod state;

pub(crate) use self::records::tag_history;
pub use self::{
    backup::{Backup, Inventory},
    choice::{Owner, Refusal},
    ledger::{Claim, Ledger, Record, Series, Standing},
    records::{LOOSE_FILES_FOLDER, RecordCache, timeline_of},
    starts::{MemberStart, Twin},
    state::{MemberFacts, TimelineState},
};
