//! The status that stores request from each other once a second: clocks, settings, flags and
//! damaged replicas.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_tikv_placement::{ClockReport, ReplicatedSettings, SettingName, SettingSeed};
use quorate_tikv_region::{RegionId, StoreId};
use quorate_tikv_store::StoreHandle;
use serde::{Deserialize, Serialize};

use super::{Core, State, message::Message};

/// The feature level from which stores read these messages, and the commands for settings.
const STATUS_LEVEL: u8 = 5;
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which a report of damage is valid. The store's own list follows it by up to a
/// sweep.
const DAMAGE_MEMORY: Duration = Duration::from_secs(2);
/// The most damaged replicas in one reply.
const DAMAGED_REPORTED_MAX: usize = 16_384;

/// The answer to a [`Message::Probe`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StoreStatusReport {
    /// The probe's own content: the asker's incarnation and monotonic time.
    asked: (u64, Duration),
    clock: ClockReport,
    settings: ReplicatedSettings,
    seeds: BTreeMap<SettingName, SettingSeed>,
    damaged: BTreeSet<RegionId>,
}

#[derive(Default)]
pub(super) struct StatusExchange {
    next_probe: Duration,
    /// This store's damaged replicas, each with the time of the last report.
    damaged: BTreeMap<RegionId, Duration>,
}

impl State {
    pub(super) fn note_damage(&mut self, region: RegionId, now: Duration) {
        self.status.damaged.insert(region, now);
        self.status.next_probe = self.status.next_probe.min(now);
    }
}

impl Core {
    pub(super) fn has_status_level(&self) -> bool {
        self.store().is_ok_and(|store| store.feature_level() >= STATUS_LEVEL)
    }

    pub(super) fn probe(&self, store: StoreId) {
        if self.has_status_level() {
            self.send(store, Message::Probe(self.config.incarnation, self.now()));
        }
    }

    pub(super) fn tick_status(&self, state: &mut State, now: Duration) {
        if state.status.next_probe > now {
            return;
        }
        state.status.next_probe = now + PROBE_INTERVAL;
        state.peers.up().for_each(|store| self.probe(store));
        let State { status, local, table, .. } = state;
        for region in self.store().map_or_default(StoreHandle::damaged_regions) {
            status.damaged.insert(region, now);
        }
        status.damaged.retain(|region, at| now < *at + DAMAGE_MEMORY && local.contains_key(region));
        table.set_damaged(self.config.store.id, status.damaged.keys().copied().collect());
    }

    pub(super) fn answer_probe(&self, state: &State, from: StoreId, asked: (u64, Duration)) {
        let report = StoreStatusReport {
            asked,
            clock: self.steady.read().report(self.wall_clocks()),
            settings: state.settings.clone(),
            seeds: self.seeds(),
            damaged: state.status.damaged.keys().copied().take(DAMAGED_REPORTED_MAX).collect(),
        };
        self.send(from, Message::Status(report));
    }

    pub(super) fn take_status(&self, state: &mut State, from: StoreId, report: StoreStatusReport) {
        let StoreStatusReport { asked: (incarnation, asked_at), clock, .. } = report;
        if incarnation == self.config.incarnation {
            self.steady.write().hear(from, clock, asked_at, self.now());
            self.review_clock(state);
        }
        self.adopt_settings(state, report.settings);
        state.table.set_damaged(from, report.damaged);
        if let Some(peer) = state.peers.others.get_mut(&from) {
            peer.seeds = Some(report.seeds);
        }
    }
}
