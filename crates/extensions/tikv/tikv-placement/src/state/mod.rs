//! The state machine of the placement region. `docs/formats/placement.md` lists its rows.

mod catalog;
mod cluster_settings;
mod keyspaces;
mod plans;
mod recovery;
mod rules;
mod settings;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_engine::{Error, Staged, Table, View};
use quorate_tikv_region::{StoreId, codec};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub use self::{
    catalog::{
        GC_WORKER, PlacementCatalog, SafePoints, ServiceSafePoint, StoreInfo, StoreRecord,
        StoreStage,
    },
    cluster_settings::{
        ReplicatedSettings, SettingName, SettingSeed, StoreMark, duration_millis, duration_text,
    },
    keyspaces::{
        KEYSPACES_MAX, KeyspaceRecord, KeyspaceStatus, check_keyspace_name, lost_keyspaces,
    },
    recovery::{DataFloors, PlacementFloors, recovered_rows},
    rules::ZoneRule,
    settings::{SchedulerChange, SchedulerMode, SchedulerSettings},
};
use crate::{PlanChange, RegionPlan};

quorate_engine::replicated_tables! {
    const PLACEMENT_TABLES;
    /// The declarations of placement's rows.
    pub const REPLICATED;

    const PLACEMENT = "placement" {
        /// A restored cluster has its own regions and stores.
        ID_ROW = NEXT_ID =>
            backup: Rebuilt, archive: Rebuilt, standby: Dropped, recovery: Raised;
        BOUND_ROW = TIMESTAMP_BOUND =>
            backup: Raised, archive: Raised, standby: Dropped, recovery: Raised;
        /// A client's statement about its progress, which a jump would make false. A recovery
        /// takes the last one that a survivor has heard of.
        EXTERNAL_ROW = EXTERNAL_TIMESTAMP =>
            backup: Dropped, archive: Dropped, standby: Dropped, recovery: Raised;
        /// Backups have the zone rules, as `SavedSettings` in the key space.
        CATALOG_ROW = CATALOG =>
            backup: Rebuilt, archive: Rebuilt, standby: Dropped, recovery: Raised;
        /// Backups have the values likewise, and not the marks on stores.
        SETTINGS_ROW = SETTINGS =>
            backup: Rebuilt, archive: Rebuilt, standby: Dropped, recovery: Raised;
        PLAN_INDEX_ROW = b"plans" =>
            backup: Dropped, archive: Dropped, standby: Dropped, recovery: Raised;
        PLAN_ROWS = b"plan/" =>
            backup: Dropped, archive: Dropped, standby: Dropped, recovery: Copied;
        LAST_KEYSPACE_ROW = b"last_keyspace" =>
            backup: Copied, archive: Copied, standby: Dropped, recovery: Raised;
        /// A restore creates them again, with their ids, states and settings.
        KEYSPACE_ROWS = b"keyspace/" =>
            backup: Rebuilt, archive: Rebuilt, standby: Dropped, recovery: Copied;
        KEYSPACE_NAME_ROWS = b"keyspace_name/" =>
            backup: Copied, archive: Copied, standby: Dropped, recovery: Copied;
    }
}

/// The tables of the placement region.
pub const TABLES: &[Table] = &PLACEMENT_TABLES;

const NEXT_ID: &[u8] = b"next_id";
const TIMESTAMP_BOUND: &[u8] = b"timestamp_bound";
const EXTERNAL_TIMESTAMP: &[u8] = b"external_timestamp";
const CATALOG: &[u8] = b"catalog";
const SETTINGS: &[u8] = b"settings";

/// An entry of the placement region's log. A new variant goes last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlacementCommand {
    /// Takes consecutive unused ids.
    AllocateIds {
        /// The number of ids.
        count: u32,
        /// The lowest id that the bootstrap left free.
        floor: u64,
    },
    /// Lets the leader allocate timestamps up to this one.
    RaiseTimestampBound(u64),
    /// Records a store, or its new address and labels.
    PutStore(StoreInfo),
    /// Marks a store as gone for good.
    RemoveStore(StoreId),
    /// Raises the announced safe point, as far as the services allow.
    AnnounceSafePoint {
        /// The new point. No timestamp at or below it is given out any more.
        point: u64,
        /// Whether a client asks. From then on the point no longer advances automatically.
        is_by_client: bool,
        /// The proposer's Unix time.
        now_s: u64,
    },
    /// Records that no region has a lock below this announced point.
    AllowCollection(u64),
    /// Sets a service's safe point, or removes it if it has expired.
    SetServiceSafePoint {
        /// The service.
        service: Bytes,
        /// Its point.
        point: ServiceSafePoint,
        /// The proposer's Unix time.
        now_s: u64,
    },
    /// Raises the timestamp that PD keeps for replication tools.
    SetExternalTimestamp(u64),
    /// Makes a keyspace with the next id.
    CreateKeyspace {
        /// Its name.
        name: String,
        /// Its settings, which only clients read.
        config: BTreeMap<String, String>,
        /// The proposer's Unix time.
        now_s: u64,
    },
    /// Changes a keyspace's status.
    SetKeyspaceStatus {
        /// The keyspace.
        id: u32,
        /// The new status.
        status: KeyspaceStatus,
        /// The proposer's Unix time.
        now_s: u64,
    },
    /// Adds plans, or moves them on.
    ChangePlans {
        /// The changes. One that is refused does not hold up the others.
        changes: Vec<PlanChange>,
        /// The proposer's Unix time.
        now_s: u64,
    },
    /// Changes the scheduler's settings.
    SetScheduler(SchedulerChange),
    /// Begins, takes back or ends the draining of a store.
    SetStoreStage {
        /// The store.
        store: StoreId,
        /// Its new stage.
        stage: StoreStage,
        /// The number of other stores that must be serving for a drain to begin.
        replicas: usize,
    },
    /// Replaces all rules that tie ranges to zones.
    SetRules(Vec<ZoneRule>),
    /// Sets some of the cluster's settings. It needs feature level 5.
    SetSettings {
        /// The new values.
        values: BTreeMap<SettingName, u64>,
        /// Whether they come from flags, and so count only where there is no value yet.
        is_seed: bool,
    },
    /// Marks stores, once the settings are seeded. It needs feature level 5.
    MarkStores {
        /// The stores.
        stores: Vec<StoreId>,
        /// Their new mark, or none.
        mark: Option<StoreMark>,
    },
    /// Lets the safe point advance automatically again. It needs feature level 7.
    ResumeGc,
}

/// A read of the placement region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlacementQuery {
    /// Stores and safe points.
    Catalog,
    /// The external timestamp.
    ExternalTimestamp,
    /// The keyspace of this name, or none.
    Keyspace(String),
    /// Keyspaces in the order of their ids.
    Keyspaces {
        /// The first id.
        start: u32,
        /// The most to return; 0 means all.
        limit: u32,
    },
    /// The open and the recently ended plans, newest first.
    Plans,
    /// The plan with this id, or none.
    Plan(u64),
    /// The cluster's settings.
    Settings,
}

/// The result of a command or a query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlacementReply {
    /// The first new id, or a timestamp.
    Number(u64),
    /// Stores and safe points, after the command.
    Catalog(PlacementCatalog),
    /// Keyspaces.
    Keyspaces(Vec<KeyspaceRecord>),
    /// Nothing has changed, for this reason.
    Refused(String),
    /// Plans, after the command.
    Plans(Vec<RegionPlan>),
    /// The cluster's settings, after the command.
    Settings(ReplicatedSettings),
}

/// Applies an encoded [`PlacementCommand`].
///
/// # Errors
/// A row is damaged, or the command is of a later release. Skipping it would make replicas differ.
pub fn apply(command: &Bytes, state: &mut Staged) -> Result<PlacementReply, Error> {
    let command = codec::decode(command).map_err(|error| Error::Backend {
        location: PLACEMENT.0.into(),
        what: format!("a command can't be read: {error}"),
    })?;
    match command {
        PlacementCommand::AllocateIds { count, floor } => {
            let first = number(state, NEXT_ID)?.max(floor);
            let Some(next) = first.checked_add(count.into()) else {
                return Ok(PlacementReply::Refused("all ids are used".into()));
            };
            put(state, NEXT_ID, &next);
            Ok(PlacementReply::Number(first))
        }
        PlacementCommand::RaiseTimestampBound(bound) => {
            let bound = bound.max(timestamp_bound(state)?);
            put(state, TIMESTAMP_BOUND, &bound);
            Ok(PlacementReply::Number(bound))
        }
        PlacementCommand::SetExternalTimestamp(timestamp) => {
            let old = number(state, EXTERNAL_TIMESTAMP)?;
            if timestamp < old {
                let why = format!("the external timestamp is {old} and can't fall to {timestamp}");
                return Ok(PlacementReply::Refused(why));
            }
            put(state, EXTERNAL_TIMESTAMP, &timestamp);
            Ok(PlacementReply::Number(timestamp))
        }
        PlacementCommand::PutStore(info) => edit_catalog(state, |it| it.put_store(info)),
        PlacementCommand::RemoveStore(store) => edit_catalog(state, |it| {
            it.stores.entry(store).and_modify(|record| record.is_removed = true);
            Ok(())
        }),
        PlacementCommand::AnnounceSafePoint { point, is_by_client, now_s } => {
            edit_catalog(state, |it| {
                it.gc.announce(point, is_by_client, now_s);
                Ok(())
            })
        }
        PlacementCommand::AllowCollection(point) => edit_catalog(state, |it| {
            it.gc.collectable = it.gc.collectable.max(point.min(it.gc.announced));
            Ok(())
        }),
        PlacementCommand::ResumeGc => edit_catalog(state, |it| {
            it.gc.resume();
            Ok(())
        }),
        PlacementCommand::SetServiceSafePoint { service, point, now_s } => {
            edit_catalog(state, |it| it.gc.set_service(service, point, now_s))
        }
        PlacementCommand::CreateKeyspace { name, config, now_s } => {
            keyspaces::create(state, name, config, now_s)
        }
        PlacementCommand::SetKeyspaceStatus { id, status, now_s } => {
            keyspaces::set_status(state, id, status, now_s)
        }
        PlacementCommand::ChangePlans { changes, now_s } => plans::change(state, changes, now_s),
        PlacementCommand::SetScheduler(change) => {
            edit_catalog(state, |it| it.scheduler.change(change))
        }
        PlacementCommand::SetRules(rules) => {
            edit_catalog(state, |it| rules::checked(rules).map(|rules| it.rules = rules))
        }
        PlacementCommand::SetSettings { values, is_seed } => {
            let mut settings: ReplicatedSettings = get(state, SETTINGS)?.unwrap_or_default();
            settings.change(values, is_seed);
            put(state, SETTINGS, &settings);
            Ok(PlacementReply::Settings(settings))
        }
        PlacementCommand::MarkStores { stores, mark } => {
            let Some(mut settings) = get::<ReplicatedSettings>(state, SETTINGS)? else {
                return Ok(PlacementReply::Refused("the settings are not seeded yet".into()));
            };
            settings.mark(&stores, mark, &catalog(state)?);
            put(state, SETTINGS, &settings);
            Ok(PlacementReply::Settings(settings))
        }
        PlacementCommand::SetStoreStage { store, stage, replicas } => {
            edit_catalog(state, |it| it.set_stage(store, stage, replicas))
        }
    }
}

/// Answers a query.
pub fn query(query: &PlacementQuery, view: &dyn View) -> Result<PlacementReply, Error> {
    Ok(match query {
        PlacementQuery::Catalog => PlacementReply::Catalog(catalog(view)?),
        PlacementQuery::ExternalTimestamp => {
            PlacementReply::Number(number(view, EXTERNAL_TIMESTAMP)?)
        }
        PlacementQuery::Keyspace(name) => {
            PlacementReply::Keyspaces(keyspaces::by_name(view, name)?.into_iter().collect())
        }
        PlacementQuery::Keyspaces { start, limit } => {
            PlacementReply::Keyspaces(keyspaces::list(view, *start, *limit)?)
        }
        PlacementQuery::Settings => {
            PlacementReply::Settings(get(view, SETTINGS)?.unwrap_or_default())
        }
        PlacementQuery::Plans => PlacementReply::Plans(plans::list(view)?),
        PlacementQuery::Plan(id) => {
            PlacementReply::Plans(plans::by_id(view, *id)?.into_iter().collect())
        }
    })
}

/// No timestamp above this one has been given out.
pub fn timestamp_bound(view: &dyn View) -> Result<u64, Error> {
    number(view, TIMESTAMP_BOUND)
}

fn catalog(view: &dyn View) -> Result<PlacementCatalog, Error> {
    Ok(get(view, CATALOG)?.unwrap_or_default())
}

/// Writes the catalog with the next revision, if `edit` accepts and changes it.
fn edit_catalog(
    state: &mut Staged,
    edit: impl FnOnce(&mut PlacementCatalog) -> Result<(), String>,
) -> Result<PlacementReply, Error> {
    let old = catalog(state)?;
    let mut new = old.clone();
    if let Err(why) = edit(&mut new) {
        return Ok(PlacementReply::Refused(why));
    }
    if new != old {
        new.revision += 1;
        put(state, CATALOG, &new);
    }
    Ok(PlacementReply::Catalog(new))
}

fn number(view: &dyn View, key: &[u8]) -> Result<u64, Error> {
    Ok(get(view, key)?.unwrap_or(0))
}

fn get<T: DeserializeOwned>(view: &dyn View, key: &[u8]) -> Result<Option<T>, Error> {
    let corrupt = |error| Error::Corrupt {
        location: PLACEMENT.0.into(),
        offset: 0,
        what: format!("the row {}: {error}", key.escape_ascii()),
    };
    view.get(PLACEMENT, key)?.map(|bytes| codec::decode(&bytes).map_err(corrupt)).transpose()
}

fn put(state: &mut Staged, key: &[u8], value: &impl Serialize) {
    debug_assert!(REPLICATED.iter().any(|it| it.covers(PLACEMENT, key)), "an undeclared row");
    state.put(PLACEMENT, key, codec::encode(value));
}
