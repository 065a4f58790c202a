//! The other stores: which exist, which are up, and what they report.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_tikv_placement::{
    DiskState, PlacementCatalog, SettingName, SettingSeed, StoreCondition, StoreCounts, StoreInfo,
    StoreMark, StoreStage,
};
use quorate_tikv_region::StoreId;
use quorate_tikv_store::LinkEvent;

use super::{Core, State, message::Message, reports::Feed};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// A connected store that is silent for so long counts as down.
const SILENCE: Duration = Duration::from_secs(3);

pub(super) struct Peer {
    pub(super) feed: Feed,
    /// The sequence number of the last reports that were taken from its present incarnation.
    pub(super) last_taken: u64,
    pub(super) condition: StoreCondition,
    pub(super) incarnation: Option<u64>,
    /// Its flags, once it has answered a probe.
    pub(super) seeds: Option<BTreeMap<SettingName, SettingSeed>>,
    info: Option<StoreInfo>,
    /// The bytes that its engine uses, and those that are left for it.
    space: (u64, Option<u64>),
    heard_at: Option<Duration>,
    is_linked: bool,
}

impl Peer {
    fn judge(&mut self, now: Duration) {
        let is_up = self.is_linked && self.heard_at.is_some_and(|at| now < at + SILENCE);
        if is_up != self.condition.is_up {
            self.condition = StoreCondition { is_up, since: now };
        }
    }
}

pub(super) struct Peers {
    pub(super) others: BTreeMap<StoreId, Peer>,
    me: StoreId,
    pub(super) started_at: Duration,
    /// The room that is left for this store, if it is known.
    pub(super) free_bytes: Option<u64>,
    /// The stores in group 0's table, once it has been read.
    live: Option<BTreeSet<StoreId>>,
    /// The stores that are known to have left that table.
    removed: BTreeSet<StoreId>,
    next_heartbeat: Duration,
}

impl Peers {
    pub(super) fn new(me: StoreId, now: Duration) -> Self {
        let others = BTreeMap::new();
        let removed = BTreeSet::new();
        Self {
            others,
            me,
            started_at: now,
            free_bytes: None,
            live: None,
            removed,
            next_heartbeat: now,
        }
    }

    /// The record of another store, which is made if there is none.
    pub(super) fn meet(&mut self, store: StoreId, now: Duration) -> Option<&mut Peer> {
        let new = || Peer {
            feed: Feed::new(),
            last_taken: 0,
            condition: StoreCondition { is_up: false, since: now },
            incarnation: None,
            seeds: None,
            info: None,
            space: (0, None),
            heard_at: None,
            is_linked: true,
        };
        (store != self.me).then(|| self.others.entry(store).or_insert_with(new))
    }

    pub(super) fn set_live(&mut self, live: BTreeSet<StoreId>, now: Duration) {
        self.removed.extend(self.live.iter().flatten());
        self.removed.retain(|store| !live.contains(store));
        for store in &live {
            self.meet(*store, now);
        }
        self.live = Some(live);
    }

    pub(super) fn describe(&mut self, store: StoreId, info: StoreInfo, space: (u64, Option<u64>)) {
        if let Some(peer) = self.others.get_mut(&store).filter(|_| info.id == store) {
            (peer.info, peer.space) = (Some(info), space);
        }
    }

    pub(super) fn is_up(&self, store: StoreId) -> bool {
        store == self.me || self.others.get(&store).is_some_and(|peer| peer.condition.is_up)
    }

    pub(super) fn up(&self) -> impl Iterator<Item = StoreId> {
        self.others.keys().copied().filter(|store| self.is_up(*store))
    }

    /// This store's copy of group 0 may lag, so a store that it does not list yet is not gone while
    /// it answers.
    pub(super) fn is_gone(&self, store: StoreId, now: Duration) -> bool {
        let is_silent =
            |peer: &Peer| !peer.condition.is_up && now >= peer.condition.since + SILENCE;
        let is_unlisted = self.live.as_ref().is_some_and(|live| !live.contains(&store));
        self.removed.contains(&store)
            || (is_unlisted && store != self.me && self.others.get(&store).is_none_or(is_silent))
    }

    /// The conditions of the cluster's stores, once it is known which those are.
    pub(super) fn conditions(&self, now: Duration) -> Option<BTreeMap<StoreId, StoreCondition>> {
        self.live.is_some().then(|| self.known_conditions(now))
    }

    /// The conditions of the stores that this one knows, and that are not known to be gone.
    pub(super) fn known_conditions(&self, now: Duration) -> BTreeMap<StoreId, StoreCondition> {
        let own = (self.me, StoreCondition { is_up: true, since: self.started_at });
        let all = self.others.iter().map(|(store, peer)| (*store, peer.condition)).chain([own]);
        all.filter(|(store, _)| !self.is_gone(*store, now)).collect()
    }
}

/// A store as this agent sees it.
#[derive(Clone, Debug)]
pub(crate) struct StoreView {
    pub(crate) info: StoreInfo,
    pub(crate) is_removed: bool,
    /// For how long it has been down; `None` if it is up.
    pub(crate) down_for: Option<Duration>,
    pub(crate) counts: StoreCounts,
    pub(crate) engine_bytes: u64,
    pub(crate) free_bytes: Option<u64>,
    pub(crate) disk: DiskState,
    pub(crate) stage: StoreStage,
    pub(crate) mark: Option<StoreMark>,
}

impl StoreView {
    pub(crate) fn is_evicted(&self) -> bool {
        self.mark == Some(StoreMark::Evicted) && !self.is_tombstone()
    }

    /// Whether it never serves a region again.
    pub(crate) fn is_tombstone(&self) -> bool {
        self.is_removed || self.stage == StoreStage::Retired
    }
}

impl State {
    /// Adopts a catalog if it is newer, and returns whether it was.
    pub(super) fn adopt(&mut self, catalog: PlacementCatalog, now: Duration) -> bool {
        let is_newer = catalog.revision > self.catalog.revision;
        if is_newer {
            for (store, record) in &catalog.stores {
                if !record.is_removed {
                    self.peers.meet(*store, now);
                } else if self.peers.live.as_ref().is_none_or(|live| !live.contains(store)) {
                    self.peers.removed.insert(*store);
                }
            }
            self.catalog = catalog;
        }
        is_newer
    }
}

impl Core {
    /// The stores whose addresses are known, in the order of their ids.
    pub(crate) fn stores(&self) -> Vec<StoreView> {
        self.store_views(&self.state.lock())
    }

    /// Whether the store is in the cluster, even if its address is not known yet.
    pub(crate) fn is_member(&self, store: StoreId) -> bool {
        !self.state.lock().peers.is_gone(store, self.now())
    }

    pub(super) fn store_views(&self, state: &State) -> Vec<StoreView> {
        let peers = &state.peers;
        let now = self.now();
        // The catalog overrides a store's last report from before it went down.
        let heard = |is_up| {
            let peers = peers.others.values().filter(move |peer| peer.condition.is_up == is_up);
            peers.filter_map(|peer| peer.info.as_ref())
        };
        let recorded = state.catalog.stores.values().map(|record| &record.info);
        let infos = heard(false).chain(recorded).chain(heard(true)).chain([&self.config.store]);
        let infos: BTreeMap<StoreId, &StoreInfo> = infos.map(|info| (info.id, info)).collect();
        let view = |(store, info): (StoreId, &StoreInfo)| {
            let peer = peers.others.get(&store);
            let down_since = peer.map_or(peers.started_at, |peer| peer.condition.since);
            let (engine_bytes, free_bytes) = self.space_of(state, store);
            StoreView {
                info: info.clone(),
                is_removed: peers.is_gone(store, now),
                down_for: (!peers.is_up(store)).then(|| now.saturating_sub(down_since)),
                counts: state.table.counts(store),
                engine_bytes,
                free_bytes,
                disk: self.disk_of(state, store),
                stage: state.catalog.stage(store),
                mark: state.settings.marks.get(&store).copied(),
            }
        };
        infos.into_iter().map(view).collect()
    }

    /// The bytes that a store uses, and those that are left for it.
    pub(super) fn space_of(&self, state: &State, store: StoreId) -> (u64, Option<u64>) {
        if store == state.peers.me {
            return (self.engine_bytes(), state.peers.free_bytes);
        }
        state.peers.others.get(&store).map_or((0, None), |peer| peer.space)
    }

    pub(super) fn link(&self, state: &mut State, store: StoreId, event: LinkEvent) {
        let now = self.now();
        let Some(peer) = state.peers.meet(store, now) else { return };
        peer.is_linked = event == LinkEvent::Up;
        peer.heard_at = peer.heard_at.filter(|_| peer.is_linked);
        peer.judge(now);
        if peer.is_linked {
            self.send_heartbeat(state, store);
        }
    }

    /// Notes a message. A store that has restarted has an empty table, and is sent everything.
    pub(super) fn heard(&self, state: &mut State, from: StoreId, incarnation: u64, now: Duration) {
        let Some(peer) = state.peers.meet(from, now) else { return };
        let was_silent = peer.heard_at.replace(now).is_none();
        peer.judge(now);
        let has_restarted = peer.incarnation.replace(incarnation) != Some(incarnation);
        if has_restarted {
            (peer.feed, peer.last_taken) = (Feed::new(), 0);
        }
        if has_restarted || was_silent {
            self.send_heartbeat(state, from);
            self.probe(from);
        }
    }

    pub(super) fn tick_peers(&self, state: &mut State, now: Duration) {
        state.peers.others.values_mut().for_each(|peer| peer.judge(now));
        if state.peers.next_heartbeat > now {
            return;
        }
        state.peers.next_heartbeat = now + HEARTBEAT_INTERVAL;
        for store in state.peers.others.keys().copied().collect::<Vec<_>>() {
            if state.peers.is_gone(store, now) && !state.peers.is_up(store) {
                state.peers.others.remove(&store);
                state.table.set_damaged(store, BTreeSet::new());
            } else {
                self.send_heartbeat(state, store);
            }
        }
        self.send_resolved(state);
    }

    fn send_heartbeat(&self, state: &State, to: StoreId) {
        let info = self.config.store.clone();
        let catalog_revision = state.catalog.revision;
        let (engine_bytes, free_bytes) = self.space_of(state, state.peers.me);
        self.send(to, Message::Heartbeat { info, catalog_revision, engine_bytes, free_bytes });
    }

    pub(super) fn engine_bytes(&self) -> u64 {
        self.store().map_or(0, |store| store.stats().engine_bytes)
    }
}
