//! Writes a base when one is due, in a job of its own, and then asks for the retention.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use quorate_archive_target::Target;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_archive::{Archiver, BaseName, retention_record::Mark, write_base};
use quorate_etcd_kv::{Reader, feed::FeedPosition};
use quorate_host::milliseconds;
use quorate_tasks::{Job, Moment};

use super::{Archiving, Member};

/// The longest pause that a slow base causes before the next one.
const PAUSE_MAX: Duration = Duration::from_hours(1);
/// The delay after a failed base, and between two retentions on a failing target.
const RETRY: Duration = Duration::from_secs(30);

/// Writes a base, and returns its history and name.
type BaseJob = Job<Option<(String, BaseName)>>;

/// The schedule of bases. At most one is written at a time.
pub(super) struct Bases {
    shared: Arc<Archiving>,
    target: Arc<dyn Target>,
    running: Option<(Moment, BaseJob)>,
    not_before: Moment,
    /// The last retention that followed a failed round.
    made_room: Option<Moment>,
    /// The retention record's demand for a full copy when the running one began, and when the last
    /// one did.
    demands: [Option<Mark>; 2],
}

impl Bases {
    pub(super) fn new(shared: Arc<Archiving>) -> Self {
        let target = shared.bounded_target();
        Self {
            shared,
            target,
            running: None,
            not_before: Moment::default(),
            made_room: None,
            demands: [None; 2],
        }
    }

    /// Applies the retention after a failed round, since a full target takes no further base.
    pub(super) fn make_room(&mut self) {
        if self.made_room.is_none_or(|at| self.shared.runtime.elapsed(at) >= RETRY) {
            self.made_room = Some(self.shared.runtime.now());
            self.shared.retention_record.ask_for_expiry();
        }
    }

    /// Takes note of a finished base, and begins one if it is due. The pause after a base is at
    /// least as long as that base took, so that repeated gaps do not occupy the leader.
    pub(super) fn tend(&mut self, archiver: &mut Archiver, member: &Member) -> anyhow::Result<()> {
        if let Some((begun, job)) = self.running.take_if(|(_, job)| job.is_finished()) {
            let mut pause = self.shared.runtime.elapsed(begun).min(PAUSE_MAX);
            match job.into_output().flatten() {
                Some((history, base)) => {
                    archiver.note_base(&history, base);
                    self.demands[1] = self.demands[0];
                }
                None => pause = pause.max(RETRY),
            }
            self.not_before = self.shared.runtime.now() + pause;
        }
        let interval_ms = milliseconds(self.shared.settings.base_interval);
        // One copy serves a demand, even if the clock was set back.
        let demand = self.shared.retention_record.keys_copy_after();
        let open = demand.filter(|_| demand != self.demands[1]);
        // A time far in the future says nothing of a base's age.
        let is_due = archiver.base().is_none_or(|it| {
            self.shared.runtime.wall_ms().abs_diff(it.time_ms) >= interval_ms
                || Some(Mark::from(it)) <= open
        });
        let may_begin = self.running.is_none() && self.shared.runtime.now() >= self.not_before;
        let Some(history) = self.shared.history().filter(|_| is_due && may_begin) else {
            return Ok(());
        };
        // The round has caught up with the cluster, so this state is not older than the segments'
        // beginning.
        let state = (self.shared.handle.reader(), self.shared.runtime.wall_ms());
        archiver.flush(member)?;
        self.shared.retention_record.note_own_copy(self.shared.handle.status().raft_term, state.1);
        self.demands[0] = demand;
        let shared = Arc::clone(&self.shared);
        let target = Arc::clone(&self.target);
        let work = move || run(&shared, &*target, &history, state).map(|base| (history, base));
        let job = self.shared.runtime.spawn_blocking("archive-base", work);
        self.running = Some((self.shared.runtime.now(), job.context("start a thread")?));
        Ok(())
    }
}

fn run(
    shared: &Archiving,
    target: &dyn Target,
    history: &str,
    state: (Reader, u64),
) -> Option<BaseName> {
    let base = write(shared, target, history, state).context("write a full backup");
    shared.retention_record.ask_for_expiry();
    let written = base.as_ref().ok().copied();
    let failure = base.err().map(|error| format!("{error:#}"));
    if let Some(error) = &failure {
        shared.metrics.failures.increment();
        tracing::error!(error, "archiving has failed");
    }
    shared.health.note_base(failure);
    written
}

fn write(
    shared: &Archiving,
    target: &dyn Target,
    history: &str,
    (reader, time_ms): (Reader, u64),
) -> anyhow::Result<BaseName> {
    let begun = shared.runtime.now();
    let handle = &shared.handle;
    ensure!(!reader.is_corrupt(), "the alarm CORRUPT is raised");
    let own = handle.feed().and_then(|it| it.buffer().read(FeedPosition::of(&reader), 0).ok());
    let mark = own.map_or(0, |own| own.after.mark);
    let state = (reader, handle.provenance());
    let recipients = shared.recipients.as_deref();
    let (base, size_bytes) = write_base((target, history), recipients, state, (mark, time_ms))?;
    shared.metrics.bases.increment();
    shared.metrics.bytes.add(size_bytes);
    let revision = base.revision;
    let took = shared.runtime.elapsed(begun);
    tracing::info!(history, revision, size_bytes, ?took, "archived a full copy");
    Ok(base)
}
