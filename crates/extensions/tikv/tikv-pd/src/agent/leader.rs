//! PD's leader: its reads and writes of the placement region, and its background writes.

use std::{sync::Arc, time::Duration};

use quorate_raft::Term;
use quorate_tikv_placement::{
    PlacementCatalog, PlacementCommand, PlacementQuery, PlacementReply, TimestampOracle,
};
use quorate_tikv_region::{PLACEMENT_REGION, codec};
use quorate_tikv_store::{RegionRoute, RegionView, StoreHandle};

use super::{Core, State, calls::unreadable, message::Message, task, unexpected_reply};
use crate::PdError;

/// The pause in the leader's updates of store records after one was refused.
const REFUSAL_PAUSE: Duration = Duration::from_mins(1);

/// The leader's background writes. One is in flight at a time.
#[derive(Default)]
pub(super) struct Duties {
    is_busy: bool,
    next_store_check: Duration,
    pub(super) next_announcement: Duration,
}

impl State {
    /// The term in which this store believes that it leads the placement region.
    pub(super) fn leading_term(&self) -> Option<Term> {
        self.local.get(&PLACEMENT_REGION).filter(|own| own.leads()).map(|own| own.term)
    }
}

fn route(term: Option<Term>) -> RegionRoute {
    RegionRoute { region: PLACEMENT_REGION, version: 1, term }
}

impl Core {
    /// A linearizable read of the placement region. The first of a term loads the leader's state.
    pub(super) async fn confirm(&self) -> Result<RegionView, PdError> {
        let view = self.request(|store: &StoreHandle, done| store.read(route(None), done)).await?;
        let is_new = |state: &State| {
            state.timestamps.oracle.as_ref().is_none_or(|oracle| oracle.term() < view.term.0)
        };
        if !is_new(&self.state.lock()) {
            return Ok(view);
        }
        let bound = quorate_tikv_placement::timestamp_bound(&*view.view).map_err(unreadable)?;
        let catalog = quorate_tikv_placement::query(&PlacementQuery::Catalog, &*view.view);
        let settings = quorate_tikv_placement::query(&PlacementQuery::Settings, &*view.view);
        let mut state = self.state.lock();
        if let PlacementReply::Settings(settings) = settings.map_err(unreadable)? {
            self.publish_settings(&mut state, settings);
        }
        if let PlacementReply::Catalog(catalog) = catalog.map_err(unreadable)? {
            if catalog.revision == 0 && bound == 0 {
                self.steady.write().bootstrap();
            }
            self.publish(&mut state, catalog);
        }
        if is_new(&state) {
            self.pace_from_bound(&mut state, bound);
            state.timestamps.oracle = Some(TimestampOracle::new(view.term.0, bound, self.clocks()));
        }
        drop(state);
        Ok(view)
    }

    /// Replicates a command, if this store leads, and in `term` if one is given.
    pub(super) async fn write_here(
        &self,
        command: &PlacementCommand,
        term: Option<Term>,
    ) -> Result<PlacementReply, PdError> {
        let changes_plans = matches!(command, PlacementCommand::ChangePlans { .. });
        let command = codec::encode(command);
        let write = |store: &StoreHandle, done| store.write(route(term), &command, done);
        let reply = self.request(write).await;
        if changes_plans {
            self.state.lock().plans.changes += 1;
        }
        let reply = *reply?.downcast::<PlacementReply>().map_err(|_| unexpected_reply())?;
        if let PlacementReply::Catalog(catalog) = &reply {
            self.publish(&mut self.state.lock(), catalog.clone());
        } else if let PlacementReply::Settings(settings) = &reply {
            self.publish_settings(&mut self.state.lock(), settings.clone());
        }
        Ok(reply)
    }

    pub(super) fn publish(&self, state: &mut State, catalog: PlacementCatalog) {
        if state.adopt(catalog, self.now()) {
            for store in state.peers.up() {
                self.send(store, Message::Catalog(state.catalog.clone()));
            }
        }
    }

    /// Loads a new term's state, or starts the next write that is due. After a failure the next
    /// pass tries again.
    pub(super) fn do_duties(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let Some(term) = state.leading_term().filter(|_| !state.duties.is_busy) else { return };
        let is_loaded = state.timestamps.oracle.as_ref().is_some_and(|it| it.term() == term.0);
        let mut command = None;
        if is_loaded {
            command = self.store_duty(&state).or_else(|| self.seed_duty(&state));
            command = command.or_else(|| self.gc_duty(&mut state));
            if command.is_none() {
                return;
            }
        }
        state.duties.is_busy = true;
        drop(state);
        let core = Arc::clone(self);
        task::spawn(async move {
            let reply = match command {
                Some(command) => core.write_here(&command, Some(term)).await.ok(),
                None => core.confirm().await.ok().and(None),
            };
            let duties = &mut core.state.lock().duties;
            duties.is_busy = false;
            if let Some(PlacementReply::Refused(why)) = reply {
                tracing::warn!(why, "a store can't be recorded");
                duties.next_store_check = core.now() + REFUSAL_PAUSE;
            }
        });
    }

    /// The command that brings a store's record up to date.
    fn store_duty(&self, state: &State) -> Option<PlacementCommand> {
        if state.duties.next_store_check > self.now() {
            return None;
        }
        self.store_views(state).into_iter().find_map(|store| {
            let record = state.catalog.stores.get(&store.info.id);
            if store.is_removed {
                record
                    .filter(|it| !it.is_removed)
                    .map(|it| PlacementCommand::RemoveStore(it.info.id))
            } else {
                let is_outdated = record.is_none_or(|it| it.is_removed || it.info != store.info);
                (is_outdated && store.down_for.is_none())
                    .then_some(PlacementCommand::PutStore(store.info))
            }
        })
    }
}
