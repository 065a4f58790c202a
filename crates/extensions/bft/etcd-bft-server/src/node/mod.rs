//! The loop that drives the engine.
//!
//! The order within a round: messages that need no sync are sent, the log is synced once, the votes
//! are sent, blocks are applied, the new state becomes visible, watches are notified, and then
//! clients are answered. A block whose purge is large takes several rounds; meanwhile the member
//! votes, and later blocks wait. `catch_up` fetches and serves snapshots; `waiters` holds this
//! member's requests; `clock` gives the time of its votes; `keys` acts on revocations,
//! `settings` on changed settings, and `space` on a full disk; `initial_auth` precedes serving.

mod catch_up;
mod clock;
mod initial_auth;
mod keys;
mod settings;
mod signed;
mod space;
mod waiters;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use prost::Message;
use quorate_bft::{self as bft, REQUEST_BYTES_MAX, protocol::liars_tolerated};
use quorate_etcd_api::{
    backend::ServerError, metrics::Metrics, open_views::STREAMS_SPARED, watches::Watches,
};
use quorate_etcd_member::{AutoCompactor, ServerConfig};
use quorate_host::{milliseconds, nanoseconds, wall_clock_ms};
use quorate_keys::signing::MemberKeys;
use quorate_raft::Mono;
use quorate_storage::{WalConfig, wal::SyncObserver};
use tokio::sync::watch;

use self::{
    catch_up::CatchUp, clock::VoteClock, initial_auth::InitialAuth, keys::KeyGossip,
    space::SpaceUpkeep, waiters::Waiters,
};
use crate::{
    approvals::Approvals,
    bootstrap::BftOrigin,
    crypto::{MemberCrypto, random},
    log::RecordLog,
    members::Listing,
    request::{ANNOUNCEMENT_BYTES_MAX, Announcement, Request},
    revocations::Revocations,
    shared::{BftChannel, BftHandle, BftPeers, BftReport, Inbox, PeerMessage, Published, Shared},
    state::{BftDirectory, BlockOutput, Certified, Layers, Machine, Outcome, StateFiles},
};

const TICK: Duration = Duration::from_millis(50);
/// The time that one peer's messages may take in a round; the rest wait for the next.
const PEER_SLICE: Duration = Duration::from_millis(10);
/// The blocks and checkpoints that may wait for a purge. With more, the round waits for it too.
const UNAPPLIED_MAX: usize = 64;
/// How long a removed member keeps serving blocks, since others may lack the last ones.
const FAREWELL: Duration = Duration::from_secs(2);
/// The bytes that a request needs beside a client's command.
const REQUEST_OVERHEAD_BYTES: usize = 64 << 10;

/// The reason that the loop ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BftStop {
    /// By [`BftHandle::stop`].
    Asked,
    /// This member was removed from the cluster.
    Removed,
}

/// A member's loop, with its engine, log and state.
pub struct BftNode {
    handle: BftHandle,
    engine: bft::Engine<MemberCrypto>,
    effects: Vec<bft::Effect>,
    /// The effects on the state that wait for the purge of an earlier block.
    unapplied: VecDeque<bft::Effect>,
    /// Events that the engine's effects have caused.
    own_events: Vec<bft::Event>,
    log: RecordLog,
    files: StateFiles,
    certified: Certified,
    machine: Machine,
    /// The members as of the last applied block.
    members: Vec<bft::Member>,
    waiters: Waiters,
    initial_auth: InitialAuth,
    space: SpaceUpkeep,
    catch_up: CatchUp,
    compactor: AutoCompactor,
    /// This member's last vote for a value that it kept below the feature level.
    setting_vote: Option<u64>,
    next_tick: Instant,
    clock: VoteClock,
    gossip: KeyGossip,
    /// The engine's incarnation and count of lost records, as last seen.
    seen: (u64, u64),
    /// The height that the log gave at the start.
    start_height: u64,
    approvals: Approvals,
    was_member: bool,
    removed_at: Option<Instant>,
}

impl std::fmt::Debug for BftNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BftNode").field("certified", &self.certified.height).finish_non_exhaustive()
    }
}

impl BftNode {
    /// Refuses the settings that this mode does not serve.
    ///
    /// # Errors
    /// The first such flag, by name.
    pub fn check(config: &ServerConfig) -> Result<()> {
        config.features().admit(quorate_duties::Feature::Bft)?;
        let most = REQUEST_BYTES_MAX - REQUEST_OVERHEAD_BYTES;
        let fits = config.max_request_bytes as usize <= most;
        ensure!(fits, "with --consensus bft, --max-request-bytes is at most {most}");
        let client_urls = config.advertise_client_urls.clone();
        let largest = Announcement { client_urls, quota_bytes: u64::MAX };
        let fits = largest.with_disk_full(true).encoded_len() <= ANNOUNCEMENT_BYTES_MAX;
        ensure!(fits, "--advertise-client-urls is longer than {ANNOUNCEMENT_BYTES_MAX} bytes");
        Ok(())
    }

    /// Recovers the member in `directory`. Its first round replays the log.
    ///
    /// # Errors
    /// Its files are damaged or cannot be read.
    pub fn start(
        config: &ServerConfig,
        keys: MemberKeys,
        mut origin: BftOrigin,
        mut directory: BftDirectory,
        peers: Arc<dyn BftPeers>,
        metrics: Arc<Metrics>,
    ) -> Result<Self> {
        let counted = Arc::clone(&metrics);
        let on_sync = Some(SyncObserver::new(move |took| counted.wal_fsync_seconds.observe(took)));
        let segment_bytes = config.wal_segment_bytes.unwrap_or(WalConfig::default().segment_bytes);
        let wal = WalConfig { segment_bytes, on_sync, ..WalConfig::default() };
        let mut log =
            RecordLog::open(Arc::clone(&directory.vfs), &directory.path.join("wal"), wal)?;
        let revocations = directory.stored_revocations()?;
        let mut settings = directory.stored_settings()?;
        origin.note_root(&keys, &mut directory)?;
        let (files, certified) = StateFiles::start(directory)?;
        let mut machine = machine_at(&certified, &metrics)?;
        origin.prepare(&mut machine);
        settings.agreed = machine.settings.values();
        let reader = machine.reader()?;
        let revocations = Revocations::load(&revocations, &reader, &keys)?;
        let published = Published {
            report: BftReport::default(),
            members: Vec::new(),
            committed_at: None,
            lease_clock_ms: 0,
            nonce: machine.nonce(),
            keys: 0,
            live_bytes: 0,
            quota_bytes: config.quota_in_force(settings.values()),
            disk_alarms: Vec::new(),
            is_quota_closed: false,
            file_bytes: 0,
            is_purging: false,
            receives_snapshot: false,
            members_epoch: 0,
            has_lost_records: false,
            time_ahead_ms: 0,
        };
        let watch_limits = config.limits.watches().within(config.cache_budget.watches);
        let shared = Arc::new(Shared {
            config: config.clone(),
            keys,
            origin,
            metrics,
            peers,
            started: Instant::now(),
            watches: Arc::new(Watches::new(reader.revision(), watch_limits)),
            reader: ArcSwap::from_pointee(reader),
            views: Arc::default(),
            published: Mutex::new(published),
            term: AtomicU64::new(1),
            is_ready: watch::Sender::new(false),
            inbox: Mutex::default(),
            wake: Condvar::new(),
            refusals: Mutex::default(),
            revocations: Mutex::new(revocations),
            settings: Mutex::new(settings),
            respondent: OnceLock::new(),
            questions: Mutex::default(),
            next_question: AtomicU64::new(0),
            outcomes: crate::outcomes::Outcomes::default(),
        });
        shared.outcomes.are_required.store(machine.requires_signatures(), Relaxed);
        crate::duties::register(&shared);
        shared.log_settings();
        let mut effects = Vec::new();
        let engine = start_engine(&shared, &certified, &mut log, &mut effects)?;
        shared.revocations.lock().settle(engine.members(), &shared.keys);
        crate::duties::warn_without_nonce(&shared, engine.members());
        let status = engine.status();
        // A late answer to an earlier process must match no question.
        shared.next_question.store(status.incarnation.rotate_left(32), Relaxed);
        Ok(Self {
            engine,
            effects,
            unapplied: VecDeque::new(),
            own_events: Vec::new(),
            log,
            files,
            space: SpaceUpkeep::new(certified.digest.bytes()),
            certified,
            machine,
            members: Vec::new(),
            waiters: Waiters::default(),
            initial_auth: InitialAuth::default(),
            catch_up: CatchUp::default(),
            compactor: AutoCompactor::new(config.auto_compaction, Mono(0)),
            setting_vote: None,
            next_tick: Instant::now(),
            clock: VoteClock::default(),
            gossip: KeyGossip::default(),
            seen: (status.incarnation, status.lost_records),
            start_height: status.height,
            approvals: Approvals::default(),
            was_member: status.was_member,
            removed_at: None,
            handle: BftHandle(shared),
        })
    }

    /// The backend of this member.
    pub fn handle(&self) -> BftHandle {
        self.handle.clone()
    }

    /// Runs until the member is stopped or removed.
    ///
    /// # Errors
    /// A disk has failed, or this member's state differs from the certified one.
    pub fn run(mut self) -> Result<BftStop> {
        self.carry_out_effects()?;
        loop {
            let inbox = self.wait();
            if inbox.stops {
                return self.log.sync().map(|()| BftStop::Asked);
            }
            if self.removed_at.is_some_and(|since| since.elapsed() > FAREWELL) {
                return self.log.sync().map(|()| BftStop::Removed);
            }
            self.round(inbox)?;
        }
    }

    fn wait(&self) -> Inbox {
        let shared = &self.handle.0;
        let mut inbox = shared.inbox.lock();
        let has_work = self.machine.owes_purge() || self.waiters.can_release();
        if inbox.is_empty() && self.own_events.is_empty() && !has_work {
            shared.wake.wait_until(&mut inbox, self.next_tick);
        }
        inbox.take()
    }

    fn round(&mut self, inbox: Inbox) -> Result<()> {
        self.withdraw_if_due()?;
        // Before the messages, so that a leader's next block has them.
        self.waiters.admit(inbox.submissions);
        self.submit();
        for event in std::mem::take(&mut self.own_events) {
            self.step(event)?;
        }
        self.take_messages(inbox.messages)?;
        self.store_revocations(inbox.revokers)?;
        self.take_settings(inbox.settings)?;
        if let Some((approval, answerer)) = inbox.approval {
            drop(answerer.send(self.approve(approval).map(|()| Outcome::Done)));
        }
        if Instant::now() >= self.next_tick {
            self.next_tick = Instant::now() + TICK;
            self.tick()?;
        }
        self.carry_out_effects()
    }

    /// Processes messages in order. No peer delays the others by more than one time slice and one
    /// message.
    fn take_messages(&mut self, messages: Vec<PeerMessage>) -> Result<()> {
        let mut took = BTreeMap::<u64, Duration>::new();
        let mut left = Vec::new();
        for (from, channel, bytes) in messages {
            let took = took.entry(from).or_default();
            let begun = Instant::now();
            if *took >= PEER_SLICE {
                left.push((from, channel, bytes));
                continue;
            }
            match channel {
                BftChannel::Engine if self.awaits_restored_state(&bytes) => {}
                BftChannel::Keys => self.take_keys(from, &bytes),
                BftChannel::Engine => self.step(bft::Event::Message { from, bytes })?,
                BftChannel::Fetch => self.serve_chunk(from, bytes)?,
                BftChannel::Chunk => self.take_chunk(from, bytes)?,
                BftChannel::Question | BftChannel::Answer => {}
            }
            *took += begun.elapsed();
        }
        self.handle.0.inbox.lock().put_back(left);
        Ok(())
    }

    fn step(&mut self, event: bft::Event) -> Result<()> {
        let now = self.clock.read(now(&self.handle.0), self.engine.status().time_ms);
        Ok(self.engine.step(now, event, &mut self.effects)?)
    }

    fn submit(&mut self) {
        let (numbers, requests): (Vec<_>, Vec<_>) = self.waiters.release().into_iter().unzip();
        if !requests.is_empty() && self.step(bft::Event::Submit(requests)).is_err() {
            for number in numbers {
                self.waiters.answer(number, Err(ServerError::TooManyRequests));
            }
        }
    }

    fn tick(&mut self) -> Result<()> {
        self.step(bft::Event::Tick)?;
        self.catch_up.tick(liars_tolerated(self.members.len()));
        self.waiters.retry();
        self.tend_space();
        self.spread_revocations();
        self.replicate_own_settings();
        self.handle.0.outcomes.expire();
        self.note_withdrawals();
        let shared = Arc::clone(&self.handle.0);
        while let Some(written) = self.files.written()? {
            if written.height >= self.certified.height {
                self.machine.layers.rebase(written.height, Arc::clone(&written.view));
                shared.reader.store(Arc::new(self.machine.reader()?));
                self.log.cut(written.height)?;
                if written.height > self.certified.height {
                    // A client's old view pins the batches that were in memory when it was opened.
                    let streams = shared.views.take_back_older_half(STREAMS_SPARED);
                    shared.metrics.views_taken_back.add(streams as u64);
                }
                self.certified = written;
            }
        }
        let status = self.engine.status();
        let reader = shared.reader.load();
        if let Some(damage) = reader.damage() {
            return Err(damage).context("read the state");
        }
        // A snapshot shows only the last start that executed, so this one would hide a lost one.
        let follows = status.is_member && status.height > self.start_height;
        let is_unannounced = !*shared.is_ready.borrow() && self.waiters.announcement.is_none();
        if follows && is_unannounced && self.advance_initial_auth()? {
            let request = Request::Announce(self.announcement());
            self.waiters.announcement = Some(self.waiters.admit_own(request));
        }
        let mono = Mono(nanoseconds(shared.started.elapsed()));
        self.compactor.configure(shared.config.compaction_in_force(shared.own_settings()), mono);
        let due = self.compactor.due(mono, reader.revision(), reader.compact_revision());
        // With signed requests, a compaction takes effect when f+1 members have asked for it.
        let asks = status.leader == shared.origin.member_id() || self.machine.requires_signatures();
        if let Some(revision) = due.filter(|_| asks) {
            tracing::info!(revision, "auto compaction");
            self.waiters.admit_own(self.auto_compaction(revision));
        }
        self.publish_report();
        Ok(())
    }

    /// Carries out the engine's effects.
    fn carry_out_effects(&mut self) -> Result<()> {
        let mut votes = Vec::new();
        let mut must_sync = self.note_lost_records();
        for effect in std::mem::take(&mut self.effects) {
            match effect {
                bft::Effect::Persist { height, record } => self.log.push(height, record)?,
                bft::Effect::Send { to, bytes, after_sync: true } => votes.push((to, bytes)),
                bft::Effect::Send { to, bytes, after_sync: false } => self.send(to, bytes),
                bft::Effect::NeedSnapshot { from } => self.ask_for_snapshot(&from),
                bft::Effect::Commit(_)
                | bft::Effect::Checkpoint { .. }
                | bft::Effect::Stable { .. }
                | bft::Effect::Members { .. } => {
                    must_sync |= matches!(effect, bft::Effect::Stable { .. });
                    self.unapplied.push_back(effect);
                }
            }
        }
        if must_sync || !votes.is_empty() {
            self.log.sync()?;
        }
        for (to, bytes) in votes {
            self.send(to, bytes);
        }
        self.apply_waiting()
    }

    /// Takes a slice of the purge that is owed, and applies effects until one is owed again.
    fn apply_waiting(&mut self) -> Result<()> {
        if self.machine.owes_purge() {
            self.machine.purge_slice()?;
            let height = self.handle.0.published.lock().report.height;
            self.publish_state(height)?;
        }
        let had_work = !self.unapplied.is_empty();
        while (!self.machine.owes_purge() || self.unapplied.len() > UNAPPLIED_MAX)
            && let Some(effect) = self.unapplied.pop_front()
        {
            self.apply(effect)?;
        }
        if had_work {
            self.tend_space();
        }
        Ok(())
    }

    fn send(&mut self, to: u64, bytes: Bytes) {
        if to == self.handle.0.origin.member_id() {
            self.own_events.push(bft::Event::Message { from: to, bytes });
        } else {
            self.handle.0.peers.send(to, BftChannel::Engine, bytes);
        }
    }

    fn apply(&mut self, effect: bft::Effect) -> Result<()> {
        match effect {
            bft::Effect::Commit(block) => self.commit(&block)?,
            bft::Effect::Checkpoint { height } => {
                let state = self.machine.checkpoint(height)?;
                self.space.note_checkpoint(state.bytes);
                self.own_events.push(bft::Event::Checkpointed { height, state });
            }
            bft::Effect::Stable { height, anchor } => {
                if let Some(changes) = self.machine.layers.changes_up_to(height) {
                    self.files.store(height, &anchor, changes);
                }
            }
            bft::Effect::Members { epoch, members } => self.change_members(epoch, members),
            bft::Effect::Persist { .. }
            | bft::Effect::Send { .. }
            | bft::Effect::NeedSnapshot { .. } => {}
        }
        Ok(())
    }

    fn commit(&mut self, block: &bft::Commit) -> Result<()> {
        let shared = Arc::clone(&self.handle.0);
        let begun = Instant::now();
        let room = |number| self.waiters.reply_room(number);
        let BlockOutput { answers, revisions, skipped, executed } =
            self.machine.apply(block, self.members.len(), room).context("apply a block")?;
        if !block.batches.is_empty() {
            shared.metrics.backend_commit_seconds.observe(begun.elapsed());
        }
        self.space.note_block(block, self.machine.layers.bytes());
        self.publish_state(block.height)?;
        shared.published.lock().committed_at = Some(begun);
        shared.watches.publish(&revisions);
        self.take_signed_settings(&executed, block.height)?;
        self.publish_outcomes(executed);
        for (origin_and_reason, count) in skipped {
            *shared.refusals.lock().entry(origin_and_reason).or_default() += count;
        }
        for (number, answer) in answers {
            if self.waiters.announcement == Some(number) && matches!(answer, Ok(Outcome::Done)) {
                self.publish_report();
                shared.is_ready.send_replace(true);
            }
            self.initial_auth.note_applied(number);
            self.waiters.answer(number, answer);
        }
        Ok(())
    }

    fn change_members(&mut self, epoch: u64, members: Vec<bft::Member>) {
        let shared = &self.handle.0;
        let is_member = members.iter().any(|member| member.id == shared.origin.member_id());
        // The previous members may still need this epoch's first certificate.
        let listed = self.members.iter().chain(&members);
        let url = |it: &bft::Member| Some((it.id, Listing::of(it).peer_urls.into_iter().next()?));
        let mut peers: BTreeMap<_, _> = listed.filter_map(url).collect();
        if !is_member {
            peers.extend(shared.origin.contacts().clone());
        }
        shared.peers.learn_names(&members.iter().map(|it| (it.id, Listing::of(it).name)).collect());
        shared.peers.meet(&peers);
        tracing::info!(
            epoch,
            members = members.len(),
            is_member,
            "loaded the members of the epoch"
        );
        self.was_member |= is_member;
        self.removed_at = (self.was_member && !is_member).then(Instant::now);
        let mut published = shared.published.lock();
        (published.members_epoch, published.members) = (epoch, members.clone());
        drop(published);
        self.machine.enter_epoch(&members);
        (self.members, self.approvals) = (members, Approvals::default());
        self.enforce_revocations();
    }

    fn publish_state(&mut self, height: u64) -> Result<()> {
        self.publish_settings();
        let shared = &self.handle.0;
        shared.reader.store(Arc::new(self.machine.reader()?));
        shared.outcomes.are_required.store(self.machine.requires_signatures(), Relaxed);
        let (leases, lease_clock_ms) = self.machine.leases();
        shared.metrics.leases.set(leases.try_into().unwrap_or(i64::MAX));
        let mut published = shared.published.lock();
        (published.report.height, published.lease_clock_ms) = (height, lease_clock_ms);
        (published.keys, published.is_purging) = (self.machine.keys, self.machine.is_purging);
        published.nonce = self.machine.nonce();
        published.disk_alarms = self.machine.disk_alarms(self.members.len());
        published.is_quota_closed =
            crate::request::is_quota_closed(self.machine.quota_bytes(self.members.len()));
        published.live_bytes = self.machine.layers.bytes();
        Ok(())
    }

    fn publish_report(&self) {
        let shared = &self.handle.0;
        let status = self.engine.status();
        let refusals = self.engine.refusals().iter();
        let refusals = refusals.map(|((peer, kind), count)| ((*peer, kind.name()), *count));
        let mut published = shared.published.lock();
        let before = &published.report;
        if (before.epoch, before.view, before.leader) != (status.epoch, status.view, status.leader)
        {
            shared.metrics.leader_changes_seen.increment();
            tracing::info!(view = status.view, leader = format!("{:x}", status.leader), "new view");
        }
        shared.term.fetch_max((status.epoch << 32) + status.view + 1, Relaxed);
        published.report = BftReport {
            epoch: status.epoch,
            view: status.view,
            leader: status.leader,
            height: before.height,
            certified_height: self.certified.height,
            faults_tolerated: liars_tolerated(self.members.len()),
            refusals: refusals.collect(),
        };
        published.time_ahead_ms = status.time_ms.saturating_sub(now(shared).wall_ms);
        published.quota_bytes = self.machine.quota_bytes(self.members.len());
        published.file_bytes = self.certified.file_bytes;
        published.receives_snapshot = self.catch_up.is_downloading();
        shared.metrics.proposals_pending.set(self.waiters.len().try_into().unwrap_or(i64::MAX));
    }
}

fn machine_at(certified: &Certified, metrics: &Arc<Metrics>) -> Result<Machine> {
    let layers = Layers::new(Arc::clone(&certified.view), certified.digest.clone());
    Machine::open(layers, Arc::clone(metrics)).context("open the state")
}

fn start_engine(
    shared: &Shared,
    certified: &Certified,
    log: &mut RecordLog,
    effects: &mut Vec<bft::Effect>,
) -> Result<bft::Engine<MemberCrypto>> {
    let mut config = bft::Config::new(shared.origin.member_id(), shared.origin.genesis.clone());
    config.timeout_ms = milliseconds(Shared::view_timeout(&shared.config));
    // Leases end only with a block.
    config.heartbeat_ms = (config.timeout_ms / 8).clamp(1, 500);
    config.entropy = u32::from_be_bytes(random()?);
    let crypto = MemberCrypto::new(&shared.keys.key);
    let anchor = certified.anchor.clone();
    let engine = bft::Engine::start(config, crypto, anchor, log.records()?, now(shared), effects)
        .context("start the engine")?;
    // The record names this start. If a crash lost it, the directory would look like an old copy.
    for effect in effects.extract_if(.., |effect| matches!(effect, bft::Effect::Persist { .. })) {
        if let bft::Effect::Persist { height, record } = effect {
            log.push(height, record)?;
        }
    }
    log.sync()?;
    Ok(engine)
}

fn now(shared: &Shared) -> bft::Now {
    let wall_ms = wall_clock_ms();
    bft::Now { mono_ms: milliseconds(shared.started.elapsed()), wall_ms }
}
