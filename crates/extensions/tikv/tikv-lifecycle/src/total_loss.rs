//! A recovery when no member's store survives, which a member whose store is missing begins itself.
//!
//! It retires the lost stores through the members' log, which needs no store. If a joined store
//! survives, the member's new store then recovers the regions from it, and otherwise they begin
//! anew. It deletes no file. A store that returns is written off, and so stays out.

use std::{collections::BTreeSet, time::Duration};

use quorate_etcd_kv::StoreTable;

/// The time for which the store has been missing, before a recovery.
const SILENCE_MIN: Duration = Duration::from_secs(5);

/// The state of another store, by the answer of its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorePresence {
    /// The store runs.
    Open,
    /// Its process runs, and may have its files.
    Closed,
    /// Its member runs, and has no files of a store.
    Missing,
    /// Its process does not answer.
    Silent,
}

/// The reason why the stores are not given up.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TotalLossRefusal {
    /// This store of a member survives, and can carry out an ordinary recovery.
    #[error(
        "this member's store is missing, but store {0} runs: repeat the command with that store's \
         client URL in --endpoints"
    )]
    Survivor(u32),
    /// This store may yet open.
    #[error(
        "store {0} is not open, but its process answers and may have its files: see `quorate ctl \
         doctor`. To give that store up too, stop its process"
    )]
    MayOpen(u32),
    /// The others may still be starting.
    #[error("the other stores have only just been missed")]
    TooEarly,
    /// The operator has not named this store.
    #[error("store {0} would be given up too, and may have data: start it, or name it as lost too")]
    Unnamed(u32),
}

impl TotalLossRefusal {
    /// Whether a later attempt may succeed without the operator.
    pub fn may_pass(&self) -> bool {
        matches!(self, Self::MayOpen(_) | Self::TooEarly)
    }
}

/// The stores that a recovery keeps and retires.
#[derive(Debug, PartialEq, Eq)]
pub struct TotalLossPlan {
    /// The joined stores that run. Without any, the missing store keeps its id and begins empty.
    pub survivors: BTreeSet<u32>,
    /// The stores that are given up.
    pub retires: BTreeSet<u32>,
}

/// The observations of a member whose store is missing.
#[derive(Clone, Copy, Debug)]
pub struct TotalLoss<'a> {
    /// The store table.
    pub table: &'a StoreTable,
    /// The missing store.
    pub own: u32,
    /// The time for which it has been missing.
    pub missed_for: Duration,
}

impl TotalLoss<'_> {
    /// The plan. `named` has the stores that the operator calls lost; `None` asks for
    /// a plan with all that do not run.
    pub fn plan(
        &self,
        presence: impl Fn(u32) -> StorePresence,
        named: Option<&BTreeSet<u32>>,
    ) -> Result<TotalLossPlan, TotalLossRefusal> {
        let others = || self.table.stores.iter().filter(|row| row.id != self.own);
        let open = || others().filter(|row| presence(row.id) == StorePresence::Open);
        if let Some(row) = open().find(|row| row.member != 0) {
            return Err(TotalLossRefusal::Survivor(row.id));
        }
        let survivors: BTreeSet<_> = open().map(|row| row.id).collect();
        // A store that was never created has no data, and may stay.
        let created = others().filter(|row| row.is_created).map(|row| row.id);
        let mut retires: BTreeSet<_> = created.filter(|it| !survivors.contains(it)).collect();
        if let Some(store) = retires.iter().find(|it| presence(**it) == StorePresence::Closed) {
            return Err(TotalLossRefusal::MayOpen(*store));
        }
        if !survivors.is_empty() {
            retires.insert(self.own);
        }
        if self.missed_for < SILENCE_MIN {
            return Err(TotalLossRefusal::TooEarly);
        }
        match named.and_then(|named| retires.difference(named).next()) {
            Some(store) => Err(TotalLossRefusal::Unnamed(*store)),
            None => Ok(TotalLossPlan { survivors, retires }),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_kv::StoreRow;

    use super::{StorePresence::*, TotalLossRefusal::*, *};

    #[test]
    fn stores_are_given_up_only_if_none_may_run_and_all_are_named() {
        // Store 2 has joined, and store 4 was never created.
        let row = |id| StoreRow { id, member: (id != 2).into(), is_created: id != 4 };
        let table = StoreTable { stores: (1..=4).map(row).collect(), ..StoreTable::default() };
        let both = || Ok(TotalLossPlan { survivors: [].into(), retires: [2, 3].into() });
        let joined = Ok(TotalLossPlan { survivors: [2].into(), retires: [1, 3].into() });
        for (others, missed_ms, named, wanted) in [
            ([Silent, Missing, Closed], 5000, None, both()),
            ([Silent, Silent, Silent], 5000, Some(&[0, 1, 2, 3][..]), both()),
            ([Silent, Silent, Silent], 5000, Some(&[2]), Err(Unnamed(3))),
            ([Silent, Silent, Silent], 5000, Some(&[]), Err(Unnamed(2))),
            ([Silent, Silent, Silent], 4999, None, Err(TooEarly)),
            ([Open, Silent, Silent], 5000, None, joined),
            ([Open, Silent, Silent], 5000, Some(&[3]), Err(Unnamed(1))),
            ([Silent, Closed, Silent], 5000, None, Err(MayOpen(3))),
            ([Closed, Open, Silent], 0, None, Err(Survivor(3))),
            ([Silent, Silent, Open], 5000, None, Err(Survivor(4))),
        ] {
            let missed_for = Duration::from_millis(missed_ms);
            let named = named.map(|it| it.iter().copied().collect());
            let loss = TotalLoss { table: &table, own: 1, missed_for };
            assert_eq!(loss.plan(|store| others[store as usize - 2], named.as_ref()), wanted);
        }
        let passing = [Survivor(1), MayOpen(1), TooEarly, Unnamed(1)].map(|it| it.may_pass());
        assert_eq!(passing, [false, true, true, false]);
    }
}
