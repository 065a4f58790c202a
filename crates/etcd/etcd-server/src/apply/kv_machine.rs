//! etcd's key space as a replicated state machine.
//!
//! A run of committed entries is one engine commit that includes the applied index. Its results
//! then become visible step by step; [`publication`](super::publication) gives the order, and where
//! a round may end. The machine also purges compacted revisions in small steps: when idle, and for
//! a share of its time when busy.

mod layers;

use std::{
    fmt,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use anyhow::Context;
use quorate_engine::{Durability, Engine};
use quorate_etcd_api::backend::Admitted;
use quorate_etcd_kv::{
    AccountRecords, Budget, Committed, EntrySource, Error, PURGE_CHANGE_STEPS, Reader, Store,
};
use quorate_etcd_member::{Bug, account::HashChain};
use quorate_host::{Install, Job, Run, StateMachine, Waiter, oneshot::WakeBatch};
use quorate_node::{DirectoryId, Entry, Envelope, RoleChange};
use quorate_raft::{EntryId, EntryKind, Index, Mono, NodeId, Role, Term};
use quorate_storage::StateDir;

use super::log_size;
use super::publication::{Publication, Publications};
use crate::extensions::{MissingExtension, check_command, fixes_account_mode};
use crate::maintenance::{Defragmenter, Migrator, file_compaction};
use crate::metrics;
use crate::shared::{MachineInput, Shared, hashes, key_count};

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
    /// There may be something to purge.
    purging: bool,
    /// The budget of purging before the next run.
    purge_share: usize,
    purge_waiters: Vec<(i64, Waiter<()>)>,
    /// The most bytes that one run has written, and read for replies.
    made_bytes_most: usize,
    /// A compaction is being hashed.
    hashing: bool,
    /// A snapshot has replaced the state that is being hashed, so the result is ignored.
    hash_is_stale: bool,
    /// Since when there is something to purge.
    purging_since: Option<Mono>,
    /// Since when a checkpoint is under way, and how many versions were purged before it.
    checkpointing: Option<(Mono, u64)>,
    /// The versions purged before the last completed checkpoint. Only those have left the file and
    /// its size.
    purged_durably: u64,
    /// The disk has become low, and only a checkpoint shortens the log.
    owes_checkpoint: bool,
    defragmenter: Defragmenter,
    migrator: Migrator,
    /// The jobs that are compacting the engine's files.
    compactions: usize,
    /// A run was applied, or a job has compacted files, since the last step of a rewrite.
    owes_rewrite_step: bool,
    /// The engines that a rewrite or a migration has just replaced.
    replaced: Vec<Box<dyn Engine>>,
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

    /// The first entry of the term in which this node was elected ends its run: the lessor is
    /// promoted right behind it.
    fn ends_run(&self, entry: &Entry) -> bool {
        self.elected.is_some_and(|elected| entry.meta.term >= elected)
    }

    fn apply(&mut self, mut run: Run) -> anyhow::Result<Run> {
        let (length, substitute) = match &self.chain {
            Some(chain) => chain.screen(&self.store, &run)?,
            None => (run.len(), None),
        };
        let mut committed = Vec::with_capacity(run.len());
        let mut sources = Vec::with_capacity(run.len());
        let mut mine = Vec::with_capacity(run.len());
        for (index, entry) in run.iter().take(length) {
            let envelope = open(*index, entry)?;
            let is_mine = |envelope: &Envelope<'_>| envelope.origin == self.shared.host.identity.me;
            let sequence = envelope.filter(is_mine).map(|envelope| envelope.sequence);
            if envelope.is_some() {
                mine.push(sequence);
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
        let output = self.store.apply_accounted(&committed, &sources, Durability::Relaxed, account);
        let output = output.map_err(|error| self.explain(error))?;
        self.layers_applied(&run, &committed, &output)?;
        let took = self.shared.host.clock.elapsed(begun);
        let slow_apply = self.shared.config.reporting.slow_apply;
        metrics::time_applied(&self.shared.metrics, slow_apply, &committed, &output, took);
        let applied = self.store.applied();
        let rest = run.split_off(run.partition_point(|(index, _)| index.0 <= applied.index));
        self.owes_rewrite_step = true;
        if output.compacted.is_some() {
            self.purging = true;
            self.hash_compaction(&self.store.reader());
        }
        self.made_bytes_most = self.made_bytes_most.max(output.made_bytes);
        self.shared.certified.charge(output.made_bytes);
        self.shared.keys.add(self.shared.metrics.count_applied(&output));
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
        let promotion = self.elected.take_if(|elected| applied.term >= elected.0);
        let output = self.publish_rebase(output)?;
        self.publications.push_run(output, mine, promotion, applied.index);
        Ok(rest)
    }

    fn publish(&mut self) -> bool {
        self.publications.publish(&self.shared)
    }

    fn checkpoint(&mut self) -> anyhow::Result<Index> {
        let begun = self.shared.host.clock.now();
        self.store.checkpoint()?;
        self.shared.metrics.checkpoint_seconds.observe(self.shared.host.clock.elapsed(begun));
        self.purged_durably = self.store.purged_versions();
        Ok(Index(self.store.applied().index))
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
        self.store.wants_checkpoint() || (!self.purging && !self.is_purged())
    }

    fn begin_checkpoint(&mut self) -> anyhow::Result<Option<Job>> {
        self.checkpointing = Some((self.shared.host.clock.now(), self.store.purged_versions()));
        Ok(Some(self.store.begin_checkpoint()?))
    }

    fn end_checkpoint(&mut self) -> anyhow::Result<bool> {
        if !self.store.end_checkpoint()? {
            return Ok(false);
        }
        if let Some((begun, purged)) = self.checkpointing.take() {
            self.shared.metrics.checkpoint_seconds.observe(self.shared.host.clock.elapsed(begun));
            self.purged_durably = self.purged_durably.max(purged);
        }
        self.publish_state()?;
        Ok(true)
    }

    /// Readers of the old state keep their views.
    fn restore(&mut self, install: Install<'_>) -> anyhow::Result<()> {
        self.chain.as_ref().map_or(Ok(()), |chain| chain.before_snapshot())?;
        self.replaced.extend(self.migrator.restore(&self.shared, &mut self.store, install)?);
        (self.checkpointing, self.purged_durably) = (None, 0);
        self.shared.keys.forget();
        let reader = self.store.reader();
        self.layers_restored(&reader)?;
        let revision = reader.revision();
        self.learn_directories()?;
        if !self.shared.makes(Bug::LeasesNotReloaded) {
            let leases = reader.leases().context("read the leases")?;
            self.publications.push(Publication::AllLeases(leases));
        }
        self.publish_state()?;
        self.publications.push(Publication::Restored(revision));
        self.publications.push(Publication::Applied(reader.applied().index));
        self.purging = true;
        self.hash_is_stale = self.hashing;
        Ok(())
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
        if self.shared.lessor.lock().demote_unless(self.elected.map(|term| term.0)) {
            self.elected = None;
        }
        let applied = self.store.applied().term;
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
                    if self.purge_waiters.len() == self.purge_waiters.capacity() {
                        self.purge_waiters.retain(|(_, waiter)| !waiter.is_abandoned());
                    }
                    self.purge_waiters.push((revision, waiter));
                }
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
                    if is_stale {
                        let is_wrong = self.shared.makes(Bug::StaleHashEnds);
                        anyhow::ensure!(!is_wrong, "the state that was hashed is gone");
                    } else {
                        outcome?;
                    }
                }
            }
        }
        Ok(())
    }

    fn work(&mut self, is_idle: bool) -> anyhow::Result<bool> {
        // The loop makes checkpoints only after work.
        if std::mem::take(&mut self.owes_checkpoint) {
            return Ok(true);
        }
        if self.store.is_counting_usage() {
            let counted = self.store.count_usage_within(&mut Budget::new(COUNT_STEPS));
            counted.context("count the usage of a quota")?;
        }
        let has_turn = std::mem::take(&mut self.owes_rewrite_step) || is_idle;
        if has_turn && self.publications.is_empty() && self.rewrite()? {
            return Ok(true);
        }
        // Reported first: a file whose last reader leaves later is looked for at the next tick.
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
            return if self.publications.is_empty() && self.purges_at_rest() {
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
        self.purges_at_rest()
            || self.store.is_counting_usage()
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
            purged_durably: 0,
            owes_checkpoint: false,
            defragmenter: Defragmenter::default(),
            owes_rewrite_step: false,
            migrator: Migrator::new(dir),
            compactions: 0,
            replaced: Vec::new(),
        }
    }

    /// The most bytes that one run has written, and read for replies.
    pub(crate) fn made_bytes_most(&self) -> usize {
        self.made_bytes_most
    }

    /// Adds the cause or the remedy to the error of a run.
    #[cold]
    fn explain(&self, error: Error) -> anyhow::Error {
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

    /// The most bytes that may be read for the reply to a proposal of this process.
    fn reply_bytes_max(&self, sequence: Option<u64>) -> usize {
        if self.shared.makes(Bug::RunsUnbounded) {
            return usize::MAX;
        }
        let Some(sequence) = sequence else { return 0 };
        self.shared.pending.held(sequence, Admitted::reply_bytes_max).unwrap_or(0)
    }

    /// The number of clients that wait for a purge.
    pub(crate) fn purges_waiting(&self) -> usize {
        self.purge_waiters.len()
    }

    /// Hashes one compaction at a time. A compaction gets no stored hash if another is being
    /// hashed, if none is wanted, or if no thread is available.
    fn hash_compaction(&mut self, reader: &Reader) {
        if self.hashing || !hashes::is_wanted(&self.shared) {
            return;
        }
        let previous = self.shared.state.reader.load().compact_revision();
        match hashes::start(Arc::clone(&self.shared), reader.clone(), previous) {
            Ok(()) => self.hashing = true,
            Err(error) => tracing::warn!(%error, "failed to hash a compaction"),
        }
    }

    /// Queues the state that was just committed, to become visible to reads.
    fn publish_state(&mut self) -> anyhow::Result<()> {
        let size = self.store.size().context("the state's size is not known")?;
        self.store.fit_cache(size.in_use);
        let level = self.store.feature_level();
        if self.shared.state.level.swap(level, Relaxed) < level {
            self.shared.host.require_command_version(level);
        }
        self.shared.state.sizes.is_in_tables.store(self.store.file_compaction().is_some(), Relaxed);
        self.shared.metrics.views_held.set((self.store.views_held() as u64).cast_signed());
        self.publications.push(Publication::State(Arc::new(self.store.reader()), size));
        Ok(())
    }

    /// Whether all compacted revisions have left the file.
    fn is_purged(&self) -> bool {
        !self.purging && self.purged_durably == self.store.purged_versions()
    }

    /// Whether to purge when idle. During a checkpoint, the second half of the memtable is reserved
    /// for writes.
    fn purges_at_rest(&self) -> bool {
        self.purging && !(self.checkpointing.is_some() && self.store.wants_checkpoint())
    }

    /// Runs one step of purging. Returns whether there was work.
    fn purge(&mut self, steps: usize) -> anyhow::Result<bool> {
        if !self.purging {
            return Ok(false);
        }
        let Shared { host, metrics, .. } = &*self.shared;
        let begun = host.clock.now();
        let before = self.store.purged_versions();
        self.purging = self.store.purge_within(&mut Budget::new(steps)).context("purge")?;
        let compacted = self.store.reader().compact_revision();
        if compacted > 0 {
            metrics.purge_step_ms.observe(host.clock.elapsed(begun));
            metrics.purged_versions.add(self.store.purged_versions() - before);
            let since = self.purging_since.unwrap_or(begun);
            self.purging_since = self.purging.then_some(since);
            if !self.purging {
                metrics::count_purged(metrics, compacted, host.clock.elapsed(since));
            }
        }
        self.publish_state()?;
        Ok(true)
    }

    /// A rewrite waits for a purge, which leaves less to copy, and for a hash, which reads the old
    /// file. A full compaction ends only between two jobs, when replaced files are gone.
    fn must_defragment(&self) -> bool {
        let may_begin = self.is_purged() && !self.hashing;
        self.compactions == 0 && self.defragmenter.is_due(&self.shared, &self.store, may_begin)
    }

    /// The store makes one copy at a time.
    fn must_migrate(&self) -> bool {
        self.migrator.is_due(&self.shared, &self.store) && !self.defragmenter.is_under_way()
    }

    /// Runs one step of rewriting the state's file, if due. Returns whether the state is now in the
    /// new file.
    fn rewrite(&mut self) -> anyhow::Result<bool> {
        let old = if self.must_migrate() {
            self.migrator.step(&self.shared, &mut self.store).context("migrate the state")?
        } else if self.must_defragment() {
            self.defragmenter.step(&self.shared, &mut self.store).context("defragment")?
        } else {
            None
        };
        let Some(old) = old else { return Ok(false) };
        self.replaced.push(old);
        self.publish_state()?;
        Ok(true)
    }
}

/// Converts a committed directory record to the host's form.
pub(crate) fn directory(known: &quorate_etcd_kv::MemberDirectory) -> (NodeId, DirectoryId) {
    (NodeId(known.member), DirectoryId(known.directory))
}

/// The command in an entry, if it has one.
fn open(index: Index, entry: &Entry) -> anyhow::Result<Option<Envelope<'_>>> {
    match entry.meta.kind {
        EntryKind::Noop | EntryKind::Membership => Ok(None),
        EntryKind::Normal => Envelope::open(&entry.payload)
            .map(Some)
            .with_context(|| format!("entry {index} can't be read; {LATER_VERSION}")),
    }
}
