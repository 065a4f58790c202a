//! Applies committed blocks to the key space.
//!
//! Members sign a digest of every stored byte. So the work that a Raft member schedules by itself
//! is a function of the blocks here: purging compacted revisions, expiring leases, the quota, and
//! the limits on a request's cost. No decision may depend on a flag, or on whether a client waits
//! at this member.

pub(super) mod signed;

use std::{collections::BTreeMap, ops::ControlFlow, sync::Arc};

use anyhow::{Context, Result};
use bytes::{Buf, Bytes};
use prost::Message;
use quorate_bft::{self as bft, protocol::liars_tolerated};
use quorate_engine::{ALL_KEYS, Batch, Direction, Durability, Engine, View};
use quorate_etcd_api::{backend::ServerError, metrics::Metrics};
use quorate_etcd_kv::{
    Budget, COMPACTION_SETTING, Command, Committed, LeaseChange, PURGE_CHANGE_STEPS, Reader, Reply,
    RevisionEvents, Store, WorkKind,
    auth::{Caller, ROOT},
};
use quorate_etcd_member::QUOTA_BYTES_DEFAULT;
use quorate_etcd_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, LeaseRevokeRequest, alarm_request::AlarmAction,
};
use quorate_etcd_signed::wire::view_id;
use quorate_sorted::SharedSort;

use self::signed::{Executed, Slot, Step, Verification, needs_no_signature, unsigned};
use super::{
    ANNOUNCED, Layers, TOTALS,
    allowance::{Allowances, BLOCK_OPERATIONS_MAX, CHECKPOINT_KEPT_BYTES_MAX, COMMAND_STEPS_MAX},
    disk_alarm::{self, merge_alarms},
    leases::Leases,
    settings::AgreedSettings,
    signers::Signers,
};
use crate::{
    members::is_finalized,
    request::{Announcement, Request, Traits},
    settings,
};

pub(super) const TOTALS_KEY: &[u8] = b"totals";
/// How many changes each block examines for purging, beside two for each change that it makes.
const PURGE_STEP: usize = 1_000;
/// The [`Budget`] of one slice of a block's purge: 32 MiB, which are read and hashed.
const PURGE_SLICE_STEPS: usize = 65_536;
/// The same from the feature level on: 4 MiB. Where a block's purge ends then depends on it.
const BOUNDED_SLICE_STEPS: usize = 8_192;
/// From the feature level on, the bytes that each block reads and removes for purging, beside four
/// for each byte that it adds. A value is read once and removed once, so the purge keeps up.
const PURGE_BYTES: usize = 16 << 20;
/// How many leases one block expires, beside one for each of its operations.
const EXPIRY_STEP: usize = 1_000;
/// The bytes by which queued commands may grow a compared value without being counted.
const UNSEEN_BYTES: usize = 4 << 10;
/// The most alarms; a request to raise another is refused.
const ALARMS_KEPT: usize = 1_000;

/// The answer to a request.
#[derive(Debug)]
pub(crate) enum Outcome {
    Done,
    Reply(Reply),
    /// Each lease's time to live, if it exists.
    Renewed(Vec<Option<i64>>),
    /// Nothing was done, since its origin has used its allowance. It may be sent again.
    Deferred,
}

type Answer = Result<Outcome, ServerError>;

/// The effects of one block.
#[derive(Debug, Default)]
pub(crate) struct BlockOutput {
    /// For this member's waiters.
    pub(crate) answers: Vec<(u64, Answer)>,
    pub(crate) revisions: Vec<Arc<RevisionEvents>>,
    /// How many requests were skipped, by origin and reason.
    pub(crate) skipped: BTreeMap<(u64, &'static str), u64>,
    /// For the clients that wait at any member.
    pub(crate) executed: Vec<Executed>,
}

/// A command that waits to be applied with its neighbours.
#[derive(Debug)]
struct Queued {
    command: Bytes,
    /// The waiter at this member, and how much may be read for its reply.
    waiter: Option<(u64, usize)>,
    /// Set for a signed command, whose reply every member computes.
    slot: Option<Slot>,
}

/// The replicated state.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) layers: Layers,
    store: Store,
    leases: Leases,
    announced: BTreeMap<u64, Announcement>,
    /// The size of the cluster, as of the block that is being applied.
    members: usize,
    /// Whether that block's epoch is at the feature level.
    is_finalized: bool,
    pub(crate) settings: AgreedSettings,
    /// The bytes of the growing commands that this process has applied during the alarm for full
    /// disks. It is not replicated, and decides only what this member announces.
    pub(crate) overrun_bytes: u64,
    allowances: Allowances,
    signers: Signers,
    verification: Verification,
    /// Changes of the tables beside the key space, until the block ends.
    own_writes: Batch,
    run: Vec<Queued>,
    /// Whether a queued command is longer than [`UNSEEN_BYTES`].
    run_is_large: bool,
    output: BlockOutput,
    metrics: Arc<Metrics>,
    pub(crate) keys: i64,
    pub(crate) is_purging: bool,
    /// The changes that the last block has yet to examine for purging.
    purge_owed: usize,
    /// From the feature level on, the steps that it may yet spend on their values.
    purge_steps_left: Option<usize>,
}

/// The announcement of each member that has started.
pub(crate) fn announcements(view: &dyn View) -> Result<BTreeMap<u64, Announcement>> {
    let mut rows = Vec::new();
    view.scan(ANNOUNCED, ALL_KEYS, Direction::Forward, &mut |key, value| {
        rows.push(key.try_into().ok().map(u64::from_be_bytes).zip(Message::decode(value).ok()));
        ControlFlow::Continue(())
    })?;
    rows.into_iter().collect::<Option<_>>().context("an announcement is malformed")
}

impl Machine {
    pub(crate) fn open(layers: Layers, metrics: Arc<Metrics>) -> Result<Self> {
        let view = layers.view()?;
        let mut totals = view.get(TOTALS, TOTALS_KEY)?.unwrap_or_else(|| vec![0; 24].into());
        let clock_ms = totals.try_get_u64()?;
        let agreed_ms = totals.try_get_u64()?;
        let store = Store::open(Box::new(layers.clone()))?;
        Ok(Self {
            leases: Leases::load(&*view, clock_ms, agreed_ms)?,
            announced: announcements(&*view)?,
            members: 0,
            is_finalized: false,
            settings: AgreedSettings::load(&*view)?,
            overrun_bytes: 0,
            keys: totals.try_get_i64()?,
            allowances: Allowances::load(&totals)?,
            signers: Signers::load(&*view)?,
            verification: Verification::of(&store.reader())?,
            store,
            layers,
            own_writes: Batch::new(),
            run: Vec::new(),
            run_is_large: false,
            output: BlockOutput::default(),
            metrics,
            is_purging: false,
            purge_owed: 0,
            purge_steps_left: None,
        })
    }

    /// The newest state, with the tables beside the key space.
    pub(crate) fn reader(&mut self) -> Result<Reader> {
        self.store.end_file_compaction()?;
        Ok(self.store.reader())
    }

    /// The number of leases, and the time on their clock.
    pub(crate) fn leases(&self) -> (usize, u64) {
        (self.leases.len(), self.leases.clock_ms)
    }

    /// Takes the members of the epoch whose blocks follow.
    pub(crate) fn enter_epoch(&mut self, members: &[bft::Member]) {
        self.is_finalized = is_finalized(members);
    }

    /// Applies a block of a cluster of size `members`. `reply_room` gives the most bytes that may
    /// be read for the reply to one of this member's waiters. The block's purge may be left
    /// [unfinished](Self::owes_purge).
    ///
    /// # Errors
    /// The state's files cannot be read. No content of a block is an error.
    pub(crate) fn apply(
        &mut self,
        block: &bft::Commit,
        members: usize,
        reply_room: impl Fn(u64) -> usize,
    ) -> Result<BlockOutput> {
        self.finish_purge()?;
        self.members = members;
        let bytes_before = self.layers.bytes();
        self.leases.advance(block.time_ms);
        self.allowances.begin_block(self.leases.clock_ms);
        self.begin_signed();
        for batch in &block.batches {
            for bytes in &batch.requests {
                let (number, request) = Request::decode(bytes.clone());
                let request = request.and_then(|it| self.at_level(it));
                let waiter = batch.own.then(|| (number, reply_room(number)));
                if let Some(answer) = self.request(request, waiter, batch.origin, members)? {
                    self.output.answers.extend(waiter.map(|_| (number, answer)));
                }
            }
        }
        self.flush()?;
        self.expire()?;
        let changes: usize = self.output.revisions.iter().map(|it| it.changes()).sum();
        self.purge_owed = PURGE_STEP + 2 * changes;
        let added = self.layers.bytes().saturating_sub(bytes_before);
        let purge_bytes = PURGE_BYTES.saturating_add((4 * added).try_into().unwrap_or(usize::MAX));
        self.purge_steps_left = self.is_finalized.then(|| Budget::steps_for_bytes(purge_bytes));
        self.purge_slice()?;
        if let Some(next) = &block.next_members {
            let is_gone = |id: &u64, _: &mut _| next.iter().all(|member| member.id != *id);
            for (id, _) in self.announced.extract_if(.., is_gone) {
                self.own_writes.delete(ANNOUNCED, id.to_be_bytes());
            }
            let is_member = |id| next.iter().any(|member| member.id == id);
            self.settings.keep_votes(is_member, &mut self.own_writes);
        }
        self.commit_own()?;
        Ok(std::mem::take(&mut self.output))
    }

    /// Whether the last block's purge is unfinished. The next block or checkpoint finishes it in
    /// one step, unless the caller has taken it in [slices](Self::purge_slice).
    pub(crate) fn owes_purge(&self) -> bool {
        self.purge_owed > 0
    }

    /// Continues the purge that is owed, for a bounded number of bytes.
    pub(crate) fn purge_slice(&mut self) -> Result<()> {
        let steps = self.purge_steps_left.map_or(PURGE_SLICE_STEPS, |_| BOUNDED_SLICE_STEPS);
        let owed = self.purge_owed;
        self.is_purging =
            self.store.purge_changes(&mut self.purge_owed, &mut Budget::new(steps))?;
        // The number of changes has its own bound, so only the steps for their values count.
        let value_steps = steps.saturating_sub((owed - self.purge_owed) * PURGE_CHANGE_STEPS);
        self.purge_steps_left = self.purge_steps_left.map(|it| it.saturating_sub(value_steps));
        if !self.is_purging || self.purge_steps_left == Some(0) {
            self.purge_owed = 0;
        }
        Ok(())
    }

    fn finish_purge(&mut self) -> Result<()> {
        while self.owes_purge() {
            self.purge_slice()?;
        }
        Ok(())
    }

    /// Freezes the state after the block at `height`, and returns what members sign.
    pub(crate) fn checkpoint(&mut self, height: u64) -> Result<bft::State> {
        self.finish_purge()?;
        let totals = [self.leases.clock_ms, self.leases.agreed_ms, self.keys.cast_unsigned()];
        let mut totals = totals.map(u64::to_be_bytes).concat();
        self.allowances.checkpoint(&mut totals);
        self.own_writes.put(TOTALS, TOTALS_KEY, totals);
        self.commit_own()?;
        Ok(self.layers.freeze(height))
    }

    /// The request as the epoch's feature level reads it. Below the level the newer kinds are
    /// malformed, as they are for earlier releases.
    fn at_level(&self, request: Request) -> Option<Request> {
        let is_newer = matches!(request, Request::Setting(_) | Request::AutoCompaction { .. });
        if is_newer && !self.is_finalized {
            return None;
        }
        let Request::AutoCompaction { version, revision } = request else { return Some(request) };
        // A member that lagged may have planned it by a shorter retention.
        let is_current = version == self.settings.version(COMPACTION_SETTING);
        Some(if is_current { Request::compaction(revision) } else { Request::Barrier })
    }

    /// Returns the answer, unless it follows when the run is applied.
    fn request(
        &mut self,
        request: Option<Request>,
        waiter: Option<(u64, usize)>,
        origin: u64,
        members: usize,
    ) -> Result<Option<Answer>> {
        if !self.allowances.has_operations(origin) {
            return Ok(Some(self.defer(origin)));
        }
        let operations = request.as_ref().map_or(1, Request::operations);
        self.allowances.use_operations(origin, operations);
        let outcome = match request.filter(|_| operations <= BLOCK_OPERATIONS_MAX) {
            Some(Request::Barrier | Request::Padding(_)) => Outcome::Done,
            Some(Request::Signed(envelope)) => {
                return self.signed(envelope, origin, members).map(Some);
            }
            Some(Request::View(nonce)) => {
                self.output.executed.push(Executed {
                    id: view_id(&nonce),
                    origin,
                    deadline_ms: 0,
                    statement: None,
                });
                Outcome::Done
            }
            Some(Request::Renew(_)) if self.refuses_unsigned() => {
                return Ok(Some(self.skip(origin, "unsigned", Err(unsigned()))));
            }
            Some(Request::Renew(ids)) => {
                self.flush()?;
                let ttls: Vec<_> = ids.into_iter().map(|id| self.leases.renew(id)).collect();
                self.metrics.leases_renewed.add(ttls.iter().flatten().count() as u64);
                Outcome::Renewed(ttls)
            }
            Some(Request::Announce(announcement)) => {
                self.own_writes.put(ANNOUNCED, origin.to_be_bytes(), announcement.encode_to_vec());
                self.announced.insert(origin, announcement);
                if self.disk_alarms(members).is_empty() {
                    self.overrun_bytes = 0;
                }
                Outcome::Done
            }
            // With signatures, votes only bring in the values from below the feature level.
            Some(Request::Setting(change)) if change.version > 0 && self.refuses_unsigned() => {
                return Ok(Some(self.skip(origin, "unsigned", Err(settings::unsigned()))));
            }
            Some(Request::Setting(change)) if settings::check(&change).is_ok() => {
                self.settings.vote(origin, &change, liars_tolerated(members), &mut self.own_writes);
                Outcome::Done
            }
            Some(Request::Command(command))
                if let Ok(decoded) = Command::decode(&command)
                    && let Some(traits) = Traits::of(&decoded) =>
            {
                if self.refuses_unsigned() && !needs_no_signature(&decoded) {
                    return Ok(Some(self.unsigned_command(&decoded, origin, members)));
                }
                let queued = Queued { command, waiter, slot: None };
                return self.command(queued, &decoded, traits, origin, members);
            }
            Some(Request::Command(_) | Request::Setting(_) | Request::AutoCompaction { .. })
            | None => {
                let error = ServerError::Internal("the request is malformed".into());
                return Ok(Some(self.skip(origin, "request", Err(error))));
            }
        };
        Ok(Some(Ok(outcome)))
    }

    fn skip(&mut self, origin: u64, reason: &'static str, answer: Answer) -> Answer {
        *self.output.skipped.entry((origin, reason)).or_default() += 1;
        answer
    }

    fn defer(&mut self, origin: u64) -> Answer {
        self.skip(origin, "deferred", Ok(Outcome::Deferred))
    }

    /// Charges a command's work to its origin's allowance. Returns the answer if it is not applied.
    fn charge(
        &mut self,
        command: &Command,
        kind: WorkKind,
        origin: u64,
        members: usize,
    ) -> Result<Option<Answer>> {
        if !self.allowances.has_steps(origin) {
            return Ok(Some(self.defer(origin)));
        }
        if kind == WorkKind::State || self.run_is_large {
            self.flush()?;
        }
        let work = self.store.reader().work(command, COMMAND_STEPS_MAX)?;
        self.allowances.use_steps(origin, work.steps, liars_tolerated(members));
        let error = if work.is_excessive {
            ServerError::TxnTooHeavy(COMMAND_STEPS_MAX)
        } else if !self.allowances.keep(origin, work.kept_bytes) {
            ServerError::Refused(format!(
                "with --consensus bft, a member's puts with ignore_value write at most \
                 {CHECKPOINT_KEPT_BYTES_MAX} bytes between two checkpoints: send the value"
            ))
        } else {
            return Ok(None);
        };
        Ok(Some(self.skip(origin, "cost", Err(error))))
    }

    /// Queues a command, or returns the answer if it is not applied.
    fn command(
        &mut self,
        queued: Queued,
        command: &Command,
        traits: Traits,
        origin: u64,
        members: usize,
    ) -> Result<Option<Answer>> {
        let kind = self.store.reader().work_kind(command);
        if kind != WorkKind::Fixed
            && let Some(answer) = self.charge(command, kind, origin, members)?
        {
            return Ok(Some(answer));
        }
        if traits.is_alarm
            && raises_alarm(command)
            && self.store.reader().alarms()?.len() >= ALARMS_KEPT
        {
            return Ok(Some(Err(ServerError::TooManyAlarms)));
        }
        if traits.is_auth {
            tracing::info!(
                member = format!("{origin:x}"),
                "a member asks to change users or roles"
            );
        }
        if traits.grows && !self.disk_alarms(members).is_empty() {
            self.overrun_bytes += queued.command.len() as u64 + disk_alarm::OVERRUN_COMMAND_BYTES;
        }
        if traits.grows
            && self.layers.bytes() > self.quota_bytes(members)
            && !self.store.reader().is_out_of_space()
        {
            let action = AlarmAction::Activate.into();
            let alarm = AlarmType::Nospace.into();
            self.queue_own(Command::Alarm(AlarmRequest { action, member_id: origin, alarm }));
            self.flush()?;
        }
        self.run_is_large |= queued.command.len() > UNSEEN_BYTES;
        self.run.push(queued);
        // It may write far more than it holds, lift the quota's alarm, or change what others cost.
        if kind == WorkKind::State {
            self.flush()?;
        }
        Ok(None)
    }

    /// The largest quota that is no higher than some honest member's announcement.
    pub(crate) fn quota_bytes(&self, members: usize) -> u64 {
        let mut quotas: Vec<_> = self.announced.values().map(|it| it.quota_bytes).collect();
        quotas.shared_sort();
        // With fewer announcements, the deciding one could be a faulty member's.
        let is_enough = quotas.len() > 2 * liars_tolerated(members);
        let agreed = quotas.into_iter().nth_back(liars_tolerated(members)).filter(|_| is_enough);
        agreed.unwrap_or(QUOTA_BYTES_DEFAULT)
    }

    /// The last announcement of `member`.
    pub(crate) fn announcement_of(&self, member: u64) -> Option<&Announcement> {
        self.announced.get(&member)
    }

    pub(crate) fn disk_alarms(&self, members: usize) -> Vec<AlarmMember> {
        disk_alarm::in_force(&self.announced, members)
    }

    fn expire(&mut self) -> Result<()> {
        let most = EXPIRY_STEP + self.allowances.operations();
        let expired: Vec<_> = self.leases.expired().take(most).collect();
        // Under this alarm every revocation is refused.
        if expired.is_empty() || self.store.reader().is_corrupt() {
            return Ok(());
        }
        self.metrics.leases_expired.add(expired.len() as u64);
        for id in expired {
            self.queue_own(Command::LeaseRevoke(LeaseRevokeRequest { id }));
        }
        self.flush()
    }

    fn queue_own(&mut self, command: Command) {
        let command = Command::By(Caller::certified(ROOT), Box::new(command)).encode();
        self.run.push(Queued { command, waiter: None, slot: None });
    }

    /// Applies the queued commands. The store may take them in several runs, cut where this
    /// member's replies are large, so nothing is decided between two of those.
    fn flush(&mut self) -> Result<()> {
        let run = std::mem::take(&mut self.run);
        self.run_is_large = false;
        let indexes = self.store.applied().index + 1..;
        let entries: Vec<_> = (run.iter().zip(indexes))
            .map(|(queued, index)| Committed {
                index,
                term: 1,
                command: Some(without_authors(&queued.command)),
                reply_bytes_max: (queued.slot.map(|slot| slot.reply_bytes_max))
                    .or(queued.waiter.map(|(_, room)| room))
                    .unwrap_or(0),
            })
            .collect();
        let mut rest = &*entries;
        let mut waiters = run.iter();
        while !rest.is_empty() {
            let output = self.store.apply(rest, Durability::Relaxed)?;
            rest = rest.get(output.replies.len()..).unwrap_or_default();
            self.keys += self.metrics.count_applied(&output);
            for change in output.leases {
                match change {
                    LeaseChange::Granted { id, ttl, .. } => self.leases.grant(id, ttl),
                    LeaseChange::Revoked { id } => self.leases.remove(id),
                    LeaseChange::Checkpointed { .. } => {}
                }
            }
            self.output.revisions.extend(output.revisions);
            for (mut reply, queued) in output.replies.into_iter().zip(&mut waiters) {
                let Queued { command, waiter, slot } = queued;
                if let Ok(Reply::Alarm(listed)) = &mut reply
                    && Command::decode(command).is_ok_and(|it| lists_nospace(&it))
                {
                    merge_alarms(&mut listed.alarms, &self.disk_alarms(self.members));
                }
                let answer = reply.map(Outcome::Reply).map_err(ServerError::Request);
                match slot {
                    Some(slot) => self.set_step(*slot, Step::Done(answer)),
                    None => self.output.answers.extend(waiter.map(|(number, _)| (number, answer))),
                }
            }
        }
        Ok(())
    }

    fn commit_own(&mut self) -> Result<()> {
        let mut batch = std::mem::take(&mut self.own_writes);
        self.leases.write(&mut batch);
        if !batch.is_empty() {
            self.layers.commit(batch, Durability::Relaxed)?;
        }
        Ok(())
    }
}

/// A member's word on who sent a command, and when, counts for nothing here.
fn without_authors(mut command: &[u8]) -> &[u8] {
    loop {
        let (alone, _) = quorate_etcd_kv::split_author(command);
        if alone.len() == command.len() {
            return command;
        }
        command = alone;
    }
}

fn lists_nospace(whole: &Command) -> bool {
    let command = if let Command::By(_, inner) = whole { &**inner } else { whole };
    let Command::Alarm(request) = command else { return false };
    let kinds = [AlarmType::None, AlarmType::Nospace].map(i32::from);
    request.action == AlarmAction::Get as i32 && kinds.contains(&request.alarm)
}

fn raises_alarm(whole: &Command) -> bool {
    let command = if let Command::By(_, inner) = whole { &**inner } else { whole };
    matches!(command, Command::Alarm(alarm) if alarm.action() == AlarmAction::Activate)
}
