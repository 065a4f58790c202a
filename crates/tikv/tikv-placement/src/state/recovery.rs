//! The lower bounds on placement's state when it is recovered from one survivor, or from none.
//!
//! The lost replicas may have allocated timestamps and ids that no survivor knows, so both jump.
//! The surviving stores' copies of the catalog and the settings may be newer than the replica's.

use quorate_engine::{Batch, Error, View};
use quorate_tikv_region::codec;
use serde::{Deserialize, Serialize};

use super::{
    CATALOG, NEXT_ID, PLACEMENT, PlacementCatalog, ReplicatedSettings, SETTINGS, TIMESTAMP_BOUND,
    catalog, get, number,
};
use crate::{LOGICAL_BITS, oracle::LATEST_MS};

/// The jump of timestamps beyond the known bound and the clock.
const TIMESTAMP_JUMP_MS: u64 = 60_000;
/// The jump of ids, and of the revisions of the catalog and the settings.
const ID_JUMP: u64 = 1 << 32;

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

/// The rows with which the replica in `view`, which may be empty, begins again. Without `floors`,
/// as for a region with a range, there are none.
pub fn recovered_rows(floors: Option<PlacementFloors>, view: &dyn View) -> Result<Batch, Error> {
    let mut rows = Batch::new();
    let Some(mut floors) = floors else { return Ok(rows) };
    let settings = get(view, SETTINGS)?.unwrap_or_default();
    floors.raise(PlacementFloors {
        catalog: catalog(view)?,
        settings,
        ..PlacementFloors::default()
    });
    let PlacementFloors { mut catalog, unix_ms, last_region, mut settings } = floors;
    catalog.revision += ID_JUMP;
    let known = [number(view, TIMESTAMP_BOUND)?, catalog.gc.announced];
    let bound = known.into_iter().fold(unix_ms.min(LATEST_MS) << LOGICAL_BITS, u64::max);
    let bound = bound.saturating_add(TIMESTAMP_JUMP_MS << LOGICAL_BITS);
    let next_id = number(view, NEXT_ID)?.max(last_region).saturating_add(ID_JUMP);
    rows.put(PLACEMENT, TIMESTAMP_BOUND, codec::encode(&bound));
    rows.put(PLACEMENT, NEXT_ID, codec::encode(&next_id));
    rows.put(PLACEMENT, CATALOG, codec::encode(&catalog));
    // Revision 0 stays, so that the flags still seed them.
    if settings.revision > 0 {
        settings.revision += ID_JUMP;
        rows.put(PLACEMENT, SETTINGS, codec::encode(&settings));
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Engine, MemoryEngine, Staged};

    use super::*;

    #[test]
    fn timestamps_ids_and_the_catalog_pass_all_that_is_known() {
        let mut state = Staged::new(MemoryEngine::new().view().unwrap());
        let mut floors =
            PlacementFloors { unix_ms: 9_000_000, last_region: 70, ..Default::default() };
        (floors.catalog.revision, floors.catalog.gc.announced) = (4, 5);
        let mut recover = |floors| {
            let rows = recovered_rows(Some(floors), &state).unwrap();
            state.append(rows);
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
        let mut state = Staged::new(MemoryEngine::new().view().unwrap());
        let values = [(crate::SettingName::GcLifeTime, 86_400_000)].into();
        let settings = ReplicatedSettings { revision: 3, values, ..Default::default() };
        let mut floors = PlacementFloors::default();
        floors.raise(PlacementFloors { settings: settings.clone(), ..Default::default() });
        let rows = recovered_rows(Some(floors), &state).unwrap();
        state.append(rows);
        let expected = ReplicatedSettings { revision: 3 + ID_JUMP, ..settings };
        assert_eq!(get(&state, SETTINGS).unwrap(), Some(expected));
    }
}
