//! Wires the features of a server process together. The daemon and the simulator both call it, and
//! differ only in their [`Ports`]: clock, spawner, disk and dialler.
//!
//! Every kind of process starts as a [`Process`]. A [`Member`] or a [`JoinedStore`] is built on
//! that; a Byzantine-safe member needs only the process. The caller drives the loops of consensus,
//! and carries the requests of clients and peers to what is assembled here.
//!
//! | Task | Owns | Waits for |
//! |---|---|---|
//! | `health` | the log of findings | time |
//! | `scrub` | its position in the table files | time, the disk |
//! | `disk` | the measurements of free space, and their alarm | time, the disk |
//! | `names` | the log's names of members | time, the disk |
//! | `directories` | the data that is set aside | time, the disk |
//! | `advice`, `advice-files` | the adviser; its files | time, peers; the disk |
//! | `archive*` | the continuous backup, and its promise | time, its target |
//! | `sites` | a site's connection to its parent; a parent's terms | time, the parent |
//! | `standby*` | a standby's connections to its source | time, the source |
//! | `tikv`, `store*` | placement's and TiKV's timers; the store | time; peers, clients, the disk |

mod archive;
mod directories;
mod engines;
mod health;
mod member;
mod memory;
mod peers;
mod ports;
mod process;
mod regions;
mod space;
#[cfg(test)]
mod tests;
mod volumes;

pub use quorate_advice_runner::RebuildHook;
pub use quorate_etcd_standby::SourceDialer;
pub use quorate_sites_uplink::{CallError, ParentLink, SiteDriver};
pub use quorate_tasks::{BoxFuture, Runtime, SteppedTasks};
pub use quorate_tikv_store::LinkEvent;

pub use crate::{
    archive::{ArchiveMetrics, OwnCluster, RegionArchiveMetrics},
    directories::{REPLACED_FILE, REPLACED_FILES, superseded_stores},
    member::Member,
    memory::{BucketFault, BucketFaults, MemoryNetwork},
    peers::peer_hints,
    ports::{Dialer, Ports, StoreInbox, StorePeers},
    process::Process,
    regions::{
        Backends, Regions, StoreAdmission, check_directory,
        joined::{JoinedPeer, JoinedStore, Retired},
    },
    volumes::{DiskFigures, Volumes},
};
