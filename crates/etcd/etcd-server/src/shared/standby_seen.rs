//! Whether a standby follows this cluster.
//!
//! A standby is only a client of one member. That member notifies the others, and each keeps an
//! empty file meanwhile, so that a restart with other flags does not end the standby unnoticed.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_duties::Feature;
use quorate_host::{Host, nanoseconds};
use quorate_node::PeerMessage;
use quorate_vfs::Open;

use super::Shared;
use crate::messages::Call;

/// The file in the member's directory.
pub(crate) const FILE: &str = "followed";
/// The question that carries the notice. Releases up to 0.2.0 answer it with an error.
pub(crate) const NOTICE: &[u8] = &[2];
/// A standby counts for this long after its last call: twice the longest wait of a call.
pub(crate) const MEMORY: Duration = Duration::from_mins(1);
/// No call has this id, so the answer to a notice is dropped.
const NOTICE_ID: u64 = u64::MAX;

/// A member's memory of a standby.
#[derive(Debug)]
pub(crate) struct StandbySeen {
    until_ns: AtomicU64,
    /// This member has served a standby since it last notified its peers.
    owes_notice: Mutex<bool>,
    has_file: AtomicBool,
    is_writing: AtomicBool,
}

impl StandbySeen {
    /// After a start, the standby gets the whole time to come back.
    pub(crate) fn load(host: &Host) -> Self {
        let names = host.vfs.list(&host.config.data_dir);
        let has_file = names.is_ok_and(|names| names.iter().any(|name| name == FILE));
        let until_ns = if has_file { expiry_ns(host) } else { 0 };
        Self {
            until_ns: until_ns.into(),
            owes_notice: false.into(),
            has_file: has_file.into(),
            is_writing: false.into(),
        }
    }
}

/// Whether a standby was served lately, which may have been since the last tick.
pub(crate) fn is_recent(shared: &Shared) -> bool {
    let seen = &shared.standby_seen;
    // Under the lock, no other thread finds the note taken but not yet counted.
    let mut owes_notice = seen.owes_notice.lock();
    *owes_notice |= shared.feed.take_standby_note() && note(shared);
    shared.host.clock.now().0 < seen.until_ns.load(Relaxed)
}

fn expiry_ns(host: &Host) -> u64 {
    host.clock.now().after(nanoseconds(MEMORY)).0
}

/// Notes that this member or a peer has served a standby. Returns whether that counts.
pub(crate) fn note(shared: &Shared) -> bool {
    // Flags that were there first prevail: a standby must not keep this member from restarting.
    let counts = shared.config.features().admit(Feature::StandbySource).is_ok();
    if counts {
        shared.standby_seen.until_ns.store(expiry_ns(&shared.host), Relaxed);
        shared.host.idleness.note_work();
    }
    counts
}

/// Notifies the peers of a standby that this member has served, and keeps the file current.
pub(crate) fn tick(shared: &Arc<Shared>) {
    let seen = &shared.standby_seen;
    let is_recent = is_recent(shared);
    if std::mem::take(&mut *seen.owes_notice.lock()) {
        let members = shared.replica.members();
        let body = Call::Question(Bytes::from_static(NOTICE)).encode();
        let all = members.voters.iter().chain(&members.learners);
        for &peer in all.filter(|it| **it != shared.host.identity.me) {
            shared
                .host
                .send(peer, PeerMessage::ServiceRequest { id: NOTICE_ID, body: body.clone() });
        }
    }
    if is_recent == seen.has_file.load(Relaxed) || seen.is_writing.swap(true, Relaxed) {
        return;
    }
    let server = Arc::clone(shared);
    shared.host.beside(Box::new(move |has_room| {
        // After a failure, as on a full disk, the next tick tries again.
        if has_room && write_file(&server.host, is_recent).is_ok() {
            server.standby_seen.has_file.store(is_recent, Relaxed);
        }
        server.standby_seen.is_writing.store(false, Relaxed);
    }));
}

fn write_file(host: &Host, exists: bool) -> io::Result<()> {
    let dir = &host.config.data_dir;
    let existed = host.vfs.list(dir)?.iter().any(|name| name == FILE);
    if exists && !existed {
        host.vfs.open(&dir.join(FILE), Open::CreateNew)?;
    } else if existed && !exists {
        host.vfs.remove(&dir.join(FILE))?;
    }
    host.vfs.sync_dir(dir)
}
