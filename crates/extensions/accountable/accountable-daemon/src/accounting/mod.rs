//! Accountable mode in a server: one thread drives the member's [`Accountant`].
//!
//! The transport diverts votes and the accountants' packets into the `inbox`. The thread signs and
//! checks them, writes the `journal`, and only then sends. An election waits for one sync of the
//! journal at the candidate and one at each voter. Writes wait for the same only under certified
//! commits. `calls` answers the console and `quorate ctl audit`.

mod calls;
mod cluster;
mod directories;
mod duties;
mod inbox;
mod journal;
pub(super) mod metrics;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use quorate_accountable::{
    Accountant, AccountantEffects, AccountedCluster, KeyRegistry, KeyState, PeerAnomaly,
    RegistryChange, Signatory,
};
use quorate_accountable_keys::{MemberSigner, RootVerifier, holder_of};
use quorate_accountable_member::{ACCOUNTABLE_REQUEST_BYTES_MAX, AccountHandle, ChainObserver};
use quorate_etcd_api::metrics::Metrics;
use quorate_etcd_server::{Handle, SYSTEM_GROUP, ServerConfig};
use quorate_node::PeerMessage;
use quorate_raft::NodeId;

pub(crate) use self::journal::verify_journal;
use self::{
    cluster::Cluster,
    directories::DirectoryGossip,
    duties::{AccountDuties, AccountStatus},
    inbox::{AccountInbox, Input},
    journal::Journal,
};
use quorate_daemon::consensus::SigningKeys;

/// The interval at which a leader signs a batch.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
/// The batch intervals between writes of pending records, and between registration retries.
const UPKEEP_TICKS: u64 = 10;
/// The batch intervals under a leader after which a mode that is not fixed is reported.
const UNFIXED_TICKS_MAX: u64 = 100;
/// The batch intervals under a leader after which a missing certificate is reported.
const UNCERTIFIED_TICKS: u64 = 50;

/// Rejects a request size that this mode does not support.
pub(crate) fn check_settings(config: &ServerConfig) -> anyhow::Result<()> {
    ensure!(
        config.max_request_bytes <= ACCOUNTABLE_REQUEST_BYTES_MAX,
        "--max-request-bytes is at most {ACCOUNTABLE_REQUEST_BYTES_MAX} with --consensus accountable"
    );
    Ok(())
}

/// One member's accountant with its journal.
#[derive(Debug)]
pub(crate) struct Accounting {
    handle: AccountHandle,
    metrics: Arc<metrics::AccountMetrics>,
    me: Signatory,
    pub(crate) inbox: Arc<AccountInbox>,
    /// Held until the journal is synced, so that no call reveals a statement before that.
    state: Mutex<AccountState>,
    /// Signalled after each round.
    progress: Condvar,
    stops: AtomicBool,
    last_status: Arc<Mutex<AccountStatus>>,
}

#[derive(Debug)]
struct AccountState {
    accountant: Accountant,
    effects: AccountantEffects,
    journal: Journal,
    keys: SigningKeys,
    registry: Option<Arc<KeyRegistry>>,
    /// Whether every statement that was signed is durable.
    is_settled: bool,
    /// The ticks under a leader without a registry.
    unfixed_ticks: u64,
    /// The attested index at the last tick, and for how many ticks entries have waited behind it.
    uncertified: (u64, u64),
    gossip: DirectoryGossip,
}

impl AccountState {
    fn key_state(&self) -> KeyState {
        self.accountant.key_state(&holder_of(self.keys.keys.claims()))
    }

    fn check_key(&self) -> anyhow::Result<()> {
        ensure!(
            self.key_state() == KeyState::Current,
            "--signing-cert-file {}: this key was revoked or replaced; `quorate pki issue` makes a new one",
            self.keys.cert_file.display()
        );
        Ok(())
    }

    fn is_registered(&self) -> bool {
        let own = self.keys.keys.certificate.as_bytes();
        self.registry.iter().flat_map(|it| &it.certificates).any(|known| known == own)
    }

    /// Writes the records if they must be durable, or if `is_due`.
    fn save(&mut self, is_due: bool) -> anyhow::Result<()> {
        if std::mem::take(&mut self.effects.must_sync) || is_due {
            let records = &mut self.effects.records;
            self.journal.append(records, &self.accountant).context("save signed statements")?;
        }
        self.is_settled = true;
        Ok(())
    }

    fn follow(&mut self, handle: &AccountHandle) {
        self.accountant.follow(handle.take_chain_feed(), &mut self.effects);
        if let Some(registry) = handle.key_registry()
            && !self.registry.as_ref().is_some_and(|known| Arc::ptr_eq(known, &registry))
        {
            self.accountant.follow_registry(&registry, &mut self.effects);
            self.registry = Some(registry);
        }
    }
}

impl ChainObserver for Accounting {
    fn wake(&self) {
        self.inbox.wake();
    }

    fn await_snapshot(&self) -> anyhow::Result<()> {
        let state = &mut *self.state.lock();
        ensure!(state.is_settled, "the journal of statements has failed");
        state.is_settled = false;
        state.follow(&self.handle);
        state.accountant.await_snapshot(&mut state.effects);
        state.save(false)
    }
}

impl Accounting {
    /// Recovers the accountant from the journal in the data directory.
    pub(crate) fn open(
        handle: &Handle,
        metrics: &Arc<Metrics>,
        keys: &SigningKeys,
    ) -> anyhow::Result<Arc<Self>> {
        let handle = &AccountHandle::of(handle).context("this member is not accountable")?;
        let identity = handle.membership();
        if identity.me.is_witness() {
            handle.check_feature(quorate_duties::Feature::Witness)?;
        }
        let directory = handle.peer_info().directory.0;
        let me = Signatory { cluster: identity.cluster_id, member: identity.me.0, directory };
        let dir = &handle.host().config.data_dir;
        let signer = Arc::new(MemberSigner(keys.keys.clone()));
        let verifier = Arc::new(RootVerifier::member(&keys.keys));
        let accountant = Accountant::recover(me, signer, verifier, Journal::read(dir)?);
        let mut state = AccountState {
            journal: Journal::create(dir, &accountant.records())?,
            accountant,
            effects: AccountantEffects::default(),
            keys: keys.clone(),
            registry: None,
            is_settled: true,
            unfixed_ticks: 0,
            uncertified: (0, 0),
            gossip: DirectoryGossip::default(),
        };
        for revocation in handle.inherited_revocations() {
            state.accountant.revoke(revocation, &mut state.effects);
        }
        for revocation in keys.keys.revocations() {
            state.accountant.revoke(revocation.as_bytes(), &mut state.effects);
        }
        state.follow(handle);
        state.save(false)?;
        handle
            .set_signed_directories(state.accountant.signed_directories(&Cluster::of(handle, me)));
        state.check_key()?;
        let last_status = Arc::default();
        metrics.subsystems.register(Arc::new(AccountDuties(Arc::clone(&last_status))));
        let accounting = Arc::new(Self {
            last_status,
            handle: handle.clone(),
            metrics: metrics.registry.group(),
            me,
            inbox: Arc::new(AccountInbox::new(identity.me)),
            state: Mutex::new(state),
            progress: Condvar::new(),
            stops: AtomicBool::new(false),
        });
        handle.observe_chain(Arc::downgrade(&accounting) as _);
        Ok(accounting)
    }

    /// Ends [`Accounting::drive`] within a batch interval.
    pub(crate) fn stop(&self) {
        self.stops.store(true, Relaxed);
    }

    /// Runs until it is stopped.
    ///
    /// # Errors
    /// The journal or the key failed, or the cluster runs in another mode.
    pub(crate) fn drive(&self) -> anyhow::Result<()> {
        let mut due = Instant::now();
        let mut ticks = 0;
        while !self.stops.load(Relaxed) {
            let inputs = self.inbox.take(due);
            let tick = (Instant::now() >= due).then(|| {
                (due, ticks) = (Instant::now() + BATCH_INTERVAL, ticks + 1);
                ticks
            });
            self.round(inputs, tick)?;
        }
        let state = &mut *self.state.lock();
        state.journal.append(&mut state.effects.records, &state.accountant)
    }

    fn round(&self, inputs: Vec<(NodeId, Input)>, tick: Option<u64>) -> anyhow::Result<()> {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        ensure!(state.is_settled, "the journal of statements has failed");
        state.is_settled = false;
        state.follow(&self.handle);
        let cluster = Cluster::of(&self.handle, self.me);
        let accountant = &mut state.accountant;
        let out = &mut state.effects;
        for ((peer, anomaly), count) in self.handle.take_anomalies() {
            accountant.count_many(peer.0, anomaly, count);
        }
        for (peer, input) in inputs {
            match input {
                Input::Packet(packet) => accountant.receive(peer.0, &packet, &cluster, out),
                Input::OwnVote(to, vote) => accountant.send_vote(to.0, &vote, out)?,
                Input::Refused(anomaly, count) => accountant.count_many(peer.0, anomaly, count),
                Input::RunsRaft if state.registry.is_none() && cluster.is_led_by(peer) => bail!(
                    "this cluster runs --consensus raft, and this member was started with --consensus accountable"
                ),
                Input::RunsRaft => accountant.count(peer.0, PeerAnomaly::UnsignedVote),
            }
        }
        match tick {
            Some(_) => accountant.tick(&cluster, out)?,
            None => accountant.acknowledge(&cluster, out)?,
        }
        // With a leader it has met peers, whose directories tie its claim to this cluster.
        if tick.is_some() && cluster.leadership().1.is_some() {
            accountant.claim_directory(&cluster, out)?;
        }
        let is_upkeep = tick.is_some_and(|tick| tick.is_multiple_of(UPKEEP_TICKS));
        state.save(is_upkeep)?;
        self.carry_out(&mut state.effects, &cluster);
        if state.accountant.certifies() {
            // Clients are answered before the sync of the next batch.
            self.handle.certify(state.accountant.attested_index());
            state.is_settled = false;
            state.accountant.sign_next_batch(&cluster, &mut state.effects)?;
            state.save(false)?;
            self.carry_out(&mut state.effects, &cluster);
            self.handle.certify(state.accountant.attested_index());
        }
        if let Some(tick) = tick {
            self.register(state, &cluster, is_upkeep);
            state.gossip.tick(tick, &self.handle, &state.accountant, &cluster);
            self.report(state, &cluster);
            // It would stay the leader, and no write would get a certificate.
            let leads = state.accountant.certifies() && cluster.is_led_by(NodeId(self.me.member));
            if leads {
                state.check_key()?;
            }
        }
        drop(guard);
        self.progress.notify_all();
        Ok(())
    }

    fn carry_out(&self, effects: &mut AccountantEffects, cluster: &Cluster<'_>) {
        for (to, packet) in effects.packets.drain(..) {
            let body = Bytes::from(packet);
            for peer in to.map_or_else(|| cluster.peers(), |to| vec![to]) {
                let message = PeerMessage::ServiceRequest { id: 0, body: body.clone() };
                // Raft repeats a lost vote, and the gossip a lost statement.
                self.handle.host().send(NodeId(peer), message);
            }
        }
        for (from, vote) in effects.votes.drain(..) {
            let message = vote.map_entries(|()| Vec::new());
            self.handle.take_peer_message(
                NodeId(from),
                PeerMessage::Raft { group: SYSTEM_GROUP, message },
            );
        }
        for found in effects.alarms.drain(..) {
            let name = found.name();
            let misdeed = found.misdeed.description();
            tracing::error!(name, misdeed, term = found.term, "a member's misdeed is proved");
        }
    }

    /// Only a leader fixes the mode: its signed votes show that a majority runs in it.
    fn register(&self, state: &AccountState, cluster: &Cluster<'_>, is_upkeep: bool) {
        let is_due = match state.registry {
            None => cluster.is_led_by(NodeId(self.me.member)),
            Some(_) => is_upkeep && cluster.leadership().1.is_some() && !state.is_registered(),
        };
        if is_due {
            let certificate = state.keys.keys.certificate.as_bytes().to_vec();
            self.handle.change_key_registry(&RegistryChange::Register(certificate));
        }
        if is_due && state.registry.is_none() {
            // All at once. Under a leader of 0.2.0, the upkeep below adds them one by one.
            for revocation in self.handle.inherited_revocations() {
                self.handle.change_key_registry(&RegistryChange::Revoke(revocation.clone()));
            }
        }
        // Clients wait for it, so the leader does not wait for the upkeep.
        if cluster.leadership().1.is_some_and(|leader| is_upkeep || leader == self.me.member) {
            self.handle.resume_certified_commits();
        }
        if is_upkeep
            && cluster.leadership().1.is_some()
            && let Some(registry) = &state.registry
            && let Some(revocation) = state.accountant.unregistered_revocation(registry)
        {
            self.handle.change_key_registry(&RegistryChange::Revoke(revocation.to_vec()));
        }
    }

    fn report(&self, state: &mut AccountState, cluster: &Cluster<'_>) {
        let mut alarms: Vec<_> = cluster.accused(&state.accountant).map(calls::alarm).collect();
        self.metrics.proved_misdeeds.set((alarms.len() as u64).cast_signed());
        self.metrics.attested_index.set(state.accountant.attested_index().cast_signed());
        let is_unfixed = state.registry.is_none() && cluster.leadership().1.is_some();
        state.unfixed_ticks = if is_unfixed { state.unfixed_ticks + 1 } else { 0 };
        let attested = state.accountant.attested_index();
        let waits = state.accountant.certifies()
            && cluster.leadership().1.is_some()
            && attested == state.uncertified.0
            && attested < state.accountant.applied_index();
        state.uncertified = (attested, if waits { state.uncertified.1 + 1 } else { 0 });
        let is_key_revoked = state.key_state() != KeyState::Current || state.keys.keys.is_revoked;
        *self.last_status.lock() = AccountStatus {
            misdeeds: alarms.clone(),
            is_key_revoked,
            is_mode_unfixed: state.unfixed_ticks > UNFIXED_TICKS_MAX,
            awaits_certified_commits: self.handle.awaits_certified_commits(),
            lacks_certificate: state.uncertified.1 > UNCERTIFIED_TICKS,
            has_diverged: state.accountant.has_diverged(),
            journal_bytes: state.journal.size_bytes(),
        };
        if is_key_revoked {
            alarms.push("this member's signing key was revoked or replaced".to_owned());
        }
        self.handle.set_account_alarms(alarms);
        for ((peer, anomaly), count) in state.accountant.counters() {
            let labels = [&format!("{peer:x}"), anomaly.name()];
            self.metrics.peer_anomalies.feed(labels, |it| it.add(count.saturating_sub(it.get())));
        }
    }
}
