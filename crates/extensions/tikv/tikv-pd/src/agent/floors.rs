//! The search of all surviving replicas for the highest ids and timestamps, before placement is
//! recovered.
//!
//! It reads every version of every transactional key, which can outlast one call of a recovery. So
//! the store that drives the recovery keeps its place between calls.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_tikv_placement::{DataFloors, KEYSPACES_MAX, TIMESTAMP_FLOOR_MAX};
use quorate_tikv_region::{RecoveryFacts, StoreId};
use quorate_tikv_store::{StoreHandle, last_region};
use quorate_tikv_txn::{HighestUsed, KeySpan};

use super::{
    Core, PdAgent, State,
    message::Message,
    recovery::{RecoveryAnswer, RecoveryCall, WORK_TIME},
    unexpected_reply,
};
use crate::PdError;

/// The most rows of one table that a store reads for one answer.
const FLOOR_PAGE_ROWS_MAX: usize = 65_536;
/// A search that has rested for longer begins again, since the data may have changed.
const RESUME_WITHIN: Duration = Duration::from_secs(30);

/// The highest numbers that placement gives out. Clients can write higher ones.
pub const HIGHEST_GIVEN: HighestUsed =
    HighestUsed { timestamp: TIMESTAMP_FLOOR_MAX, keyspace: KEYSPACES_MAX };

/// A bug that a simulator injects, to show that it finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PdBug {
    /// A recovery takes no floors from the regions' data.
    RecoveryIgnoresData,
}

/// A search that is under way.
pub(super) struct FloorSearch {
    stores: BTreeSet<StoreId>,
    /// The spans that each store has yet to read.
    unread: BTreeMap<StoreId, Vec<KeySpan>>,
    found: DataFloors,
    pages: u64,
    paused_at: Duration,
}

impl FloorSearch {
    fn new(facts: &RecoveryFacts) -> Self {
        let mut unread = BTreeMap::<_, Vec<_>>::new();
        for replica in facts.replicas.iter().filter(|it| it.descriptor.has_range()) {
            let region = &replica.descriptor;
            let span = KeySpan::new(region.start.clone(), region.end.clone());
            unread.entry(replica.id.store()).or_default().push(span);
        }
        // A store without such a replica still has tombstones.
        for store in &facts.stores {
            unread.entry(*store).or_insert_with(|| vec![KeySpan::default()]);
        }
        Self {
            stores: facts.stores.clone(),
            unread,
            found: DataFloors::default(),
            pages: 0,
            paused_at: Duration::ZERO,
        }
    }
}

impl PdAgent {
    /// Injects a bug. It has no effect in a shipped build.
    pub fn inject(&self, bug: PdBug) {
        self.core.state.lock().bug = Some(bug);
    }

    /// The highest id of a store that a region or placement's catalog names.
    pub fn last_store(&self) -> u32 {
        let state = self.core.state.lock();
        let named = state.table.stores().chain(state.catalog.stores.keys().copied());
        named.max().map_or(0, |store| store.0)
    }
}

impl State {
    pub(super) fn note_external_timestamp(&mut self, timestamp: u64) {
        self.external_timestamp = self.external_timestamp.max(timestamp);
    }
}

impl Core {
    /// Tells all stores a committed external timestamp, which leaves no other trace on them.
    pub(crate) fn spread_external_timestamp(&self, timestamp: u64) {
        let mut state = self.state.lock();
        state.note_external_timestamp(timestamp);
        for store in state.peers.up() {
            self.send(store, Message::ExternalTimestamp(timestamp));
        }
    }

    /// Continues the search. After `Unavailable` the next call gets further.
    pub(super) async fn data_floors(
        self: &Arc<Self>,
        facts: &RecoveryFacts,
    ) -> Result<DataFloors, PdError> {
        if quorate_probe::injected!(self.state.lock().bug == Some(PdBug::RecoveryIgnoresData)) {
            return Ok(DataFloors::default());
        }
        let began = self.now();
        let paused = self.state.lock().floor_search.take();
        let mut search = paused
            .filter(|it| it.stores == facts.stores && began < it.paused_at + RESUME_WITHIN)
            .unwrap_or_else(|| FloorSearch::new(facts));
        let error = loop {
            if let Err(error) = self.read_next_pages(&mut search).await {
                break error;
            }
            if search.unread.is_empty() {
                let last_keyspace = search.found.last_keyspace.max(self.last_listed_keyspace());
                return Ok(DataFloors { last_keyspace, is_searched: true, ..search.found });
            }
            if self.now() >= began + WORK_TIME {
                break PdError::Unavailable(format!(
                    "the survivors' data is being searched for ids and timestamps: {} pages so far",
                    search.pages
                ));
            }
        };
        search.paused_at = self.now();
        self.state.lock().floor_search = Some(search);
        Err(error)
    }

    /// Reads one page on each store, side by side.
    async fn read_next_pages(self: &Arc<Self>, search: &mut FloorSearch) -> Result<(), PdError> {
        search.unread.retain(|_, spans| !spans.is_empty());
        let mut calls = Vec::new();
        for (store, spans) in &search.unread {
            let KeySpan { start, end } = spans.last().cloned().unwrap_or_default();
            calls.push(self.ask(*store, RecoveryCall::Floors(start, end)));
        }
        let answers = join_all(calls).await;
        for (answer, spans) in answers.into_iter().zip(search.unread.values_mut()) {
            // An earlier release drops a call that it does not know.
            let answer = answer.map_err(|error| {
                PdError::Unavailable(format!(
                    "{error}. Placement's recovery needs the highest ids of every survivor: if \
                     that store runs 0.2.0, upgrade it"
                ))
            })?;
            let RecoveryAnswer::Floors(found, next) = answer else {
                return Err(unexpected_reply());
            };
            search.found.raise(&found);
            search.pages += 1;
            let rest = spans.pop().zip(next).map(|(span, start)| KeySpan { start, ..span });
            spans.extend(rest);
        }
        Ok(())
    }

    /// This store's page from `start` on.
    pub(super) async fn floors_page(
        &self,
        start: Bytes,
        end: Bytes,
    ) -> Result<RecoveryAnswer, PdError> {
        let mut highest = HighestUsed::default();
        highest.note_boundary(&start, HIGHEST_GIVEN);
        highest.note_boundary(&end, HIGHEST_GIVEN);
        let span = KeySpan { start, end };
        let ask = |store: &StoreHandle, done| {
            store.inspect(
                move |view| {
                    let next =
                        highest.note_rows(&*view, &span, HIGHEST_GIVEN, FLOOR_PAGE_ROWS_MAX)?;
                    last_region(&*view).map(|last_region| (highest, last_region, next))
                },
                done,
            );
        };
        let unreadable = |error| PdError::Unavailable(format!("its data can't be read: {error}"));
        let (HighestUsed { timestamp, keyspace }, last_region, next) =
            self.request(ask).await?.map_err(unreadable)?;
        let found = DataFloors {
            timestamp,
            last_region,
            last_keyspace: keyspace,
            external_timestamp: self.state.lock().external_timestamp,
            ..DataFloors::default()
        };
        Ok(RecoveryAnswer::Floors(found, next))
    }

    /// The last keyspace that this store's region table shows, which also lists lost regions.
    fn last_listed_keyspace(&self) -> u32 {
        let mut highest = HighestUsed::default();
        for entry in self.state.lock().table.overlapping(b"", b"") {
            highest.note_boundary(&entry.descriptor.end, HIGHEST_GIVEN);
        }
        highest.keyspace
    }
}

#[cfg(test)]
mod tests {
    use quorate_tikv_region::RegionEpoch;

    use super::*;

    #[test]
    fn search_reads_the_tombstones_of_a_store_without_a_replica() {
        let search = FloorSearch::new(&RecoveryFacts {
            replicas: Vec::new(),
            stores: [1, 2].map(StoreId).into(),
            known_epoch: RegionEpoch { version: 1, conf_version: 1 },
            known_term: quorate_raft::Term(1),
            first_free_id: 0,
            gives_up_damage: false,
        });
        let spans: Vec<_> = search.unread.iter().map(|(store, it)| (store.0, it.len())).collect();
        assert_eq!(spans, [(1, 1), (2, 1)]);
    }
}
