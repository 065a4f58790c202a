//! A map by group id. A round looks a group up for every event, and with many busy groups a tree's
//! search was its largest single cost.

use std::{collections::BTreeMap, ops::RangeBounds};

use quorate_raft::GroupId;

/// Values by group, in the order of the ids. A lookup usually takes constant time.
#[derive(Debug)]
pub struct GroupTable<V> {
    entries: Vec<(GroupId, V)>,
    /// Each group's position in `entries`.
    positions: BTreeMap<GroupId, usize>,
    /// By an id's low bits: the position of the last such group that was added or changed. A hint
    /// is verified before it is used. The length is a power of two.
    hints: Vec<u32>,
}

impl<V> Default for GroupTable<V> {
    fn default() -> Self {
        Self { entries: Vec::new(), positions: BTreeMap::new(), hints: vec![0] }
    }
}

impl<V> GroupTable<V> {
    /// The value of `id`.
    pub fn get(&self, id: GroupId) -> Option<&V> {
        Some(&self.entries.get(self.position(id)?)?.1)
    }

    /// The value of `id`, to change it.
    pub fn get_mut(&mut self, id: GroupId) -> Option<&mut V> {
        let position = self.position(id)?;
        self.hint(id, position);
        Some(&mut self.entries.get_mut(position)?.1)
    }

    /// Adds or replaces the value of `id`.
    pub fn insert(&mut self, id: GroupId, value: V) {
        self.remove(id);
        let position = self.entries.len();
        if position == self.hints.len() {
            self.hints.extend_from_within(..);
        }
        self.entries.push((id, value));
        self.positions.insert(id, position);
        self.hint(id, position);
    }

    /// Takes the value of `id` out.
    pub fn remove(&mut self, id: GroupId) -> Option<V> {
        let position = self.positions.remove(&id)?;
        let (_, value) = self.entries.swap_remove(position);
        if let Some(&(moved, _)) = self.entries.get(position) {
            self.positions.insert(moved, position);
            self.hint(moved, position);
        }
        Some(value)
    }

    /// All ids, ascending.
    pub fn ids(&self) -> impl ExactSizeIterator<Item = GroupId> {
        self.positions.keys().copied()
    }

    /// The groups with these ids, ascending.
    pub fn range(&self, ids: impl RangeBounds<GroupId>) -> impl Iterator<Item = &(GroupId, V)> {
        self.positions.range(ids).filter_map(|(_, position)| self.entries.get(*position))
    }

    fn position(&self, id: GroupId) -> Option<usize> {
        let hinted = *self.hints.get(self.bucket(id))? as usize;
        let is_right = self.entries.get(hinted).is_some_and(|(found, _)| *found == id);
        if is_right { Some(hinted) } else { self.positions.get(&id).copied() }
    }

    fn hint(&mut self, id: GroupId, position: usize) {
        let bucket = self.bucket(id);
        if let Some(hint) = self.hints.get_mut(bucket) {
            *hint = u32::try_from(position).unwrap_or(0);
        }
    }

    fn bucket(&self, id: GroupId) -> usize {
        usize::try_from(id.0 & (self.hints.len() as u64 - 1)).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_table_agrees_with_a_map_when_ids_collide() {
        let mut table = GroupTable::default();
        let mut model = BTreeMap::new();
        for step in 0..2_000_u64 {
            let id = GroupId((step * step % 37) << (step % 3 * 20));
            match step % 5 {
                0 | 1 => assert_eq!(table.remove(id), model.remove(&id)),
                2 => assert_eq!(table.get_mut(id), model.get_mut(&id)),
                _ => {
                    table.insert(id, step);
                    model.insert(id, step);
                }
            }
            assert!(model.iter().all(|(id, value)| table.get(*id) == Some(value)));
            assert!(table.range(..).copied().eq(model.clone()));
        }
    }
}
