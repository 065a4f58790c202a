//! The records that flow between clusters and files, and their order.

use std::{collections::BTreeMap, fmt};

use bytes::Bytes;
use prost::Message;
use quorate_tikv_proto::keyspacepb::{KeyspaceMeta, KeyspaceState};
use quorate_tikv_txn::{KEY_BYTES_MAX, memcomparable};

/// The most pairs or boundaries in a record.
pub(crate) const RECORD_ITEMS_MAX: usize = 1024;
/// The bytes of keys and values in a record, unless it has a single pair.
pub(crate) const BATCH_BYTES_MAX: u64 = 1 << 20;
/// The highest id that Quorate gives a keyspace.
pub(crate) const KEYSPACE_ID_MAX: u32 = 4096;
/// The size of a keyspace's record.
const KEYSPACE_RECORD_BYTES_MAX: usize = 4 << 10;

/// One of a cluster's separate key spaces, with its number in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataSpace {
    /// Transactional keys: those of API V1, and with their prefixes those of API V2.
    Txn = 0,
    /// Raw keys of API V1, in the column family `default`.
    RawV1 = 1,
    /// The same in the column family `lock`.
    RawV1Lock = 2,
    /// The same in the column family `write`.
    RawV1Write = 3,
    /// Raw keys of all keyspaces of API V2, with their prefixes.
    RawV2 = 4,
}

impl DataSpace {
    /// All, in the order of a backup.
    pub const ALL: [Self; 5] =
        [Self::Txn, Self::RawV1, Self::RawV1Lock, Self::RawV1Write, Self::RawV2];

    /// The column family that raw requests name.
    pub fn column_family(self) -> String {
        match self {
            Self::RawV1Lock => "lock".to_owned(),
            Self::RawV1Write => "write".to_owned(),
            Self::Txn | Self::RawV1 | Self::RawV2 => String::new(),
        }
    }

    pub(crate) fn has_ttls(self) -> bool {
        matches!(self, Self::RawV1 | Self::RawV2)
    }
}

impl fmt::Display for DataSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Txn => "txn",
            Self::RawV1 => "raw-v1",
            Self::RawV1Lock => "raw-v1-lock",
            Self::RawV1Write => "raw-v1-write",
            Self::RawV2 => "raw-v2",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pair {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// The Unix time at which it expires; 0: never.
    pub(crate) expiry_ms: u64,
}

impl Pair {
    fn bytes(&self) -> u64 {
        (self.key.len() + self.value.len()) as u64
    }

    pub(crate) fn has_expired(&self, now_ms: u64) -> bool {
        self.expiry_ms != 0 && self.expiry_ms <= now_ms
    }
}

/// Boundaries come first, then each space's pairs, then keyspaces; each kind ascending.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Record {
    /// The memcomparable start keys of regions.
    Boundaries(Vec<Bytes>),
    Pairs(DataSpace, Vec<Pair>),
    Keyspace(KeyspaceMeta),
}

impl Record {
    /// Cuts pairs into records that one request can write.
    pub(crate) fn batches(space: DataSpace, pairs: Vec<Pair>) -> Vec<Self> {
        let mut batches = Vec::<Vec<Pair>>::new();
        let mut bytes = 0;
        for pair in pairs {
            bytes += pair.bytes();
            match batches.last_mut() {
                Some(last) if bytes <= BATCH_BYTES_MAX && last.len() < RECORD_ITEMS_MAX => {
                    last.push(pair);
                }
                _ => {
                    bytes = pair.bytes();
                    batches.push(vec![pair]);
                }
            }
        }
        batches.into_iter().map(|pairs| Self::Pairs(space, pairs)).collect()
    }

    /// The bytes of its keys and values.
    pub(crate) fn data_bytes(&self) -> u64 {
        if let Self::Pairs(_, pairs) = self { pairs.iter().map(Pair::bytes).sum() } else { 0 }
    }
}

/// The size of one space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceTotals {
    /// The number of keys.
    pub keys: u64,
    /// The bytes of keys and values.
    pub bytes: u64,
}

/// A summary of a backup's contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupContents {
    /// The timestamp at which transactional keys were read.
    pub timestamp: u64,
    /// The cluster that was read.
    pub cluster_id: u64,
    /// The number of its regions.
    pub regions: u64,
    /// The spaces that have keys.
    pub spaces: BTreeMap<DataSpace, SpaceTotals>,
    /// The names of its keyspaces, by id.
    pub keyspaces: BTreeMap<u32, String>,
}

impl BackupContents {
    pub(crate) fn new(timestamp: u64, cluster_id: u64) -> Self {
        let (spaces, keyspaces) = Default::default();
        Self { timestamp, cluster_id, regions: 1, spaces, keyspaces }
    }

    /// The totals of one space.
    pub fn of(&self, space: DataSpace) -> SpaceTotals {
        self.spaces.get(&space).copied().unwrap_or_default()
    }

    /// The totals of all spaces.
    pub fn total(&self) -> SpaceTotals {
        let sum = |part: fn(&SpaceTotals) -> u64| self.spaces.values().map(part).sum();
        SpaceTotals { keys: sum(|it| it.keys), bytes: sum(|it| it.bytes) }
    }
}

/// A place in the order of records.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Position {
    Start,
    Boundary(Bytes),
    Key(DataSpace, Bytes),
    Keyspace(u32),
}

/// A record, and for pairs the key that precedes them in their space.
pub(crate) type Placed = (Record, Option<Bytes>);

/// Counts records, and checks that they follow the rules.
#[derive(Clone, Debug)]
pub(crate) struct Tally {
    pub(crate) contents: BackupContents,
    last: Position,
}

impl Tally {
    pub(crate) fn new(timestamp: u64, cluster_id: u64) -> Self {
        Self { contents: BackupContents::new(timestamp, cluster_id), last: Position::Start }
    }

    /// A copy that keeps no record's memory alive. `None` unless the last record had pairs, with a
    /// key that a store takes.
    pub(crate) fn after_pairs(&self) -> Option<Self> {
        let Position::Key(space, key) = &self.last else { return None };
        let key = (key.len() <= KEY_BYTES_MAX).then(|| Bytes::copy_from_slice(key))?;
        Some(Self { contents: self.contents.clone(), last: Position::Key(*space, key) })
    }

    /// As [`add`](Self::add), for a record that will be written out of order.
    pub(crate) fn place(&mut self, record: Record) -> Result<Placed, &'static str> {
        let before = match (&self.last, &record) {
            (Position::Key(last, key), Record::Pairs(space, _)) if last == space => {
                Some(Bytes::copy_from_slice(key))
            }
            _ => None,
        };
        self.add(&record)?;
        Ok((record, before))
    }

    /// Counts `record`. The error is the rule that it breaks.
    pub(crate) fn add(&mut self, record: &Record) -> Result<(), &'static str> {
        match record {
            Record::Boundaries(boundaries) => {
                require(!boundaries.is_empty(), "a list of boundaries is empty")?;
                for boundary in boundaries {
                    let is_valid = memcomparable::decode(boundary).is_some();
                    require(is_valid, "a boundary is not memcomparable")?;
                    self.advance(Position::Boundary(boundary.clone()))?;
                    self.contents.regions += 1;
                }
            }
            Record::Pairs(space, pairs) => {
                require(!pairs.is_empty(), "a batch is empty")?;
                for Pair { key, expiry_ms, .. } in pairs {
                    require(!key.is_empty() || *space != DataSpace::Txn, "a key is empty")?;
                    require(*expiry_ms == 0 || space.has_ttls(), "such a key cannot expire")?;
                    let has_prefix = key.len() >= 4 && key.starts_with(b"r");
                    require(*space != DataSpace::RawV2 || has_prefix, "a key has no keyspace")?;
                    self.advance(Position::Key(*space, key.clone()))?;
                }
                let totals = self.contents.spaces.entry(*space).or_default();
                totals.keys += pairs.len() as u64;
                totals.bytes += record.data_bytes();
            }
            Record::Keyspace(keyspace) => {
                require(keyspace.id <= KEYSPACE_ID_MAX, "a keyspace's id is too high")?;
                let is_small = keyspace.encoded_len() <= KEYSPACE_RECORD_BYTES_MAX;
                require(is_small, "a keyspace's record is too large")?;
                let is_known = KeyspaceState::try_from(keyspace.state).is_ok();
                require(is_known, "a keyspace's state is unknown")?;
                self.advance(Position::Keyspace(keyspace.id))?;
                self.contents.keyspaces.insert(keyspace.id, keyspace.name.clone());
            }
        }
        Ok(())
    }

    fn advance(&mut self, next: Position) -> Result<(), &'static str> {
        require(next > self.last, "keys do not ascend")?;
        self.last = next;
        Ok(())
    }
}

pub(crate) fn require(holds: bool, otherwise: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(otherwise) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_of_a_region_backup_ends_at_either_limit() {
        let lengths = |value_bytes: &[usize]| -> Vec<usize> {
            let pair = |bytes: &usize| Pair {
                key: "k".into(),
                value: vec![0; *bytes].into(),
                expiry_ms: 0,
            };
            let batches = Record::batches(DataSpace::Txn, value_bytes.iter().map(pair).collect());
            let length = |batch| if let Record::Pairs(_, pairs) = batch { pairs.len() } else { 0 };
            batches.into_iter().map(length).collect()
        };
        assert_eq!(lengths(&[1; RECORD_ITEMS_MAX + 1]), [RECORD_ITEMS_MAX, 1]);
        let half = usize::try_from(BATCH_BYTES_MAX).unwrap() / 2;
        assert_eq!(lengths(&[half - 1, half - 1, 0, 4 * half, 0, 0]), [2, 1, 1, 2]);
    }

    #[test]
    fn keyspace_beyond_the_limits_of_a_region_backup_is_refused() {
        let add = |id, name_bytes| {
            let keyspace = KeyspaceMeta { id, name: "n".repeat(name_bytes), ..Default::default() };
            Tally::new(1, 1).add(&Record::Keyspace(keyspace))
        };
        assert_eq!(add(KEYSPACE_ID_MAX, 64), Ok(()));
        assert_eq!(add(KEYSPACE_ID_MAX + 1, 64), Err("a keyspace's id is too high"));
        assert_eq!(add(1, KEYSPACE_RECORD_BYTES_MAX), Err("a keyspace's record is too large"));
    }
}
