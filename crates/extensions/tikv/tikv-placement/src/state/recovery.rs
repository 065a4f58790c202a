//! The lower bounds on placement's state when it is recovered from one survivor, or from none.
//!
//! The lost replicas may have allocated timestamps and ids that no survivor knows, so both jump.
//! The surviving stores' copies of the catalog and the settings may be newer than the replica's.
//! Keyspace ids are few, so they make a short jump from the last that the data shows.
//!
//! Garbage collection leaves no trace of its safe point in the data. Unless a running store has
//! kept its copy, the point therefore jumps past every timestamp that may have been given out: a
//! read below a forgotten point would silently miss the versions that were collected.

use std::{collections::BTreeMap, sync::Arc};

use quorate_engine::{Batch, Carry, Error, Staged, View};
use quorate_tikv_proto::LOGICAL_BITS;
use serde::{Deserialize, Serialize};

use super::{
    BOUND_ROW, CATALOG, CATALOG_ROW, EXTERNAL_ROW, EXTERNAL_TIMESTAMP, ID_ROW, LAST_KEYSPACE_ROW,
    NEXT_ID, PLAN_INDEX_ROW, PlacementCatalog, REPLICATED, ReplicatedSettings, SETTINGS,
    SETTINGS_ROW, TIMESTAMP_BOUND, catalog, get, keyspaces, number, plans, put,
};
use crate::oracle::LATEST_MS;

/// The jump of timestamps beyond the known bound and the clock.
const TIMESTAMP_JUMP_MS: u64 = 60_000;
/// The jump of ids, and of the revisions of the catalog and the settings.
const ID_JUMP: u64 = 1 << 32;
/// The jump of keyspace ids.
const KEYSPACE_JUMP: u64 = 64;

/// The highest values that any surviving store knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementFloors {
    /// The newest copy of the catalog.
    pub catalog: PlacementCatalog,
    /// The survivors' wall clock.
    pub unix_ms: u64,
    /// The highest id of a region.
    pub last_region: u64,
    /// The newest copy of the settings.
    pub settings: ReplicatedSettings,
}

impl PlacementFloors {
    /// Merges in another store's values, except its clock.
    pub fn raise(&mut self, other: Self) {
        if other.catalog.revision > self.catalog.revision {
            self.catalog = other.catalog;
        }
        if other.settings.revision > self.settings.revision {
            self.settings = other.settings;
        }
        self.last_region = self.last_region.max(other.last_region);
    }
}

/// The highest values in the surviving stores' files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFloors {
    /// The highest timestamp of a commit or a lock.
    pub timestamp: u64,
    /// The highest id of a region, also of one that no longer exists.
    pub last_region: u64,
    /// The highest id of a keyspace that has keys or regions.
    pub last_keyspace: u32,
    /// The highest external timestamp that a running store has heard of.
    pub external_timestamp: u64,
    /// Whether all survivors were searched. A recovery that 0.2.0 drives searches none, and lets
    /// neither keyspace ids nor the safe point jump.
    pub is_searched: bool,
    /// The operator's names for keyspaces whose records are lost, by id.
    pub keyspace_names: BTreeMap<u32, String>,
    /// The operator wants old versions to stay readable, even if some are collected.
    pub keeps_safe_point: bool,
}

impl DataFloors {
    /// Merges in the numbers of other data.
    pub fn raise(&mut self, other: &Self) {
        self.timestamp = self.timestamp.max(other.timestamp);
        self.last_region = self.last_region.max(other.last_region);
        self.last_keyspace = self.last_keyspace.max(other.last_keyspace);
        self.external_timestamp = self.external_timestamp.max(other.external_timestamp);
    }
}

/// The rows with which the replica in `view`, which may be empty, begins again: one for each that
/// is declared as raised. Without `floors`, as for a region with a range, there are none.
pub fn recovered_rows(
    floors: Option<PlacementFloors>,
    data: &DataFloors,
    view: Arc<dyn View>,
) -> Result<Batch, Error> {
    let Some(mut floors) = floors else { return Ok(Batch::new()) };
    let mut state = Staged::new(view);
    let stored = catalog(&state)?;
    let stored_revision = stored.revision;
    // A store loses its copy when it restarts. A copy may be older than the replica, which has
    // applied entries that the lost leader never published.
    let has_copy = floors.catalog.revision > 0;
    floors.raise(PlacementFloors {
        catalog: stored,
        settings: get(&state, SETTINGS)?.unwrap_or_default(),
        last_region: data.last_region,
        unix_ms: 0,
    });
    let PlacementFloors { mut catalog, unix_ms, last_region, mut settings } = floors;
    // A replica that is gone, or has missed an earlier recovery, lacks that one's jump.
    let earlier_jumps = catalog.revision.max(last_region) / ID_JUMP * ID_JUMP;
    let jump = |id: u64| id.max(earlier_jumps).saturating_add(ID_JUMP);
    let external = number(&state, EXTERNAL_TIMESTAMP)?.max(data.external_timestamp);
    let known = [number(&state, TIMESTAMP_BOUND)?, external, catalog.gc.announced, data.timestamp];
    let bound = known.into_iter().fold(unix_ms.min(LATEST_MS) << LOGICAL_BITS, u64::max);
    let bound = bound.saturating_add(TIMESTAMP_JUMP_MS << LOGICAL_BITS);
    for rows in REPLICATED.iter().filter(|rows| rows.recovery == Carry::Raised) {
        match *rows {
            ID_ROW => {
                let next_id = jump(number(&state, NEXT_ID)?.max(last_region));
                put(&mut state, NEXT_ID, &next_id);
            }
            BOUND_ROW => put(&mut state, TIMESTAMP_BOUND, &bound),
            EXTERNAL_ROW => put(&mut state, EXTERNAL_TIMESTAMP, &external),
            CATALOG_ROW => {
                if data.is_searched && !has_copy && !data.keeps_safe_point {
                    catalog.gc.skip_to(bound);
                }
                catalog.revision = jump(catalog.revision);
                put(&mut state, CATALOG, &catalog);
            }
            // Revision 0 stays, so that the flags still seed them.
            SETTINGS_ROW if settings.revision == 0 => {}
            SETTINGS_ROW => {
                settings.revision = jump(settings.revision);
                put(&mut state, SETTINGS, &settings);
            }
            PLAN_INDEX_ROW => plans::skip_ids(&mut state, jump)?,
            LAST_KEYSPACE_ROW => {
                let known = keyspaces::list(&state, 0, 0)?;
                let last = keyspaces::last_id(&state)?;
                let names = &data.keyspace_names;
                for lost in
                    keyspaces::lost_keyspaces(&known, data.last_keyspace, names, unix_ms / 1_000)
                {
                    keyspaces::append(&mut state, &lost);
                }
                let jumps = 1 + (earlier_jumps / ID_JUMP).saturating_sub(stored_revision / ID_JUMP);
                let count = if data.is_searched { jumps * KEYSPACE_JUMP } else { 0 };
                keyspaces::skip_ids(&mut state, last, count, unix_ms / 1_000)?;
            }
            _ => unreachable!("{} is declared as raised, and has no floor", rows.name),
        }
    }
    Ok(state.into_batch())
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Durability, Engine, MemoryEngine};

    use super::*;

    fn recovered(engine: &mut MemoryEngine, floors: PlacementFloors) -> Staged {
        let rows = recovered_rows(Some(floors), &DataFloors::default(), engine.view().unwrap());
        engine.commit(rows.unwrap(), Durability::Durable).unwrap();
        Staged::new(engine.view().unwrap())
    }

    #[test]
    fn second_recovery_without_a_replica_passes_the_ids_of_the_first() {
        let first = recovered(&mut MemoryEngine::new(), PlacementFloors::default());
        let floors = PlacementFloors { catalog: catalog(&first).unwrap(), ..Default::default() };
        let second = recovered(&mut MemoryEngine::new(), floors);
        assert_eq!([first, second].map(|it| number(&it, NEXT_ID).unwrap()), [ID_JUMP, 2 * ID_JUMP]);
    }

    fn searched() -> DataFloors {
        DataFloors { is_searched: true, ..DataFloors::default() }
    }

    /// The state after a recovery of `replica`, while the stores have a `copy` of the catalog.
    fn recovered_from(replica: &Staged, copy: &PlacementCatalog, data: &DataFloors) -> Staged {
        let mut engine = MemoryEngine::new();
        let mut rows = Batch::new();
        for key in [CATALOG, LAST_KEYSPACE_ROW.prefix] {
            if let Some(value) = replica.get(super::super::PLACEMENT, key).unwrap() {
                rows.put(super::super::PLACEMENT, key, value);
            }
        }
        engine.commit(rows, Durability::Durable).unwrap();
        let floors = PlacementFloors { catalog: copy.clone(), ..PlacementFloors::default() };
        let rows = recovered_rows(Some(floors), data, engine.view().unwrap()).unwrap();
        Staged::with(engine.view().unwrap(), rows)
    }

    fn empty() -> Staged {
        Staged::new(MemoryEngine::new().view().unwrap())
    }

    #[test]
    fn safe_points_jump_unless_a_store_has_a_copy_or_the_operator_keeps_them() {
        let at = |revision, point| {
            let mut catalog = PlacementCatalog { revision, ..PlacementCatalog::default() };
            (catalog.gc.announced, catalog.gc.collectable) = (point, point);
            let claim = crate::ServiceSafePoint { point, expires_s: u64::MAX };
            catalog.gc.services.insert("backup".into(), claim);
            catalog
        };
        let mut replica = empty();
        put(&mut replica, CATALOG, &at(4, 50));
        let points = |copy: PlacementCatalog, data: DataFloors| {
            let gc = catalog(&recovered_from(&replica, &copy, &data)).unwrap().gc;
            (gc.collectable, gc.announced, gc.lowest_service(0).unwrap().1.point)
        };
        let bound = 50 + (TIMESTAMP_JUMP_MS << LOGICAL_BITS);
        assert_eq!(points(at(5, 70), searched()), (70, 70, 70));
        assert_eq!(points(at(4, 50), searched()), (50, 50, 50));
        assert_eq!(points(at(3, 30), searched()), (50, 50, 50));
        // Nothing is collectable before the locks below the new point are resolved.
        assert_eq!(points(at(0, 0), searched()), (50, bound, bound));
        let keeping = DataFloors { keeps_safe_point: true, ..searched() };
        assert_eq!(points(at(0, 0), keeping), (50, 50, 50));
        assert_eq!(points(at(0, 0), DataFloors::default()), (50, 50, 50), "driven by 0.2.0");
    }

    #[test]
    fn keyspace_ids_jump_past_earlier_jumps_and_never_run_out() {
        let last = |state: &Staged| keyspaces::last_id(state).unwrap();
        let data = DataFloors { last_keyspace: 2, ..searched() };
        let first = recovered_from(&empty(), &PlacementCatalog::default(), &data);
        assert_eq!(last(&first), 66);
        let page = keyspaces::list(&first, 60, 5).unwrap();
        assert_eq!(page.iter().map(|it| it.id).collect::<Vec<_>>(), [60, 61, 62, 63, 64]);
        for replica in [&first, &empty()] {
            assert_eq!(last(&recovered_from(replica, &catalog(&first).unwrap(), &data)), 130);
        }
        let data = DataFloors { last_keyspace: crate::KEYSPACES_MAX - 10, ..searched() };
        let full = recovered_from(&empty(), &PlacementCatalog::default(), &data);
        assert_eq!(last(&full), crate::KEYSPACES_MAX - 5);
    }

    #[test]
    fn lost_and_skipped_keyspaces_are_dated_in_seconds() {
        let view = MemoryEngine::new().view().unwrap();
        let floors = PlacementFloors { unix_ms: 7_000, ..PlacementFloors::default() };
        let data = DataFloors { last_keyspace: 1, ..searched() };
        let rows = recovered_rows(Some(floors), &data, Arc::clone(&view)).unwrap();
        let listed = keyspaces::list(&Staged::with(view, rows), 1, 2).unwrap();
        assert_eq!(listed.iter().map(|it| it.created_s).collect::<Vec<_>>(), [7, 7]);
    }

    #[test]
    fn lost_keyspace_never_takes_a_name_that_is_in_use() {
        let known = keyspaces::lost_keyspaces(&[], 0, &[(1, "recovered-2".into())].into(), 0);
        let lost = keyspaces::lost_keyspaces(&known, 2, &[(3, "recovered-2".into())].into(), 0);
        let names: Vec<_> = lost.iter().map(|it| it.name.as_str()).collect();
        assert_eq!(names, ["recovered-2-2", "recovered-3"]);
    }

    #[test]
    fn timestamps_ids_and_the_catalog_pass_all_that_is_known() {
        let mut engine = MemoryEngine::new();
        let mut floors =
            PlacementFloors { unix_ms: 9_000_000, last_region: 70, ..Default::default() };
        (floors.catalog.revision, floors.catalog.gc.announced) = (4, 5);
        let mut recover = |floors| {
            let state = recovered(&mut engine, floors);
            let [bound, id] = [TIMESTAMP_BOUND, NEXT_ID].map(|key| number(&state, key).unwrap());
            let catalog = catalog(&state).unwrap();
            (bound >> LOGICAL_BITS, id, catalog.revision, catalog.gc.announced)
        };
        assert_eq!(recover(floors), (9_060_000, 70 + ID_JUMP, 4 + ID_JUMP, 5));
        let again = recover(PlacementFloors::default());
        assert_eq!(again, (9_120_000, 70 + 2 * ID_JUMP, 4 + 2 * ID_JUMP, 5));
    }

    #[test]
    fn settings_come_back_from_any_store_that_knows_them() {
        let values = [(crate::SettingName::GcLifeTime, 86_400_000)].into();
        let settings = ReplicatedSettings { revision: 3, values, ..Default::default() };
        let mut floors = PlacementFloors::default();
        floors.raise(PlacementFloors { settings: settings.clone(), ..Default::default() });
        let state = recovered(&mut MemoryEngine::new(), floors);
        let expected = ReplicatedSettings { revision: 3 + ID_JUMP, ..settings };
        assert_eq!(get(&state, SETTINGS).unwrap(), Some(expected));
    }

    #[test]
    fn each_floor_of_the_data_counts_alone() {
        let jump = TIMESTAMP_JUMP_MS << LOGICAL_BITS;
        for (found, expected) in [
            (DataFloors { timestamp: 7, ..searched() }, [7 + jump, 0, ID_JUMP, 0]),
            (DataFloors { external_timestamp: 7, ..searched() }, [7 + jump, 7, ID_JUMP, 0]),
            (DataFloors { last_region: 7, ..searched() }, [jump, 0, 7 + ID_JUMP, 0]),
            (DataFloors { last_keyspace: 7, ..searched() }, [jump, 0, ID_JUMP, 7]),
        ] {
            let mut data = DataFloors::default();
            data.raise(&found);
            data.raise(&DataFloors::default());
            let state = recovered_from(&empty(), &PlacementCatalog::default(), &data);
            let keys = [TIMESTAMP_BOUND, EXTERNAL_TIMESTAMP, NEXT_ID, LAST_KEYSPACE_ROW.prefix];
            assert_eq!(keys.map(|key| number(&state, key).unwrap()), expected);
            assert_eq!(get(&state, SETTINGS).unwrap(), None::<ReplicatedSettings>);
        }
    }

    #[test]
    fn replicas_own_rows_and_an_earlier_jump_in_the_data_count() {
        let mut replica = empty();
        put(&mut replica, EXTERNAL_TIMESTAMP, &9_u64);
        put(&mut replica, SETTINGS, &ReplicatedSettings { revision: 3, ..Default::default() });
        let mut engine = MemoryEngine::new();
        engine.commit(replica.into_batch(), Durability::Durable).unwrap();
        let mut floors = PlacementFloors::default();
        floors.settings.revision = 2;
        let state = recovered(&mut engine, floors);
        let settings: ReplicatedSettings = get(&state, SETTINGS).unwrap().unwrap();
        assert_eq!(settings.revision, 3 + ID_JUMP);
        assert_eq!(number(&state, EXTERNAL_TIMESTAMP).unwrap(), 9);

        let floors = PlacementFloors { last_region: ID_JUMP + 5, ..Default::default() };
        let state = recovered(&mut MemoryEngine::new(), floors);
        assert_eq!(catalog(&state).unwrap().revision, 2 * ID_JUMP);
    }
}
