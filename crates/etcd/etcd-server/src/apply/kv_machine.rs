//! etcd's key space as a replicated state machine: turns committed entries into commands and
//! results.
//!
//! This is step 7 of "One write" in `ARCHITECTURE.md`, and runs on the thread that runs the apply
//! loop's round. That loop passes a run of committed entries to
//! [`KvMachine::apply`](StateMachine::apply), which opens their envelopes and has the [`Store`]
//! execute them as one engine commit. The results are queued in
//! [`publication`](super::publication), which makes them visible step by step.
//!
//! Every member applies the same commands in the same order, and must reach the same state (Raft
//! paper, section 2). So this module keeps two things apart:
//!
//! - The replicated state depends on the entries alone. A member that cannot apply an entry stops,
//!   because skipping it would make this member diverge silently.
//! - The rest is local: which replies a client waits for, whether this member times the leases, and
//!   the `housekeeping` between runs, such as purging compacted revisions. Purging takes small
//!   steps, when the loop is idle and for a share of its time when it is busy.

mod damage;
mod housekeeping;
mod layers;

use std::{
    fmt,
    sync::{
        Arc,
        atomic::Ordering::{Relaxed, SeqCst},
    },
};

use anyhow::Context;
use quorate_engine::{Durability, Engine};
use quorate_etcd_api::backend::Admitted;
use quorate_etcd_kv::{
    AccountRecords, Budget, Committed, EntrySource, Error, PURGE_CHANGE_STEPS, Store,
};
use quorate_etcd_member::account::HashChain;
use quorate_host::{Install, Job, Run, StateMachine, Waiter, oneshot::WakeBatch};
use quorate_node::{Entry, Envelope, RoleChange};
use quorate_raft::{EntryId, EntryKind, Index, Mono, Role, Term};
use quorate_storage::StateDir;

use self::damage::Hindrance;
use super::publication::{Publication, Publications};
use super::{bugs, log_size};
use crate::extensions::{MissingExtension, check_command, fixes_account_mode};
use crate::maintenance::{Defragmenter, Migrator, file_compaction};
use crate::metrics;
use crate::repair::Repairer;
use crate::shared::{MachineInput, Shared, key_count};

/// The [`Budget`] of one step of purging when idle: about half a millisecond, or 2 MiB.
const PURGE_STEPS: usize = 4_096;
/// Under load, purging gets this many times the budget that the applied changes will take to purge,
/// so that the backlog shrinks.
const PURGE_SHARE: usize = 2;
/// The largest budget of one step of purging between two runs: 32 MiB.
const PURGE_BUSY_STEPS_MAX: usize = 65_536;
/// The [`Budget`] of one step of counting a prefix for its quota: about a third of a millisecond.
const COUNT_STEPS: usize = 2_048;

/// The remedy for an entry that this version cannot apply.
const LATER_VERSION: &str =
    "the log was written by a later version of this program: start this member with that version";

const NOT_COMPACTED: &str = "the state's files can't be compacted";

/// The key space, and its results that are not yet visible.
pub struct KvMachine {
    shared: Arc<Shared>,
    store: Store,
    /// `None` unless the member is accountable.
    chain: Option<Box<dyn HashChain>>,
    /// Results that are applied and not yet visible.
    publications: Publications,
    /// The term in which this node leads, until its first entry is applied.
    elected: Option<Term>,
    /// The term in which this node leads.
    leads: Option<Term>,
    /// Whether there may be compacted revisions to purge.
    purging: bool,
    /// The budget of purging before the next run.
    purge_share: usize,
    /// The clients of physical compactions, each with the revision up to which it awaits the purge.
    purge_waiters: Vec<(i64, Waiter<()>)>,
    /// The most bytes that one run has written, and read for replies.
    made_bytes_most: usize,
    /// Whether a job is hashing a compaction.
    hashing: bool,
    /// A snapshot has replaced the state that is being hashed, so the result is ignored.
    hash_is_stale: bool,
    /// The time at which the current purge began.
    purging_since: Option<Mono>,
    /// The time at which the running checkpoint began, the number of versions purged by then, and
    /// the applied index.
    checkpointing: Option<(Mono, u64, u64)>,
    /// The index of the last completed checkpoint.
    checkpointed: u64,
    /// The versions purged before the last completed checkpoint. Only those have left the file and
    /// its size.
    purged_durably: u64,
    /// The disk has become low, and only a checkpoint shortens the log.
    owes_checkpoint: bool,
    defragmenter: Defragmenter,
    migrator: Migrator,
    /// The number of jobs that are compacting the engine's files.
    compactions: usize,
    /// A run was applied, or a job has compacted files, since the last step of a rewrite.
    owes_rewrite_step: bool,
    /// The engines that a rewrite or a migration has just replaced.
    replaced: Vec<Box<dyn Engine>>,
    repairer: Repairer,
    hindrance: Hindrance,
}

impl fmt::Debug for KvMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KvMachine").field("applied", &self.store.applied()).finish_non_exhaustive()
    }
}

impl StateMachine for KvMachine {
    fn applied(&self) -> EntryId {
        let applied = self.store.applied();
        EntryId { term: Term(applied.term), index: Index(applied.index) }
    }

    /// Ends a run at the first entry of the term in which this node was elected. All entries of
    /// earlier terms are applied at that point, so the lessor is promoted right after it.
    fn ends_run(&self, entry: &Entry) -> bool {
        self.elected.is_some_and(|elected| entry.meta.term >= elected)
    }

    /// Applies `run`, or a prefix of it, and queues the results. Returns the remaining entries.
    fn apply(&mut self, mut run: Run) -> anyhow::Result<Run> {
        debug_assert!(self.publications.is_empty(), "a run begins before the last one is visible");
        // In accountable mode, the hash chain may shorten the run or replace a refused command.
        let (length, substitute) = match &self.chain {
            Some(chain) => chain.screen(&self.store, &run)?,
            None if self.hindrance.singly_until > 0 => (1, None),
            None => (run.len(), None),
        };
        let mut committed = Vec::with_capacity(run.len());
        let mut sources = Vec::with_capacity(run.len());
        let mut local_sequences = Vec::with_capacity(run.len());
        for (index, entry) in run.iter().take(length) {
            let envelope = open_envelope(*index, entry)?;
            let is_local =
                |envelope: &Envelope<'_>| envelope.origin == self.shared.host.identity.me;
            let sequence = envelope.filter(is_local).map(|envelope| envelope.sequence);
            // Each command has a reply, and entries without a command have none.
            if envelope.is_some() {
                local_sequences.push(sequence);
            }
            sources
                .push(EntrySource { buffer: Some(&entry.payload), is_foreign: sequence.is_none() });
            committed.push(Committed {
                index: index.0,
                term: entry.meta.term.0,
                command: envelope.map(|envelope| envelope.command),
                reply_bytes_max: self.reply_bytes_max(sequence),
            });
        }
        if let Some(first) = committed.first_mut().filter(|_| substitute.is_some()) {
            first.command = substitute;
        }
        // A command of an extension that this build lacks stops the member before any of the run is
        // committed.
        if !self.shared.config.absent_extensions.is_empty() {
            let mut commands = committed.iter().filter_map(|entry| entry.command);
            commands.try_for_each(|command| check_command(&self.shared.config, command))?;
        }
        let begun = self.shared.host.clock.now();
        let account = |applied, output: &_| match &mut self.chain {
            Some(chain) => Ok(chain.extend(&run, applied, output)),
            // The run must not be committed: the chain begins with this entry, and a later start in
            // the right mode could not make up for it.
            None if fixes_account_mode(&self.shared.config, output) => Err(Error::AccountMissing),
            None => Ok(AccountRecords::default()),
        };
        // The commit need not be synced: the entries are durable in the log, which is kept until a
        // checkpoint.
        let output = self.store.apply_accounted(&committed, &sources, Durability::Relaxed, account);
        let output = match output {
            Ok(output) => output,
            Err(error) => return self.take_back(run, length, error),
        };
        if self.hindrance.singly_until > 0 {
            self.applied_singly();
        }
        self.layers_applied(&run, &committed, &output)?;
        self.settle_charges(&local_sequences, &output.stored_bytes);
        let took = self.shared.host.clock.elapsed(begun);
        let slow_apply = self.shared.config.reporting.slow_apply;
        metrics::time_applied(&self.shared.metrics, slow_apply, &committed, &output, took);
        let applied = self.store.applied();
        // The store ends a run early when it has produced too many bytes.
        let rest = run.split_off(run.partition_point(|(index, _)| index.0 <= applied.index));
        self.owes_rewrite_step = true;
        if output.compacted.is_some() {
            self.purging = true;
            self.hash_compaction(&self.store.reader());
        }
        self.made_bytes_most = self.made_bytes_most.max(output.made_bytes);
        self.shared.certified.charge(output.made_bytes);
        self.shared.keys.add(self.shared.metrics.count_applied(&output));
        // Each run earns the purge a budget, or constant load would leave it no time and the files
        // would grow without bound.
        if self.purging {
            let changes: usize = output.revisions.iter().map(|one| one.changes()).sum();
            // A value is charged when its change is examined, and when it is removed.
            let of_values = 2 * Budget::steps_for_bytes(output.made_bytes);
            self.purge_share +=
                PURGE_SHARE * (PURGE_CHANGE_STEPS * changes.max(run.len()) + of_values);
        }
        if output.members_changed {
            self.learn_directories()?;
        }
        self.publish_state()?;
        // The new state is queued first, so that a client that has its reply can read its write.
        let promotion = self.elected.take_if(|elected| applied.term >= elected.0);
        let output = self.publish_rebase(output)?;
        self.publications.push_run(output, local_sequences, promotion, applied.index);
        Ok(rest)
    }

    fn is_stalled(&self) -> bool {
        self.hindrance.is_stalled
    }

    fn note_empty_entries(&mut self, last: Index) {
        self.repairer.unchanged_until = last.0;
    }

    fn publish(&mut self) -> bool {
        self.publications.publish(&self.shared)
    }

    fn checkpoint(&mut self) -> anyhow::Result<Index> {
        let begun = self.shared.host.clock.now();
        self.store.checkpoint()?;
        self.shared.metrics.checkpoint_seconds.observe(self.shared.host.clock.elapsed(begun));
        self.purged_durably = self.store.purged_versions();
        self.checkpointed = self.store.applied().index;
        Ok(Index(self.checkpointed))
    }

    fn log_bytes_max(&self) -> u64 {
        log_size::bytes_max(&self.shared.config)
    }

    fn log_bytes_kept(&self) -> u64 {
        log_size::bytes_kept(&self.shared.config, self.shared.state.sizes.live.load(Relaxed))
    }

    fn log_hold_bytes(&self) -> u64 {
        log_size::hold_bytes(&self.shared.config, self.shared.state.sizes.live.load(Relaxed))
    }

    fn wants_checkpoint(&self) -> bool {
        // A finished purge asks for one too: a physical compaction is answered only when its
        // removals are durable.
        self.store.wants_checkpoint()
            || (!self.purging && !self.is_purged())
            || self.delays_erasure()
    }

    fn begin_checkpoint(&mut self) -> anyhow::Result<Option<Job>> {
        let now = self.shared.host.clock.now();
        self.checkpointing = Some((now, self.store.purged_versions(), self.store.applied().index));
        Ok(Some(self.store.begin_checkpoint()?))
    }

    fn end_checkpoint(&mut self) -> anyhow::Result<bool> {
        if !self.store.end_checkpoint()? {
            return Ok(false);
        }
        if let Some((begun, purged, index)) = self.checkpointing.take() {
            self.checkpointed = self.checkpointed.max(index);
            self.shared.metrics.checkpoint_seconds.observe(self.shared.host.clock.elapsed(begun));
            self.purged_durably = self.purged_durably.max(purged);
        }
        self.publish_state()?;
        Ok(true)
    }

    /// Replaces the state with a received snapshot (Raft paper, section 7). Readers of the old
    /// state keep their views.
    fn restore(&mut self, install: Install<'_>) -> anyhow::Result<()> {
        self.chain.as_ref().map_or(Ok(()), |chain| chain.before_snapshot())?;
        self.shared.defragments.installs.fetch_add(1, SeqCst);
        self.replaced.extend(self.migrator.restore(&self.shared, &mut self.store, install)?);
        self.begin_with_new_state()
    }

    /// Only a leader times leases, and only once all entries of earlier terms are applied: before
    /// that, the lessor may lack what those terms acknowledged.
    ///
    /// Source: etcd promotes its lessor at the applied empty entry of its term
    /// (`server/etcdserver/server.go`, `applyEntryNormal`).
    fn change_role(&mut self, change: &RoleChange) {
        let leads = change.role == Role::Leader;
        self.elected = leads.then_some(change.term);
        self.leads = self.elected;
        // The lessor is already primary for this term. A second promotion would restart its leases'
        // timers.
        if self.shared.lessor.lock().demote_unless(self.elected.map(|term| term.0)) {
            self.elected = None;
        }
        let applied = self.store.applied().term;
        // If an entry of this term is applied already, the promotion is due at once.
        if let Some(term) = self.elected.take_if(|elected| applied >= elected.0) {
            self.publications.push(Publication::Promotion(term));
        }
    }

    fn look(&mut self) -> anyhow::Result<()> {
        key_count::begin_if_wanted(&self.shared, self.store.reader());
        let inputs = std::mem::take(&mut *self.shared.machine.lock());
        for input in inputs {
            match input {
                MachineInput::Purged(revision, waiter) => {
                    // Drop the waiters of clients that have left, before the list grows.
                    if self.purge_waiters.len() == self.purge_waiters.capacity() {
                        self.purge_waiters.retain(|(_, waiter)| !waiter.is_abandoned());
                    }
                    self.purge_waiters.push((revision, waiter));
                }
                MachineInput::Repair => self.repair()?,
                MachineInput::DiskLow => self.owes_checkpoint = true,
                MachineInput::FilesCompacted => {
                    self.compactions -= 1;
                    self.owes_rewrite_step = true;
                    self.store.end_file_compaction().context(NOT_COMPACTED)?;
                    self.publish_state()?;
                }
                MachineInput::Hashed(outcome) => {
                    let is_stale = std::mem::take(&mut self.hash_is_stale);
                    self.hashing = false;
                    // A hash may fail because a snapshot has replaced its state. That is no damage,
                    // and must not stop the member.
                    // Damage that it has met is recorded, and that compaction gets no hash.
                    let is_survived = self.shared.state.is_repaired()
                        && outcome.as_ref().is_err_and(quorate_host::is_damage);
                    if !is_stale && !is_survived {
                        outcome?;
                    }
                    bugs::fail_on_stale_hash(&self.shared, is_stale)?;
                }
            }
        }
        Ok(())
    }

    /// Does one step of housekeeping. Returns whether the apply loop should count it as a write.
    fn work(&mut self, is_idle: bool) -> anyhow::Result<bool> {
        // The loop makes a checkpoint only after a write, so this reports one.
        if std::mem::take(&mut self.owes_checkpoint) {
            return Ok(true);
        }
        if self.is_counting_usage() {
            let counted = self.store.count_usage_within(&mut Budget::new(COUNT_STEPS));
            self.hindrance.stops_count = self.is_hindered(&counted);
            if !self.hindrance.stops_count {
                counted.context("count the usage of a quota")?;
            }
        }
        // Under load, a rewrite gets one step for each run, so that neither starves the other.
        let has_turn = std::mem::take(&mut self.owes_rewrite_step) || is_idle;
        if has_turn && self.publications.is_empty() && self.step_rewrite()? {
            return Ok(true);
        }
        // The report precedes the attempt to start a job. A file whose last reader leaves after it
        // is found at the next tick.
        file_compaction::report(&self.shared, &self.store);
        self.defragmenter.report(&self.shared);
        // A defragmentation needs a moment without jobs.
        let may_add = self.compactions == 0 || !self.defragmenter.is_wanted(&self.shared);
        // Until the newest state is visible, the one before it keeps replaced files in use.
        if may_add && self.publications.is_empty() {
            let started = file_compaction::start(&self.shared, &mut self.store);
            self.compactions += usize::from(started.context(NOT_COMPACTED)?);
        }
        if is_idle {
            return if self.publications.is_empty() && self.may_purge_when_idle() {
                self.purge(PURGE_STEPS)
            } else {
                Ok(false)
            };
        }
        if self.purge_share < PURGE_STEPS {
            return Ok(false);
        }
        let steps = std::mem::take(&mut self.purge_share).min(PURGE_BUSY_STEPS_MAX);
        self.purge(steps)
    }

    fn has_work(&self) -> bool {
        self.may_purge_when_idle()
            || self.is_counting_usage()
            || !self.publications.is_empty()
            || self.must_migrate()
            || self.must_defragment()
    }

    fn take_replaced(&mut self) -> Option<Box<dyn Engine>> {
        self.replaced.pop()
    }

    /// Answers the clients that wait for a purge, once it is complete.
    fn end_round(&mut self) {
        if !self.is_purged() || self.hashing || self.purge_waiters.is_empty() {
            return;
        }
        let compacted = self.store.reader().compact_revision();
        let mut batch = WakeBatch::default();
        let done = self.purge_waiters.extract_if(.., |(revision, _)| *revision <= compacted);
        done.for_each(|(_, waiter)| waiter.give(Ok(()), &mut batch));
    }
}

impl KvMachine {
    pub(crate) fn new(
        shared: Arc<Shared>,
        store: Store,
        dir: StateDir,
        chain: Option<Box<dyn HashChain>>,
    ) -> Self {
        let reader = store.reader();
        let hindrance = Hindrance { is_stalled: reader.is_incomplete(), ..Hindrance::default() };
        shared.damage.is_stalled.store(reader.is_incomplete(), Relaxed);
        *shared.damage.member_infos.lock() = reader.member_infos().unwrap_or_default();
        shared.date_entries_at(store.feature_level());
        Self {
            shared,
            store,
            chain,
            publications: Publications::default(),
            elected: None,
            leads: None,
            purging: true,
            purge_share: 0,
            purge_waiters: Vec::new(),
            made_bytes_most: 0,
            hashing: false,
            hash_is_stale: false,
            purging_since: None,
            checkpointing: None,
            checkpointed: reader.applied().index,
            purged_durably: 0,
            owes_checkpoint: false,
            defragmenter: Defragmenter::default(),
            owes_rewrite_step: false,
            migrator: Migrator::new(dir),
            compactions: 0,
            replaced: Vec::new(),
            repairer: Repairer::default(),
            hindrance,
        }
    }

    /// Reloads all that is kept beside the store, which was opened anew.
    fn begin_with_new_state(&mut self) -> anyhow::Result<()> {
        (self.checkpointing, self.purged_durably) = (None, 0);
        self.checkpointed = self.store.applied().index;
        self.shared.keys.forget();
        let reader = self.store.reader();
        self.layers_restored(&reader)?;
        let revision = reader.revision();
        self.learn_directories()?;
        // The snapshot replaces entries that granted and revoked leases, so the lessor starts over.
        if !bugs::keeps_old_leases(&self.shared) {
            let leases = reader.leases().context("read the leases")?;
            self.publications.push(Publication::AllLeases(leases));
        }
        self.publish_state()?;
        self.publications.push(Publication::Restored(revision));
        self.end_hindrance();
        // The applied index comes last, as after a run, since it releases linearizable reads.
        self.publications.push(Publication::Applied(reader.applied().index));
        self.purging = true;
        self.hash_is_stale = self.hashing;
        Ok(())
    }

    /// The most bytes that one run has written, and read for replies.
    pub(crate) fn made_bytes_most(&self) -> usize {
        self.made_bytes_most
    }

    /// Adds the cause or the remedy to the error of a run.
    #[cold]
    fn explain_error(&self, error: Error) -> anyhow::Error {
        let config = &self.shared.config;
        if matches!(error, Error::AccountMissing) {
            return MissingExtension::of_account(config).into();
        }
        if matches!(error, Error::SiteRulesMissing) && config.site_rules.is_none() {
            return MissingExtension::Sites.into();
        }
        let is_later = matches!(error, Error::CommandVersion { .. });
        let what = if is_later { LATER_VERSION } else { "the state machine can't apply" };
        anyhow::Error::new(error).context(what)
    }

    /// The most bytes that may be read for a command's reply: as much as was admitted if a client
    /// of this process waits for it, and otherwise none.
    fn reply_bytes_max(&self, sequence: Option<u64>) -> usize {
        let admitted = |sequence| self.shared.pending.held(sequence, Admitted::reply_bytes_max);
        let bytes_max = sequence.and_then(admitted).unwrap_or(0);
        bugs::lift_reply_limit(&self.shared, bytes_max)
    }

    /// Charges the rates of this member's clients with what their commands have stored.
    fn settle_charges(&self, local_sequences: &[Option<u64>], stored_bytes: &[usize]) {
        if !self.shared.state.division.is_divided() {
            return;
        }
        for (sequence, bytes) in local_sequences.iter().zip(stored_bytes) {
            if let Some(sequence) = sequence {
                self.shared.pending.held(*sequence, |admitted| admitted.settle(*bytes));
            }
        }
    }

    /// The number of clients that wait for a purge.
    pub(crate) fn purges_waiting(&self) -> usize {
        self.purge_waiters.len()
    }

    /// Queues the state that was just committed. Reads see it once the queue is published.
    fn publish_state(&mut self) -> anyhow::Result<()> {
        let size = self.store.size().context("the state's size is not known")?;
        self.store.fit_cache(size.in_use);
        let level = self.store.feature_level();
        if self.shared.state.level.swap(level, Relaxed) < level {
            self.shared.host.require_command_version(level);
            self.shared.date_entries_at(level);
        }
        self.shared.state.sizes.is_in_tables.store(self.store.file_compaction().is_some(), Relaxed);
        self.shared.metrics.views_held.set((self.store.views_held() as u64).cast_signed());
        self.publications.push(Publication::State(Arc::new(self.store.reader()), size));
        Ok(())
    }
}

/// Opens the envelope of an entry. Returns `None` for Raft's own entries, which have no command and
/// only advance the applied index.
fn open_envelope(index: Index, entry: &Entry) -> anyhow::Result<Option<Envelope<'_>>> {
    match entry.meta.kind {
        EntryKind::Noop | EntryKind::Membership => Ok(None),
        EntryKind::Normal => Envelope::open(&entry.payload)
            .map(Some)
            .with_context(|| format!("entry {index} can't be read; {LATER_VERSION}")),
    }
}
