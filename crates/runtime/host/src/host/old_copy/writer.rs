//! Writes the file `generation`, and tells the peers what has become durable.

use std::collections::BTreeSet;

use quorate_raft::NodeId;

use super::{OldCopy, OldCopyGuard};
use crate::{datadir::DataDirError, host::Host};

/// Lets one thread at a time write the file.
#[derive(Debug, Default)]
pub(super) struct Writer {
    is_running: bool,
    is_due: bool,
    /// The last write failed, and that was logged.
    has_failed: bool,
}

impl OldCopyGuard {
    /// Has the file written, after the write that may be running.
    pub(super) fn request_write(&self) {
        let mut writer = self.state().writer.lock();
        writer.is_due = true;
        if std::mem::replace(&mut writer.is_running, true) {
            return;
        }
        drop(writer);
        let this = self.clone();
        let writes_in_jobs = self.state().settings.get().is_some_and(|it| it.writes_in_jobs);
        if !writes_in_jobs || self.0.jobs.run("generation", Box::new(move || this.write())).is_err()
        {
            self.write();
        }
    }

    /// Writes until nothing is due. A failure ends no member: the next write begins a new file, and
    /// a disk that has really failed is found by the log.
    fn write(&self) {
        let state = self.state();
        loop {
            let mut writer = state.writer.lock();
            writer.is_running = std::mem::take(&mut writer.is_due);
            if !writer.is_running {
                return;
            }
            drop(writer);
            let (outcome, peers) = self.write_draft();
            let had_failed =
                std::mem::replace(&mut state.writer.lock().has_failed, outcome.is_err());
            if let (Err(error), false) = (outcome, had_failed) {
                let error = format!("{:#}", anyhow::Error::from(error));
                tracing::warn!(error, "can't store the generations, by which old copies are found");
            }
            for peer in peers {
                self.send_statement(peer, false);
            }
        }
    }

    /// Writes the file once. Returns the outcome, and the peers for which there is news.
    pub(super) fn write_draft(&self) -> (Result<(), DataDirError>, BTreeSet<NodeId>) {
        let Host { vfs, config, old_copy: state, .. } = &*self.0;
        let draft = state.record.lock().draft();
        let outcome = draft.content.write(&**vfs, &config.data_dir, self.owner());
        if let Some((error, _)) = state.found.get().filter(|_| !draft.content.evidence.is_empty()) {
            self.0.end(OldCopy { is_stored: outcome.is_ok(), ..error.clone() }.into());
            return (outcome, BTreeSet::new());
        }
        let mut record = state.record.lock();
        let before = record.shown.current();
        let mut peers = record.finish(draft, outcome.is_ok());
        let has_advanced = record.shown.current() != before;
        drop(record);
        if has_advanced {
            peers.extend(self.0.admitted_peers().into_iter().map(|it| it.0));
        }
        peers.retain(|peer| self.takes_statements(*peer));
        (outcome, peers)
    }
}
