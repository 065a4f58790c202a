//! The store of a member: its opening, and its view of the member's replica of group 0.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::Context;
use parking_lot::Mutex;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{
    FEATURE_LEVEL_STORES, FEATURE_LEVEL_TENANTS, StoreAdoption, StoreChange, StoreFounding,
    StoreStart, StoreTable,
};
use quorate_etcd_proto::{etcdserverpb::Member, inspect::Rate};
use quorate_etcd_server::Handle;
use quorate_host::is_damage;
use quorate_net::{Lane, StorePacket, store_node};
use quorate_raft::NodeId;
use quorate_tikv_lifecycle::{MemberStart, StartStep, StoreNeed, StoreObstacle, initial_members};
use quorate_tikv_region::StoreId;

use super::{
    cluster::{AUTH_STATE_AGE_MAX, AuthState, StoreCluster},
    driver::{Driver, Opened},
    forced, need, saved_settings,
    total_loss::LossRecovery,
    users::{Derived, Policy, UserList},
};
use quorate_assembly::{Directories, StorePeers};

/// A new cluster raises its feature level within this time, if its members are all running.
const LEVEL_GRACE: Duration = Duration::from_secs(3);
/// The pause before a closed store is checked again.
const HOLD_INTERVAL: Duration = Duration::from_millis(500);
/// The pause before files are reopened after an I/O error, such as a full disk.
const REOPEN_INTERVAL: Duration = Duration::from_secs(10);

/// Opens and runs a member's store.
#[derive(Debug)]
pub(super) struct MemberStore<'a> {
    pub(super) driver: &'a Driver,
    pub(super) handle: &'a Handle,
    pub(super) directories: &'a Directories,
}

/// This process's progress towards opening its store.
#[derive(Default)]
struct Progress {
    files: Option<Opened>,
    counted: Option<u64>,
    /// The store was reported missing, and this process has made no other since.
    was_missing: bool,
    /// The files are damaged or incomplete, and are not opened again until they have been moved.
    broken: Option<StoreObstacle>,
}

impl MemberStore<'_> {
    /// Runs until it is stopped or the store fails.
    pub(super) async fn run(&self) -> anyhow::Result<()> {
        if !self.await_level().await? {
            return Ok(());
        }
        let place = || self.driver.directory.path().display().to_string();
        let Some((opened, table)) = self.open().await.with_context(place)? else { return Ok(()) };
        forced::forget(&*self.driver.ports.volumes, &self.driver.config)?;
        tokio::select! {
            biased;
            outcome = self.driver.serve(opened, table) => outcome,
            never = Box::pin(saved_settings::keep(self.driver, self.handle)) => match never {},
        }
    }

    /// Waits until the member has caught up and the cluster allows stores. A directory that already
    /// has a store is checked at any level. Returns whether to continue.
    async fn await_level(&self) -> anyhow::Result<bool> {
        let mut serves_since = None;
        let mut has_warned = false;
        while self.driver.wakeups.pause().await? {
            // Regions that one restored member founded alone would have no second replica.
            if !self.handle.serves() || self.handle.lacks_restored_majority() {
                continue;
            }
            let level = self.handle.reader().feature_level()?;
            let is_first = self.handle.reader().store_table()?.is_none();
            let needs_tenants = is_first && self.needs_tikv_auth();
            if level >= if needs_tenants { FEATURE_LEVEL_TENANTS } else { FEATURE_LEVEL_STORES }
                || (!has_warned && self.driver.directory.is_used().unwrap_or(true))
            {
                return Ok(true);
            }
            let now = self.driver.ports.runtime.now();
            let waited = now.since(*serves_since.get_or_insert(now));
            if waited >= LEVEL_GRACE && !std::mem::replace(&mut has_warned, true) {
                let reason = format!(
                    "the cluster is at feature level {level}. When all members run this version, \
                     run `quorate ctl upgrade finalize {}`",
                    quorate_etcd_kv::COMMAND_VERSION
                );
                tracing::warn!(reason, "--tikv waits; only etcd's API is served");
                self.driver.gate.obstruct(reason);
            }
        }
        Ok(false)
    }

    /// Whether `tikv-auth` must be turned on before the first stores are bootstrapped.
    fn needs_tikv_auth(&self) -> bool {
        let auth = self.handle.users();
        auth.is_enabled() && auth.tenants().is_tikv_auth_unset()
    }

    /// Runs the steps of [`MemberStart::next`]. Returns `None` if the process stops.
    async fn open(&self) -> anyhow::Result<Option<(Opened, StoreTable)>> {
        let driver = self.driver;
        let mut progress = Progress::default();
        let new = || LossRecovery::new(self.handle, &driver.ports, &driver.config);
        let loss = driver.gate.loss.get_or_init(new);
        loop {
            // The readers are dropped at once, because a reader pins its state's files.
            let level = self.handle.reader().feature_level()?;
            let table = self.handle.reader().store_table()?;
            let step = self.decide(table.as_ref(), level, &mut progress).await?;
            let table = table.unwrap_or_default();
            let own = table.of_member(self.handle.membership().me.0).map(|row| row.id);
            let is_missing = matches!(
                step,
                StartStep::Hold(StoreObstacle::Missing { .. } | StoreObstacle::OnlyStoreMissing(_))
            );
            // The directory may have another store's files, which could be the last copy.
            loss.note(own.filter(|_| is_missing && progress.was_missing));
            let is_last = matches!(step, StartStep::Open(_));
            let pause = self.take(step, &table, &mut progress).unwrap_or_else(|error| {
                let obstacle = StoreObstacle::Unopened(format!("{error:#}"));
                let may_pass = error.chain().any(<dyn std::error::Error>::is::<std::io::Error>);
                self.hold(&obstacle);
                if may_pass && !is_damage(&error) {
                    return REOPEN_INTERVAL;
                }
                progress.broken = Some(obstacle);
                HOLD_INTERVAL
            });
            if let Some(opened) = progress.files.take_if(|_| is_last) {
                self.directories.report_store(None);
                return Ok(Some((opened, table)));
            }
            let began = driver.ports.runtime.now();
            loop {
                if !driver.wakeups.pause().await? {
                    return Ok(None);
                }
                if driver.ports.runtime.elapsed(began) >= pause {
                    break;
                }
            }
        }
    }

    async fn decide(
        &self,
        table: Option<&StoreTable>,
        level: u8,
        progress: &mut Progress,
    ) -> anyhow::Result<StartStep> {
        let found = match self.driver.directory.contents() {
            Ok(found) => found,
            Err(error) => {
                return Ok(StartStep::Hold(StoreObstacle::Unopened(format!("{error:#}"))));
            }
        };
        if found.is_none() {
            (progress.broken, progress.counted, progress.files) = (None, None, None);
        } else if progress.was_missing {
            return Ok(StartStep::Hold(StoreObstacle::PutBack));
        } else if let Some(obstacle) = &progress.broken {
            return Ok(StartStep::Hold(obstacle.clone()));
        }
        let members: Vec<_> = self.handle.members().iter().map(|member| member.id).collect();
        let member = self.handle.membership().me.0;
        let counted = progress.counted;
        let known = table.cloned().unwrap_or_default();
        let start = MemberStart { table, level, member, members: &members, found, counted };
        let step = self.next_step(start, &known).await?;
        if let StartStep::Hold(StoreObstacle::OnlyStoreMissing(store)) = step
            && forced::is_marked(&*self.driver.ports.volumes, &self.driver.config)
        {
            (progress.files, progress.was_missing) = (Some(self.begin_anew(known, store)?), false);
            return Ok(StartStep::Wait);
        }
        progress.was_missing = found.is_none() && matches!(step, StartStep::Hold(_));
        Ok(step)
    }

    /// The decision is pure, so it is made again until it has every verdict that it asks for.
    async fn next_step(
        &self,
        start: MemberStart<'_>,
        table: &StoreTable,
    ) -> anyhow::Result<StartStep> {
        let mut verdicts = BTreeMap::new();
        loop {
            let mut missing = None;
            let step = start.next(|store| {
                verdicts.get(&store).cloned().unwrap_or_else(|| {
                    missing.get_or_insert(store);
                    StoreNeed::Unknown(String::new())
                })
            });
            let Some(store) = missing else { return Ok(step?) };
            let dialer = crate::dialer::of(&self.driver.ports, self.driver.config.peer_tls.clone());
            let verdict = need::ask(self.handle, &*dialer, table, store).await;
            verdicts.insert(store, verdict);
        }
    }

    /// Bootstraps the regions again on the only store. No remaining store has received its votes,
    /// so it keeps its id, and its former files become an old copy.
    fn begin_anew(&self, table: StoreTable, store: u32) -> anyhow::Result<Opened> {
        tracing::warn!(store, "an operator has given up the last store; the regions begin empty");
        let claim = super::directory::Claim { nonce: table.nonce, store };
        self.driver.directory.claim(claim)?;
        self.driver.directory.count_start(table.last_start(store).saturating_add(1));
        self.driver.open_files(&StoreTable { initial_members: vec![store], ..table }, claim)
    }

    /// Carries out a step, and returns the pause before the next.
    fn take(
        &self,
        step: StartStep,
        table: &StoreTable,
        progress: &mut Progress,
    ) -> anyhow::Result<Duration> {
        let directory = &self.driver.directory;
        match step {
            StartStep::Bootstrap => {
                self.handle.check_feature(quorate_duties::Feature::Regions)?;
                if self.needs_tikv_auth() {
                    self.handle.enforce_tikv_auth(self.driver.wakeups.begin_proposal());
                } else {
                    self.propose(StoreChange::Found(self.bootstrap()?));
                }
            }
            StartStep::Propose(change) => {
                if let StoreChange::Lost(store) = change {
                    tracing::warn!(store, "the store's directory is lost; a new store begins");
                    self.directories.report_lost_store(store);
                } else if let StoreChange::Adopt(StoreAdoption { store, .. }) = change {
                    tracing::warn!(store, "this member takes the store in its directory");
                }
                self.propose(change);
            }
            StartStep::SetAside(store) => {
                let path = directory.set_aside(store)?;
                let path = path.display();
                tracing::warn!(store, %path, "this store is retired; a new one begins");
            }
            StartStep::Wait => {}
            StartStep::Count(number) => progress.counted = Some(directory.count_start(number)),
            StartStep::Create(claim) => {
                if !directory.is_used()? {
                    directory.claim(claim)?;
                }
                if progress.files.is_none() {
                    progress.files = Some(self.driver.open_files(table, claim)?);
                }
                self.propose(StoreChange::Created(claim.store));
            }
            StartStep::Open(claim) if progress.files.is_none() => {
                progress.files = Some(self.driver.open_files(table, claim)?);
            }
            StartStep::Open(_) => {}
            StartStep::Hold(obstacle) => {
                self.hold(&obstacle);
                return Ok(HOLD_INTERVAL);
            }
        }
        Ok(Duration::ZERO)
    }

    /// Reports why the store stays closed to the log, the registry and TiKV's clients.
    fn hold(&self, obstacle: &StoreObstacle) {
        let finding = obstacle.finding(&self.driver.directory.path().display().to_string());
        let remedy = finding.remedy.clone();
        if self.directories.report_store(Some(finding)) {
            tracing::error!(reason = %obstacle, remedy, "only etcd's API is served");
            self.driver.gate.obstruct(format!("{obstacle}; see `quorate ctl doctor`"));
        }
    }

    fn bootstrap(&self) -> anyhow::Result<StoreFounding> {
        let members = self.handle.members().into_iter();
        let voters = members.filter(|it| !it.is_learner && !NodeId(it.id).is_witness());
        let identity = self.handle.membership();
        let mut voters: Vec<_> = voters.map(|member| member.id).collect();
        let replicas = crate::settings(&self.driver.config).replicas;
        if self.handle.unfinished_restore().awaits_members {
            // The members that are still joining would otherwise get every loaded region as a
            // snapshot. They are a minority, so the regions do not wait for them.
            let joining = self.handle.awaiting_vote().into_iter().filter(|it| !it.is_witness());
            voters.extend(joining.take(replicas.saturating_sub(voters.len())).map(|it| it.0));
        }
        let members = initial_members(identity.me.0, voters, replicas);
        tracing::info!("this cluster has no stores; bootstrapping them with empty regions");
        Ok(StoreFounding { cluster_id: identity.cluster_id, nonce: self.driver.random()?, members })
    }

    /// The outcome is read from the table after the next pause.
    fn propose(&self, change: StoreChange) {
        self.handle.change_stores(change, self.driver.wakeups.begin_proposal());
    }
}

/// Group 0, as this member has applied it.
#[derive(Debug)]
pub(super) struct AppliedState {
    handle: Handle,
    peers: Arc<dyn StorePeers>,
    /// The applied index at the last check, whether authentication was on, its revision, and whether
    /// a restore was unfinished.
    seen: Mutex<(u64, (bool, u64, bool))>,
    policy: Derived<Arc<Policy>>,
}

impl AppliedState {
    pub(super) fn new(handle: Handle, peers: Arc<dyn StorePeers>) -> Self {
        Self { handle, peers, seen: Mutex::default(), policy: Derived::new() }
    }
}

impl StoreCluster for AppliedState {
    fn auth(&self) -> AuthState {
        if self.handle.has_auth() {
            AuthState::On
        } else if self.is_confirmed() {
            AuthState::Off
        } else {
            AuthState::OffWithoutLeader
        }
    }

    fn policy(&self) -> Option<Arc<Policy>> {
        let auth = self.handle.has_auth().then(|| self.handle.users())?;
        let pace = |rate: Rate| auth.tenants().pace(&rate.user).cloned();
        Some(self.policy.get(&auth, || Arc::new(Policy::new(UserList::of(&auth), pace))))
    }

    fn is_confirmed(&self) -> bool {
        self.handle.leaderless_for().is_none_or(|time| time < AUTH_STATE_AGE_MAX)
    }

    fn has_tenants(&self) -> bool {
        self.handle.users().tenants().is_in_force()
    }

    fn is_restoring(&self) -> bool {
        self.handle.unfinished_restore().stands()
    }

    fn members(&self) -> Vec<Member> {
        self.handle.members()
    }

    fn feature_level(&self) -> u8 {
        self.handle.reader().feature_level().unwrap_or(FEATURE_LEVEL_STORES)
    }

    fn own(&self, _: StoreId) -> (u64, Vec<String>) {
        let me = self.handle.membership().me.0;
        let own = self.handle.members().into_iter().find(|member| member.id == me);
        (me, own.map_or_default(|own| own.peer_ur_ls))
    }

    fn holds_balancing(&self, wait: &mut quorate_etcd_server::TroughWait) -> bool {
        wait.holds(self.handle.host().clock.now(), self.handle.trough_in())
    }

    fn record_start(&self, start: StoreStart) {
        self.handle.change_stores(StoreChange::Started(start), || {});
    }

    fn remove(&self, store: StoreId) {
        self.handle.change_stores(StoreChange::Lost(store.0), || {});
        // Refused below feature level 5, where no store returns.
        self.handle.change_stores(StoreChange::Started(StoreStart::written_off(store.0)), || {});
    }

    fn skip_used_ids(&self, table: &StoreTable, last_used: u32) {
        if let Some(change) = quorate_tikv_lifecycle::skip_used_id(table, last_used) {
            self.handle.change_stores(change, || {});
        }
    }

    fn saved_settings(&self) -> anyhow::Result<quorate_tikv_pd::SavedSettings> {
        saved_settings::read(&self.handle)
    }

    fn current_table(&self) -> anyhow::Result<Option<StoreTable>> {
        Ok(self.handle.reader().store_table()?)
    }

    /// Also prompts the joined stores to poll, if the table or clients' access has changed.
    fn newer_table(&self, known: &StoreTable) -> anyhow::Result<Option<StoreTable>> {
        let reader = self.handle.reader();
        let auth = reader.auth();
        let access = (auth.is_enabled(), auth.revision(), reader.unfinished_restore().stands());
        let now = (reader.applied().index, access);
        let before = std::mem::replace(&mut *self.seen.lock(), now);
        if before == now {
            return Ok(None);
        }
        let newer = reader.store_table()?.filter(|table| table != known);
        // A replacement was begun while this member was cut off, and has not happened.
        let member = self.handle.membership().me.0;
        let own = known.of_member(member).zip(newer.as_ref());
        if let Some(row) = own.and_then(|(row, newer)| newer.store(row.id))
            && row.member != member
        {
            let adoption = StoreAdoption { store: row.id, member, from: row.member };
            self.handle.change_stores(StoreChange::Adopt(adoption), || {});
        }
        // The stores' steps change the table every few seconds, and concern no other store.
        let is_news = |it: &StoreTable| it.stores != known.stores || it.joined != known.joined;
        if newer.as_ref().is_some_and(is_news) || before.1 != now.1 {
            for store in &known.joined {
                let prompt = StorePacket { from: 0, to: 0, body: bytes::Bytes::new() };
                self.peers.send_packet(store_node(store.id), Lane::Urgent, prompt);
            }
        }
        Ok(newer)
    }
}
