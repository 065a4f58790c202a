//! The amounts of one resource that principals and their connections hold.

use std::collections::{BTreeMap, btree_map::Entry};

use super::{Claimant, Principal};

/// The amounts of one resource: in all, by principal, and by each principal's connections.
///
/// Invariant: both maps add up to the total, and have no entry of 0.
#[derive(Debug, Default)]
pub struct Holdings {
    total: u64,
    by_principal: BTreeMap<Principal, u64>,
    by_connection: BTreeMap<Claimant, u64>,
}

impl Holdings {
    /// The amount that all hold together.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// The amount that `principal` holds over all its connections.
    pub fn of_principal(&self, principal: Principal) -> u64 {
        self.by_principal.get(&principal).copied().unwrap_or(0)
    }

    /// The amount that the claimant's principal holds over the claimant's connection.
    pub fn of_connection(&self, claimant: Claimant) -> u64 {
        self.by_connection.get(&claimant).copied().unwrap_or(0)
    }

    /// Charges `amount` to `claimant`.
    pub fn add(&mut self, claimant: Claimant, amount: u64) {
        if amount > 0 {
            self.total += amount;
            *self.by_principal.entry(claimant.principal).or_default() += amount;
            *self.by_connection.entry(claimant).or_default() += amount;
        }
    }

    /// Takes back `amount` of what was charged to `claimant`.
    pub fn remove(&mut self, claimant: Claimant, amount: u64) {
        self.total = self.total.saturating_sub(amount);
        subtract(self.by_principal.entry(claimant.principal), amount);
        subtract(self.by_connection.entry(claimant), amount);
    }

    /// The most that one principal holds. It takes time in proportion to the principals.
    pub(super) fn largest_principal(&self) -> u64 {
        self.by_principal.values().copied().max().unwrap_or(0)
    }

    /// The most that one connection holds. It takes time in proportion to the connections.
    pub(super) fn largest_connection(&self) -> u64 {
        self.by_connection.values().copied().max().unwrap_or(0)
    }
}

fn subtract<K: Ord>(entry: Entry<'_, K, u64>, amount: u64) {
    let Entry::Occupied(mut held) = entry else { return };
    if *held.get() > amount {
        *held.get_mut() -= amount;
    } else {
        held.remove();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claimant_that_holds_nothing_leaves_no_entry() {
        let mut holdings = Holdings::default();
        let [one, other] = [1, 2].map(|connection| Claimant { connection, ..Claimant::default() });
        holdings.add(one, 0);
        holdings.add(other, 3);
        holdings.remove(other, 3);
        assert!(holdings.by_principal.is_empty() && holdings.by_connection.is_empty());
    }
}
