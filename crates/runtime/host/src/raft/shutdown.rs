//! How the Raft loop ends: on request, after transferring leadership, or because the log failed or
//! an invariant is violated.

use std::{
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use quorate_node::NodeEvent;
use quorate_raft::{Broken, GroupId, Mono, Role};

use super::RaftLoop;
use crate::{
    Error,
    datadir::flight_files::{self, Reason},
    env::nanoseconds,
    host::RaftInput,
    oneshot::WakeBatch,
    peers::AlreadyBootstrapped,
};

/// How long a failed loop waits for its flight recordings to be written.
const RECORDINGS_WAIT_MAX: Duration = Duration::from_secs(5);

impl RaftLoop {
    /// A leader first transfers leadership, so that the others need not wait for an election
    /// timeout.
    pub(super) fn begin_to_stop(&mut self, now: Mono) {
        let wait_ns = nanoseconds(self.host.config.election_timeout);
        self.end_at = Some(if self.leads_any_group() { now.after(wait_ns) } else { now });
    }

    /// Transfers the leadership of each group. It runs in every round of a stop, since the first
    /// choice may have stopped too. Without a successor there is nothing to wait for.
    pub(super) fn transfer_leaderships(&mut self, now: Mono) {
        let leads = |group: &&GroupId| self.node.role(**group) == Some(Role::Leader);
        let led: Vec<_> = self.replicas.keys().filter(leads).copied().collect();
        let mut has_successor = false;
        for &group in &led {
            let Some(view) = self.node.view(group) else { continue };
            let Some(to) = view.successor() else { continue };
            has_successor = true;
            if view.transferee != Some(to) {
                self.step(now, NodeEvent::TransferLeader { group, to });
            }
        }
        // A former leader stays until its vote for the successor is durable, and so is sent.
        if !has_successor && !led.is_empty() {
            self.end_at = Some(now);
        }
    }

    fn leads_any_group(&self) -> bool {
        self.replicas.keys().any(|group| self.node.role(*group) == Some(Role::Leader))
    }

    /// Whether this node leads no group and all its records are durable.
    pub(super) fn can_stop_now(&self) -> bool {
        self.log.is_idle() && !self.leads_any_group()
    }

    /// Ends the loop after a failure. Proposals fail too, since nothing would time them out. All
    /// waiters are answered before the recordings are written, because the disk may have failed and
    /// may hang.
    pub(super) fn fail(&mut self, reason: Option<Reason>) {
        self.close();
        for replica in self.replicas.values() {
            replica.unanswered.stop(Error::Stopped);
        }
        if let Some(reason) = reason {
            self.keep_recordings(reason);
        }
    }

    /// Fails all current and future requests that need a round. Proposals are left to their group,
    /// which may still apply them.
    pub(super) fn close(&mut self) {
        let mut batch = WakeBatch::default();
        let now = self.host.clock.now();
        self.replicas.values().for_each(|replica| replica.status.end(now));
        // Dropping a queued job closes the log.
        drop(self.host.log.take(|_| true, || now.0));
        self.host.log.set_unsynced_since(None);
        self.inspections.end(&mut batch);
        self.erasures.end(&mut batch);
        let removing = std::mem::take(&mut self.removing).into_values().flatten();
        let reads = std::mem::take(&mut self.reads).into_values().flat_map(|(_, waiters)| waiters);
        let new = std::mem::take(&mut self.new_reads).into_values().flatten();
        let changes = std::mem::take(&mut self.changes).into_values();
        for waiter in reads.chain(new).chain(removing).chain(changes) {
            waiter.give(Err(Error::Stopped), &mut batch);
        }
        for input in self.host.raft.close().into_iter().chain(self.inputs.drain(..)) {
            match input {
                RaftInput::Add(new, waiter) => {
                    // The group may already have proposals.
                    new.replica.unanswered.stop(Error::Stopped);
                    waiter.give(Err(Error::Stopped), &mut batch);
                }
                RaftInput::Read(_, waiter)
                | RaftInput::Remove(_, waiter)
                | RaftInput::Rewind(_, _, waiter)
                | RaftInput::EraseLog(_, waiter)
                | RaftInput::Change(_, _, waiter) => {
                    waiter.give(Err(Error::Stopped), &mut batch);
                }
                RaftInput::Inspect(_, waiter) => waiter.give(Err(Error::Stopped), &mut batch),
                RaftInput::Recording(_, waiter) => waiter.give(Err(Error::Stopped), &mut batch),
                RaftInput::Event(_)
                | RaftInput::Applied
                | RaftInput::Pause(_)
                | RaftInput::Tune
                | RaftInput::Aliases(_)
                | RaftInput::Send(..)
                | RaftInput::LogDone(_)
                | RaftInput::LogSynced(_)
                | RaftInput::Installed(_)
                | RaftInput::Retired(..)
                | RaftInput::ShowLogs(_)
                | RaftInput::Floors(_)
                | RaftInput::KeepRecording
                | RaftInput::Failed(_)
                | RaftInput::Stop => {}
            }
        }
    }

    /// Writes the recordings and waits for that, since the driver may end the process next. The
    /// wait is bounded, because the disk may hang.
    fn keep_recordings(&self, reason: Reason) {
        let (kept, wait) = mpsc::channel::<()>();
        self.keep_recordings_in_job(reason, kept);
        let now = self.host.clock.now();
        if let Some(until) = self.host.clock.instant(now.after(nanoseconds(RECORDINGS_WAIT_MAX))) {
            // Nothing is ever sent: the channel closes when the job ends.
            let _ = wait.recv_timeout(until.saturating_duration_since(Instant::now()));
        }
    }

    fn recordings(&self) -> impl Iterator<Item = (GroupId, Vec<u8>)> {
        let recording = |group: &GroupId| Some((*group, self.node.recording(*group)?));
        self.replicas.keys().filter_map(recording).take(flight_files::RECORDINGS_MAX)
    }

    /// Writes the recordings on request, without waiting.
    pub(super) fn keep_asked_recordings(&self) {
        self.keep_recordings_in_job(Reason::Asked, ());
    }

    /// Writes the recordings in a job, which then drops `kept`.
    fn keep_recordings_in_job(&self, reason: Reason, kept: impl Send + 'static) {
        let recordings: Vec<_> = self.recordings().collect();
        if recordings.is_empty() && reason == Reason::Asked {
            return tracing::warn!("there is no flight recorder: --flight-recorder-bytes is 0");
        }
        let host = Arc::clone(&self.host);
        let job = move || {
            for (_, recording) in &recordings {
                flight_files::keep(&*host.vfs, &host.config.data_dir, reason, recording);
            }
            drop(kept);
        };
        if let Err(error) = self.host.jobs.run("flight", Box::new(job)) {
            tracing::error!(%error, "the flight recording can't be kept");
        }
    }
}

/// The reason to write the recordings after this error, if there is one.
pub(super) fn reason(error: &anyhow::Error) -> Option<Reason> {
    if error.downcast_ref::<Broken>().is_some() {
        return Some(Reason::Invariant);
    }
    let is_refused = error.is::<AlreadyBootstrapped>() || error.is::<crate::host::OldCopy>();
    (!is_refused).then_some(Reason::Disk)
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use quorate_node::RoleChange;
    use quorate_raft::Term;
    use quorate_vfs::MemoryVfs;

    use super::*;
    use crate::{
        SYSTEM_GROUP, Waiter,
        testing::{ME, SteppedProcess},
    };

    /// A failed disk that hangs must neither delay the waiters nor leave the member reporting that
    /// it leads.
    #[test]
    fn waiters_fail_before_recordings_are_written() {
        let vfs = MemoryVfs::new();
        let is_kept =
            |vfs: &MemoryVfs| vfs.files().iter().any(|(path, _)| path.starts_with("data/flight"));
        let mut process = SteppedProcess::start(&vfs);
        let group = &process.groups[0];
        let status = &group.replica.status;
        let group_id = SYSTEM_GROUP;
        let term = Term(3);
        let leader = Some(ME);
        status.set_role(Mono(1), &RoleChange { group: group_id, role: Role::Leader, term, leader });
        assert_eq!((status.leads(), status.leader()), (Some(term), leader));
        let heard = Arc::new(Mutex::new(Vec::new()));
        let waiter = || {
            let heard = Arc::clone(&heard);
            let vfs = vfs.clone();
            let note = move |outcome| heard.lock().push((outcome, is_kept(&vfs)));
            Waiter::Call(Box::new(note))
        };
        group.replica.read(waiter());
        let scope = quorate_node::Scope::Anywhere;
        group.replica.propose(&group.pending, b"x", scope, Some((waiter(), None)));
        process.host.end(anyhow::anyhow!("the disk failed"));
        process.raft.round().unwrap_err();
        assert_eq!(*heard.lock(), [(Err(Error::Stopped), false); 2]);
        // A job writes them, since the disk may hang.
        assert!(!is_kept(&vfs));
        process.env.jobs.begin();
        assert!(is_kept(&vfs));
        let status = &process.groups[0].replica.status;
        assert_eq!((status.leads(), status.leader()), (None, None));
    }
}
