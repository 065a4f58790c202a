//! A backup ahead of the schedule, after `ctl apply` has changed the users.
//!
//! Until a backup has that change, a restore would let a retired user or a replaced key in again.

use std::time::Duration;

use anyhow::{Result, ensure};
use parking_lot::{Condvar, Mutex};

/// The exchange between the call that asks for a backup, and the thread that saves etcd's keys.
#[derive(Debug, Default)]
pub(crate) struct EarlyBackup {
    revisions: Mutex<AuthRevisions>,
    asked: Condvar,
}

/// Revisions of the users and roles. `None` is below all.
#[derive(Debug, Default)]
struct AuthRevisions {
    wanted: Option<u64>,
    attempted: Option<u64>,
    saved: Option<u64>,
}

impl EarlyBackup {
    /// Asks for a backup with this revision of the users. Returns whether it is still to come.
    pub(crate) fn ask(&self, auth_revision: u64) -> Result<bool> {
        let mut revisions = self.revisions.lock();
        let wanted = Some(auth_revision);
        revisions.wanted = revisions.wanted.max(wanted);
        self.asked.notify_all();
        let is_pending = revisions.attempted < wanted;
        ensure!(
            is_pending || revisions.saved >= wanted,
            "the scheduled backup has failed: see `quorate ctl doctor`"
        );
        Ok(is_pending)
    }

    /// Waits for `pause`, or until a backup is asked for. Returns whether one is.
    pub(super) fn wait(&self, pause: Duration) -> bool {
        let is_idle = |revisions: &mut AuthRevisions| revisions.wanted <= revisions.attempted;
        let mut revisions = self.revisions.lock();
        self.asked.wait_while_for(&mut revisions, is_idle, pause);
        !is_idle(&mut revisions)
    }

    /// Notes the end of a backup that began at this revision of the users.
    pub(super) fn note(&self, auth_revision: u64, is_saved: bool) {
        let mut revisions = self.revisions.lock();
        revisions.attempted = Some(auth_revision);
        if is_saved {
            revisions.saved = revisions.attempted;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_backup_is_due_once_for_each_change_and_its_failure_is_reported() {
        let early = EarlyBackup::default();
        assert!(!early.wait(Duration::ZERO));
        assert!(early.ask(5).unwrap() && early.wait(Duration::from_hours(1)));
        early.note(4, true);
        assert!(early.ask(5).unwrap(), "that backup began before the change");
        early.note(5, false);
        assert!(early.ask(5).is_err() && !early.wait(Duration::ZERO));
        early.note(5, true);
        assert!(!early.ask(5).unwrap() && early.ask(6).unwrap());
    }
}
