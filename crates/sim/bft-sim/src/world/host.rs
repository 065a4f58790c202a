//! A simulated host: a disk that loses what is not synced, and a state that is a running hash.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_bft as bft;
use quorate_etcd_bft_server::simulated::SimulatedSnapshot;
use quorate_random::SplitMix64;

use super::server::ServerProcess;
use crate::stand_in::{StandInKey, keyed};

/// The replicated state, which is also its own snapshot.
#[derive(Debug, Clone, Default)]
pub(super) struct Application {
    pub(super) height: u64,
    pub(super) hash: bft::Hash,
    /// In a checkpoint of the server world: the digest and the snapshot of the server's state.
    pub(super) server: Option<(bft::State, SimulatedSnapshot)>,
}

impl Application {
    pub(super) fn apply(&mut self, commit: &bft::Commit) {
        self.height += 1;
        self.hash = keyed(commit.time_ms, &self.hash);
        for request in commit.batches.iter().flat_map(|batch| &batch.requests) {
            self.hash = keyed(0, &[&self.hash, request.as_ref()].concat());
        }
    }

    pub(super) fn state(&self) -> bft::State {
        let server = self.server.as_ref().map(|(state, _)| state.hash.as_slice());
        let hash = keyed(self.height, &[&self.hash, server.unwrap_or_default()].concat());
        bft::State { hash, bytes: 40 }
    }
}

/// The volatile state, which a crash loses.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) engine: bft::Engine<StandInKey>,
    pub(super) application: Application,
    pub(super) server: Option<ServerProcess>,
    pub(super) checkpoints: BTreeMap<u64, Application>,
    /// Messages that wait for the next sync, with their receivers.
    pub(super) held: Vec<(u64, Bytes)>,
    /// A snapshot that waits for the next sync.
    pub(super) stable: Option<(Bytes, Application)>,
    pub(super) is_syncing: bool,
    /// Requests submitted and not committed.
    pub(super) waiting: usize,
    /// Whether the process has submitted a request since the network healed.
    pub(super) has_probed: bool,
    pub(super) has_approved: bool,
}

#[derive(Debug)]
pub(super) struct Host {
    pub(super) config: bft::Config,
    pub(super) is_liar: bool,
    /// Its wall clock at the start of the run.
    pub(super) wall_ms: u64,
    /// Its side of the partition.
    pub(super) side: u64,
    /// The number of starts, so that a process ignores the timers of an earlier one.
    pub(super) incarnation: u64,
    pub(super) process: Option<Process>,
    pub(super) records: Vec<(u64, Bytes)>,
    pub(super) synced: usize,
    pub(super) snapshot: Option<(Bytes, Application)>,
}

impl Host {
    pub(super) fn new(config: bft::Config, is_liar: bool, wall_ms: u64) -> Self {
        let process = None;
        let records = Vec::new();
        let snapshot = None;
        Self {
            config,
            is_liar,
            wall_ms,
            side: 0,
            incarnation: 0,
            process,
            records,
            synced: 0,
            snapshot,
        }
    }

    pub(super) fn crash(&mut self, rng: &mut SplitMix64) {
        self.process = None;
        self.synced += rng.index(self.records.len() - self.synced + 1);
        self.records.truncate(self.synced);
    }

    /// Syncs, stores a pending snapshot and truncates the log. Returns the messages that may be
    /// sent.
    pub(super) fn sync(&mut self) -> Vec<(u64, Bytes)> {
        let Some(process) = &mut self.process else { return Vec::new() };
        process.is_syncing = false;
        if let Some((anchor, application)) = process.stable.take() {
            self.records.retain(|(height, _)| *height > application.height);
            self.snapshot = Some((anchor, application));
        }
        self.synced = self.records.len();
        std::mem::take(&mut process.held)
    }
}
