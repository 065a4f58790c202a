//! Wires a server process together. The daemon and the simulator both call it, and differ only in
//! their [`Ports`]: clock, spawner, disk and diallers.
//!
//! Every kind of process starts as a [`Process`]. A [`Member`] is built on that, and starts each
//! [`Extension`] that it was given; this crate knows none of them. The caller drives the loops of
//! consensus, and carries the requests of clients and peers to what is assembled here.
//!
//! | Task | Owns | Waits for |
//! |---|---|---|
//! | `health` | the log of findings | time |
//! | `scrub` | its position in the table files | time, the disk |
//! | `memory` | the aging of caches, and their metric | time |
//! | `disk` | the measurements of free space, and their alarm | time, the disk |
//! | `names` | the log's names of members | time, the disk |
//! | `directories` | the data that is set aside | time, the disk |
//!
//! These tasks [rest](Runtime::rest) while the member is idle.

mod directories;
mod engines;
mod extension;
mod health;
mod member;
mod memory;
mod memory_volumes;
mod peers;
mod ports;
mod process;
pub mod space;
pub mod volumes;

pub use quorate_tasks::{BoxFuture, Runtime, SteppedTasks};

pub use crate::{
    directories::{Directories, REPLACED_FILE, REPLACED_FILES, superseded_stores},
    extension::{Attachments, Extension, MemberPart, StopStage, Stopping},
    member::{Member, RebuildHook},
    peers::peer_hints,
    ports::{Ports, StoreAnswers, StoreInbox, StorePeers},
    process::Process,
    space::AlarmPort,
    volumes::{DiskFigures, Volumes},
};
