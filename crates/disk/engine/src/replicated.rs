//! The declarations of replicated rows: how they reach a cluster that does not have their log.

use std::{collections::BTreeMap, ops::ControlFlow};

use crate::{ALL_KEYS, Direction, Error, Table, View};

/// The start of the key under which a [`Carry::Protection`] travels.
pub const PROTECTION_PREFIX: &[u8] = b"protection/";

/// The fate of some rows on one way to another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carry {
    /// They arrive as they are.
    Copied,
    /// They arrive, and their ids, counters or timestamps move past all that may have been used.
    Raised,
    /// The receiver writes them again, from the data that it gets.
    Rebuilt,
    /// They restrict access, but belong to a mode that the receiver may not run. They arrive under
    /// their [`protection_key`], and take effect when that mode starts.
    Protection,
    /// The receiver has its own, or none.
    Dropped,
    /// This way is not offered where such rows exist.
    Unsupported,
}

impl Carry {
    /// Whether the rows themselves are transferred.
    pub const fn is_transferred(self) -> bool {
        matches!(self, Self::Copied | Self::Raised)
    }
}

/// One kind of row in a replicated table. See [`replicated_tables!`](crate::replicated_tables).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicatedRows {
    /// Its name in the code.
    pub name: &'static str,
    /// The table.
    pub table: Table,
    /// The start of their keys, which no other kind in the table shares.
    pub prefix: &'static [u8],
    /// In a backup and its restore.
    pub backup: Carry,
    /// In the archive and its restore.
    pub archive: Carry,
    /// On a standby, up to its take-over.
    pub standby: Carry,
    /// In a recovery from a lost majority.
    pub recovery: Carry,
}

/// Values by their keys.
pub type RowMap = BTreeMap<Vec<u8>, Vec<u8>>;

impl ReplicatedRows {
    /// Whether the row at `key` is of this kind.
    pub fn covers(&self, table: Table, key: &[u8]) -> bool {
        self.table == table && key.starts_with(self.prefix)
    }

    /// Reads all rows of this kind into memory.
    ///
    /// # Errors
    /// As [`View::get`].
    pub fn read(&self, view: &dyn View) -> Result<RowMap, Error> {
        let mut rows = RowMap::new();
        let range = (std::ops::Bound::Included(self.prefix), ALL_KEYS.1);
        view.scan(self.table, range, Direction::Forward, &mut |key, value| {
            if !key.starts_with(self.prefix) {
                return ControlFlow::Break(());
            }
            rows.insert(key.to_vec(), value.to_vec());
            ControlFlow::Continue(())
        })?;
        Ok(rows)
    }
}

/// The key under which the row at `key` travels as a [`Carry::Protection`].
pub fn protection_key(table: Table, key: &[u8]) -> Vec<u8> {
    [PROTECTION_PREFIX, table.0.as_bytes(), b"/", key].concat()
}

/// The rows in `view` that are `declared` as protections of a backup, by [`protection_key`].
///
/// # Errors
/// As [`View::get`].
pub fn protections(declared: &[ReplicatedRows], view: &dyn View) -> Result<RowMap, Error> {
    let mut found = RowMap::new();
    for kind in declared.iter().filter(|kind| kind.backup == Carry::Protection) {
        let rows = kind.read(view)?.into_iter();
        found.extend(rows.map(|(key, value)| (protection_key(kind.table, &key), value)));
    }
    Ok(found)
}

/// For tests: checks that `target` came from `source` as is `declared` for one `way`. Returns the
/// names of the kinds that could not be checked, since `source` has no such row.
///
/// # Errors
/// As [`View::get`].
///
/// # Panics
/// If a row has no declaration, or was carried in another way.
pub fn assert_carried(
    declared: &[ReplicatedRows],
    way: fn(&ReplicatedRows) -> Carry,
    source: &dyn View,
    target: &dyn View,
) -> Result<Vec<&'static str>, Error> {
    let inherited = declared.iter().find(|kind| kind.prefix == PROTECTION_PREFIX);
    let inherited = inherited.map(|kind| kind.read(target)).transpose()?.unwrap_or_default();
    let mut unchecked = Vec::new();
    for kind in declared {
        let whole_table = ReplicatedRows { prefix: b"", ..*kind };
        for key in whole_table.read(source)?.keys() {
            let kinds = declared.iter().filter(|it| it.covers(kind.table, key)).count();
            assert_eq!(kinds, 1, "declarations of {} in {}", key.escape_ascii(), kind.table.0);
        }
        let before = kind.read(source)?;
        let after = kind.read(target)?;
        unchecked.extend(before.is_empty().then_some(kind.name));
        for (key, value) in &before {
            let holds = match way(kind) {
                Carry::Copied => after.get(key) == Some(value),
                Carry::Raised => after.get(key).is_some_and(|new| new != value),
                Carry::Rebuilt => !after.is_empty(),
                Carry::Protection => inherited.get(&protection_key(kind.table, key)) == Some(value),
                Carry::Dropped | Carry::Unsupported => after.get(key) != Some(value),
            };
            assert!(holds, "{} of {} is not {:?}", key.escape_ascii(), kind.name, way(kind));
        }
    }
    Ok(unchecked)
}

/// Declares the tables of a state machine, and in each the kinds of rows by their keys' prefix.
///
/// It defines a [`Table`] for each table, a [`ReplicatedRows`] for each kind, and the lists of
/// both. Snapshots use the first list, so no table is replicated without its declaration.
#[macro_export]
macro_rules! replicated_tables {
    (
        $(#[$tables_doc:meta])* $tables_vis:vis const $tables:ident;
        $(#[$all_doc:meta])* $all_vis:vis const $all:ident;
        $($vis:vis const $table:ident = $name:literal {
            $($(#[$doc:meta])* $kind:ident = $prefix:expr =>
                backup: $backup:ident, archive: $archive:ident,
                standby: $standby:ident, recovery: $recovery:ident;)+
        })+
    ) => {
        $(#[$tables_doc])*
        $tables_vis const $tables: [$crate::Table; [$($name),+].len()] = [$($table),+];
        $(#[$all_doc])*
        $all_vis const $all: &[$crate::ReplicatedRows] = &[$($($kind),+),+];
        $(
            $vis const $table: $crate::Table = $crate::Table($name);
            $($(#[$doc])* $vis const $kind: $crate::ReplicatedRows = $crate::ReplicatedRows {
                name: stringify!($kind),
                table: $table,
                prefix: $prefix,
                backup: $crate::Carry::$backup,
                archive: $crate::Carry::$archive,
                standby: $crate::Carry::$standby,
                recovery: $crate::Carry::$recovery,
            };)+
        )+
    };
}
