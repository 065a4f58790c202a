//! Store ids that the store table has forgotten.
//!
//! A cluster that is forced from a lagging member has an old table, while the regions still name
//! the stores that joined later. A new store with such an id would pass for a voter that it is not.

use quorate_etcd_kv::{StoreChange, StoreTable};

/// The owner of a store that exists only to use up its id.
const NO_MEMBER: u64 = u64::MAX;

/// The next change towards a table that counts all unknown ids up to `last_used` as retired. It
/// takes each id and retires it, with commands that every release applies.
pub fn skip_used_id(table: &StoreTable, last_used: u32) -> Option<StoreChange> {
    match table.of_member(NO_MEMBER) {
        Some(row) => Some(StoreChange::Lost(row.id)),
        None => (table.last_id < last_used).then_some(StoreChange::Register(NO_MEMBER)),
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_kv::StoreRow;

    use super::*;

    fn changed(table: StoreTable, change: &StoreChange) -> StoreTable {
        StoreTable::changed(Some(table), change, |_| Ok::<_, ()>(false)).unwrap().unwrap()
    }

    #[test]
    fn new_store_gets_an_id_above_those_that_the_regions_name() {
        let stores = vec![StoreRow { id: 1, member: 10, is_created: true }];
        let mut table = StoreTable { last_id: 3, stores, ..StoreTable::default() };
        assert_eq!(skip_used_id(&table, 3), None);
        while let Some(change) = skip_used_id(&table, 5) {
            // A proposal is repeated until the table shows it.
            table = changed(changed(table, &change), &change);
        }
        let table = changed(table, &StoreChange::Register(11));
        assert_eq!(table.stores.iter().map(|row| row.id).collect::<Vec<_>>(), [1, 6]);
    }
}
