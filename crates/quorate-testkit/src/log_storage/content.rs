//! All that a storage holds, and the first way in which that is wrong.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use quorate::{BoxError, LogStorage};

use super::traffic::{GROUPS, place_of};

const ALL_INDEXES: Range<u64> = 0..i64::MAX.unsigned_abs();

/// The entries of each group, and the values.
#[derive(Default)]
pub(super) struct Content {
    entries: BTreeMap<u64, Vec<Vec<u8>>>,
    values: BTreeMap<String, Vec<u8>>,
}

impl Content {
    pub(super) fn of(storage: &mut impl LogStorage) -> Result<Self, BoxError> {
        let mut content = Self::default();
        for group in GROUPS {
            let read = storage.read(group, ALL_INDEXES, usize::MAX);
            let entries =
                read.map_err(|error| format!("a read of group {group} fails: {error}"))?;
            content.entries.insert(group, entries);
        }
        for (name, value) in storage.values().map_err(|error| format!("`values` fails: {error}"))? {
            if content.values.insert(name.clone(), value).is_some() {
                return Err(format!("`values` returns {name:?} twice").into());
            }
        }
        Ok(content)
    }

    pub(super) fn difference(&self, right: &Self) -> Option<String> {
        let in_group = |group| difference(group, self.log(group), right.log(group));
        let in_value = |name: &String| {
            let wrong = match (self.values.get(name), right.values.get(name)) {
                (Some(found), Some(right)) => change(found, right)?,
                (Some(_), None) => "is there, and should not be".into(),
                (None, _) => "is missing".into(),
            };
            Some(format!("the value {name:?} {wrong}"))
        };
        let mut names = right.values.keys().chain(self.values.keys());
        GROUPS.into_iter().find_map(in_group).or_else(|| names.find_map(in_value))
    }

    fn log(&self, group: u64) -> &[Vec<u8>] {
        self.entries.get(&group).map_or(&[], Vec::as_slice)
    }
}

/// The first difference between two lists of a group's entries.
pub(super) fn difference(group: u64, found: &[Vec<u8>], right: &[Vec<u8>]) -> Option<String> {
    if found == right {
        return None;
    }
    let places = |list: &[Vec<u8>]| list.iter().map(|it| place_of(it)).collect::<BTreeSet<_>>();
    let found_places = places(found);
    let right_places = places(right);
    let name = |place| match place {
        Some((of, index)) if of == group => format!("entry {index} of group {group}"),
        Some((of, index)) => format!("in group {group}, entry {index} of group {of}"),
        None => format!("in group {group}, an entry that was never written"),
    };
    if let Some(extra) = found_places.difference(&right_places).next() {
        return Some(format!("{} is there, and should not be", name(*extra)));
    } else if let Some(missing) = right_places.difference(&found_places).next() {
        return Some(format!("{} is missing", name(*missing)));
    } else if found.len() > right.len() {
        return Some(format!("group {group} has an index twice"));
    }
    found.iter().zip(right).find_map(|(found, right)| {
        let is = place_of(found);
        let should_be = place_of(right);
        if is == should_be {
            change(found, right).map(|change| format!("{} {change}", name(is)))
        } else {
            Some(format!("the order is wrong: {} comes before {}", name(is), name(should_be)))
        }
    })
}

fn change(found: &[u8], right: &[u8]) -> Option<String> {
    (found != right).then(|| {
        if right.starts_with(found) {
            format!("is cut to {} of its {} bytes", found.len(), right.len())
        } else {
            "has other bytes than were last written".into()
        }
    })
}
