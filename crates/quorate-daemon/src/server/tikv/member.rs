//! The store of a member: how it opens, and how it reads the member's replica of group 0.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use quorate_etcd::backend::Backend;
use quorate_kv::{FEATURE_LEVEL_STORES, StoreChange, StoreFounding, StoreTable};
use quorate_net::{Lane, StorePacket, store_node};
use quorate_raft::NodeId;
use quorate_region::StoreId;
use quorate_server::Handle;

use super::{
    cluster::{AUTH_STATE_AGE_MAX, AuthState, StoreCluster},
    directory::Contents,
    driver::{Driver, Opened},
    plan::{self, Step},
};
use crate::server::peers::sockets::PeerSockets;

/// A new cluster raises its feature level within this time, if its members are all running.
const LEVEL_PATIENCE: Duration = Duration::from_secs(3);

/// Opens and runs a member's store.
#[derive(Debug)]
pub(super) struct MemberStore<'a> {
    pub(super) driver: &'a Driver,
    pub(super) handle: &'a Handle,
}

impl MemberStore<'_> {
    /// Runs until it is stopped or the store fails.
    pub(super) fn run(&self) -> anyhow::Result<()> {
        if !self.await_level()? {
            return Ok(());
        }
        let place = || self.driver.directory.path().display().to_string();
        let Some((opened, table)) = self.open().with_context(place)? else { return Ok(()) };
        self.driver.serve(opened, table)
    }

    /// Waits until the member has caught up and the cluster allows stores. A directory that has a
    /// store is judged at any level. Returns whether to go on.
    fn await_level(&self) -> anyhow::Result<bool> {
        let (mut serves_since, mut has_warned) = (None, false);
        while self.driver.wakeups.pause()? {
            if !self.handle.serves() {
                continue;
            }
            let level = self.handle.reader().feature_level()?;
            if level >= FEATURE_LEVEL_STORES || (!has_warned && self.driver.directory.is_used()?) {
                return Ok(true);
            }
            let waited = serves_since.get_or_insert_with(Instant::now).elapsed();
            if waited >= LEVEL_PATIENCE && !std::mem::replace(&mut has_warned, true) {
                let reason = format!(
                    "the cluster is at feature level {level}. When all members run this version, \
                     run `quorate ctl upgrade finalize {}`",
                    quorate_kv::COMMAND_VERSION
                );
                tracing::warn!(reason, "--tikv waits; only etcd's API is served");
                self.driver.gate.obstruct(reason);
            }
        }
        Ok(false)
    }

    /// Takes the steps of [`plan::next`]. `None`: the process stops.
    fn open(&self) -> anyhow::Result<Option<(Opened, StoreTable)>> {
        let (me, mut created) = (self.handle.membership().me.0, None);
        loop {
            let (table, contents) =
                (self.handle.reader().store_table()?, self.driver.directory.contents()?);
            let step = plan::next(table.as_ref(), me, contents)?;
            let table = table.unwrap_or_default();
            match step {
                Step::Found => self.propose(StoreChange::Found(self.founding()?)),
                Step::Propose(change) => {
                    if let StoreChange::Lost(store) = change {
                        plan::check_loss(&table, store, self.driver.config.tikv.replicas)?;
                        tracing::warn!(store, "the store's directory is lost; a new store begins");
                    }
                    self.propose(change);
                }
                Step::SetAside(store) => {
                    let path = self.driver.directory.set_aside(store)?;
                    let path = path.display();
                    tracing::warn!(store, %path, "this store is retired; a new one begins");
                }
                Step::AwaitRemoval(owner) => ensure!(
                    self.handle.members().iter().all(|member| member.id != owner),
                    "it holds the store of member {owner:x}, which is still in the cluster"
                ),
                Step::Create(claim) => {
                    if contents == Contents::Empty {
                        self.driver.directory.claim(claim)?;
                    }
                    if created.is_none() {
                        created = Some(self.driver.open_files(&table, claim)?);
                    }
                    self.propose(StoreChange::Created(claim.store));
                }
                Step::Open(claim) => {
                    let opened =
                        created.map_or_else(|| self.driver.open_files(&table, claim), Ok)?;
                    return Ok(Some((opened, table)));
                }
            }
            if !self.driver.wakeups.pause()? {
                return Ok(None);
            }
        }
    }

    fn founding(&self) -> anyhow::Result<StoreFounding> {
        let members = self.handle.members().into_iter();
        let voters = members.filter(|it| !it.is_learner && !NodeId(it.id).is_witness());
        let identity = self.handle.membership();
        let voters = voters.map(|member| member.id).collect();
        let members = plan::founders(identity.me.0, voters, self.driver.config.tikv.replicas);
        tracing::info!("this cluster has no stores; founding them with empty regions");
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
    sockets: Arc<PeerSockets>,
    /// The applied index at the last look, and whether authentication was on.
    seen: Mutex<(u64, bool)>,
}

impl AppliedState {
    pub(super) fn new(handle: Handle, sockets: Arc<PeerSockets>) -> Self {
        Self { handle, sockets, seen: Mutex::default() }
    }
}

impl StoreCluster for AppliedState {
    fn auth(&self) -> AuthState {
        if self.handle.has_auth() {
            AuthState::On
        } else if self.handle.leaderless_for().is_some_and(|time| time >= AUTH_STATE_AGE_MAX) {
            AuthState::OffWithoutLeader
        } else {
            AuthState::Off
        }
    }

    fn feature_level(&self) -> u8 {
        self.handle.reader().feature_level().unwrap_or(FEATURE_LEVEL_STORES)
    }

    fn own(&self, _: StoreId) -> (u64, Vec<String>) {
        let me = self.handle.membership().me.0;
        let own = self.handle.members().into_iter().find(|member| member.id == me);
        (me, own.map(|own| own.peer_ur_ls).unwrap_or_default())
    }

    fn holds_balancing(&self, wait: &mut quorate_server::TroughWait) -> bool {
        wait.holds(self.handle.host().clock.now(), self.handle.trough_in())
    }

    fn remove(&self, store: StoreId) {
        self.handle.change_stores(StoreChange::Lost(store.0), || {});
    }

    /// Also prompts the joined stores to ask, if the table or the authentication has changed.
    fn current_table(&self) -> anyhow::Result<Option<StoreTable>> {
        Ok(self.handle.reader().store_table()?)
    }

    fn newer_table(&self, known: &StoreTable) -> anyhow::Result<Option<StoreTable>> {
        let reader = self.handle.reader();
        let now = (reader.applied().index, reader.auth().is_enabled());
        let before = std::mem::replace(&mut *self.seen.lock(), now);
        if before == now {
            return Ok(None);
        }
        let newer = reader.store_table()?.filter(|table| table != known);
        if newer.is_some() || before.1 != now.1 {
            for store in &known.joined {
                let prompt = StorePacket { from: 0, to: 0, body: bytes::Bytes::new() };
                self.sockets.send_packet(store_node(store.id), Lane::Urgent, prompt);
            }
        }
        Ok(newer)
    }
}
