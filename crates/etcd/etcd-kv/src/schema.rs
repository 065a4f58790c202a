//! The layout of the key space in the engine. Byte-exact in `docs/formats/kv.md`.
//!
//! | Table | Key | Value |
//! |---|---|---|
//! | `meta` | `schema` | 8 bytes big-endian: [`SCHEMA_VERSION`], or the feature level |
//! | | `state` | [`State`]: applied entry, revisions, purge cursor |
//! | | `stores` | protobuf [`StoreTable`](crate::StoreTable) |
//! | | `setting/` and a name | protobuf [`Setting`](crate::Setting) |
//! | | `chain`, `signing_keys` | [`AccountRecords`](crate::AccountRecords) |
//! | `rev` | main 8 bytes, sub 4 bytes, big-endian, then `t` if a deletion | protobuf `KeyValue`, byte for byte etcd's |
//! | `idx` | escaped user key, `00 00`, inverted main 8 bytes big-endian | [`KeyMeta`]: flags, sub, create revision, version, lease, size; the author |
//! | `lease` | id, sign flipped, 8 bytes big-endian | protobuf `{1: ttl, 2: remaining_ttl, 3: owner}` |
//! | `lease_key` | lease id as above, user key | nothing |
//! | `alarm` | kind 4 bytes, member 8 bytes, big-endian | nothing |
//! | `member` | id 8 bytes, big-endian | data directory 8 bytes, big-endian |
//! | `member_info` | id 8 bytes, big-endian | protobuf [`MemberInfo`](crate::MemberInfo) |
//! | `site` | see `docs/formats/sites.md` | the records of `quorate-sites` |
//! | `auth`, `auth_user`, `auth_role` | as in etcd's buckets | byte for byte etcd's |
//! | `auth` | `quorate/` and a name | the [tenants' records](crate::auth::Tenants) |
//! | `auth_token` | `key`; `from`, `from/` and a user | the secret of simple tokens; the first revision whose tokens are valid |
//!
//! Each change is written to two tables. `rev` is history in revision order (watches, hashes,
//! purging); `idx` finds a key's newest version at some revision with one seek, since the newest
//! comes first. The index entry holds everything about a change except its value, so counting,
//! comparing revisions, listing keys and superseding a key never touch a value. Escaping keeps the
//! order of keys and makes none a prefix of another: a zero byte becomes `00 FF`, and `00 00` ends
//! the key.
//!
//! There is no table of only the newest versions, which would cost every change a third write. The
//! engine [keeps them apart](quorate_engine::View::scan_newest) in its files of `idx` instead.

use std::{borrow::Cow, fmt::Write as _, ops::Deref};

use bytes::{Buf, Bytes};
use prost::encoding::decode_varint;
use quorate_engine::Table;
use quorate_etcd_proto::mvccpb::KeyValue;

use crate::{
    Applied, Error,
    wire::{push_integer, push_length, push_varint, varint},
};

quorate_engine::replicated_tables! {
    /// Every table of the key space, as a snapshot must carry them.
    pub const TABLES;
    /// The declarations of the key space's rows. Its recovery is `--force-new-cluster`.
    pub const REPLICATED;

    pub(crate) const META = "meta" {
        LEVEL_ROW = SCHEMA_KEY =>
            backup: Dropped, archive: Dropped, standby: Dropped, recovery: Copied;
        /// A recovery keeps the revision, as in etcd, unless the operator has it bumped.
        STATE_ROW = STATE_KEY =>
            backup: Raised, archive: Raised, standby: Raised, recovery: Raised;
        /// A recovery retires the other members' stores, and skips ids that the regions know.
        STORES_ROW = b"stores" =>
            backup: Dropped, archive: Dropped, standby: Dropped, recovery: Rebuilt;
        STANDBY_ROW = b"standby" =>
            backup: Dropped, archive: Dropped, standby: Dropped, recovery: Copied;
        /// Each setting [declares](crate::cluster::setting_declarations) whether it returns.
        SETTING_ROWS = b"setting/" =>
            backup: Rebuilt, archive: Rebuilt, standby: Dropped, recovery: Copied;
        CHAIN_ROW = b"chain" =>
            backup: Dropped, archive: Dropped, standby: Dropped, recovery: Unsupported;
        /// It has the revoked keys, and says whether commits are certified.
        REGISTRY_ROW = b"signing_keys" =>
            backup: Protection, archive: Protection, standby: Dropped, recovery: Unsupported;
        /// The protections in the backup that this cluster was restored from.
        INHERITED_ROWS = quorate_engine::PROTECTION_PREFIX =>
            backup: Copied, archive: Copied, standby: Dropped, recovery: Copied;
    }

    pub(crate) const REV = "rev" {
        HISTORY_ROWS = b"" =>
            backup: Copied, archive: Copied, standby: Copied, recovery: Copied;
    }

    pub(crate) const IDX = "idx" {
        INDEX_ROWS = b"" =>
            backup: Rebuilt, archive: Rebuilt, standby: Rebuilt, recovery: Copied;
    }

    pub(crate) const LEASE = "lease" {
        /// A restored lease has its whole TTL again.
        LEASE_ROWS = b"" =>
            backup: Copied, archive: Copied, standby: Copied, recovery: Copied;
    }

    pub(crate) const LEASE_KEY = "lease_key" {
        ATTACHMENT_ROWS = b"" =>
            backup: Rebuilt, archive: Rebuilt, standby: Rebuilt, recovery: Copied;
    }

    pub(crate) const ALARM = "alarm" {
        /// A restore clears NOSPACE. A standby keeps its source's alarms in its own record.
        ALARM_ROWS = b"" =>
            backup: Copied, archive: Copied, standby: Dropped, recovery: Copied;
    }

    pub(crate) const MEMBER = "member" {
        DIRECTORY_ROWS = b"" =>
            backup: Dropped, archive: Dropped, standby: Dropped, recovery: Rebuilt;
    }

    pub(crate) const MEMBER_INFO = "member_info" {
        MEMBER_ROWS = b"" =>
            backup: Dropped, archive: Dropped, standby: Dropped, recovery: Rebuilt;
    }

    pub(crate) const AUTH = "auth" {
        AUTH_ENABLED_ROW = b"authEnabled" =>
            backup: Copied, archive: Copied, standby: Copied, recovery: Copied;
        AUTH_REVISION_ROW = b"authRevision" =>
            backup: Raised, archive: Raised, standby: Raised, recovery: Raised;
        /// Quotas, rates, deleted users, and whether TiKV's API enforces roles. etcd ignores them.
        TENANT_ROWS = b"quorate/" =>
            backup: Copied, archive: Copied, standby: Copied, recovery: Copied;
    }

    pub(crate) const AUTH_USER = "auth_user" {
        USER_ROWS = b"" =>
            backup: Copied, archive: Copied, standby: Copied, recovery: Copied;
    }

    pub(crate) const AUTH_ROLE = "auth_role" {
        ROLE_ROWS = b"" =>
            backup: Copied, archive: Copied, standby: Copied, recovery: Copied;
    }

    pub(crate) const AUTH_TOKEN = "auth_token" {
        /// The raised revision ends all earlier tokens.
        TOKEN_ROWS = b"" =>
            backup: Rebuilt, archive: Rebuilt, standby: Rebuilt, recovery: Rebuilt;
    }

    pub(crate) const SITE = "site" {
        /// A restored parent is linked to its sites again.
        SITE_ROWS = b"" =>
            backup: Dropped, archive: Unsupported, standby: Unsupported, recovery: Copied;
    }
}

/// The tables that a witness has: its progress and the member records.
pub const WITNESS_TABLES: [Table; 3] = [META, MEMBER, MEMBER_INFO];
/// The tables in which applying a command never overwrites a key.
pub const INSERT_ONLY_TABLES: [Table; 2] = [REV, IDX];
/// The tables that are read by [`View::scan_versions`](quorate_engine::View::scan_versions).
pub const VERSIONED_TABLES: [Table; 1] = [IDX];

/// The schema that is written until the feature level is raised.
pub(crate) const SCHEMA_VERSION: u64 = 1;
pub(crate) const SCHEMA_KEY: &[u8] = b"schema";
pub(crate) const STATE_KEY: &[u8] = b"state";

/// Ends the key of a deletion in `rev`; the same letter that etcd uses.
pub(crate) const TOMBSTONE_MARK: u8 = b't';
const TOMBSTONE_FLAG: u8 = 1;
/// The maximum number of key bytes shown in an error.
const KEY_SHOWN_BYTES_MAX: usize = 64;

/// The approximate size of an `idx` entry without the user key: the terminator, the revision, and a
/// [`KeyMeta`].
const INDEX_ENTRY_BYTES: u64 = 18;

/// The approximate size in the engine of the change in this `rev` row, including its `idx` entry.
/// It lets a history scan estimate its progress without a stored count of changes.
pub(crate) fn change_bytes(key: &[u8], value: &[u8]) -> u64 {
    // The user's key is the pair's first field: a tag of one byte, then its length.
    let user_key_bytes = value.get(1..).and_then(|mut rest| decode_varint(&mut rest).ok());
    let row_bytes = (key.len() + value.len()) as u64;
    row_bytes + user_key_bytes.unwrap_or(0).min(row_bytes) + INDEX_ENTRY_BYTES
}

/// The value of a `rev` row in three parts, so that the pair's value is not copied to encode it.
pub(crate) fn pair_parts<'a>(pair: &'a KeyValue, scratch: &'a mut Vec<u8>) -> [&'a [u8]; 3] {
    scratch.clear();
    push_pair_head(pair, scratch);
    let head_bytes = scratch.len();
    push_integer(6, pair.lease, scratch);
    let (head, tail) = scratch.split_at(head_bytes);
    [head, &pair.value, tail]
}

/// Appends the encoded pair.
pub fn push_pair(pair: &KeyValue, out: &mut Vec<u8>) {
    push_pair_head(pair, out);
    out.extend_from_slice(&pair.value);
    push_integer(6, pair.lease, out);
}

/// Appends all of an encoded pair that precedes the bytes of its value.
pub fn push_pair_head(pair: &KeyValue, out: &mut Vec<u8>) {
    if !pair.key.is_empty() {
        push_length(1, pair.key.len(), out);
        out.extend_from_slice(&pair.key);
    }
    push_integer(2, pair.create_revision, out);
    push_integer(3, pair.mod_revision, out);
    push_integer(4, pair.version, out);
    if !pair.value.is_empty() {
        push_length(5, pair.value.len(), out);
    }
}

/// The position of a change in history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rev {
    /// The main revision: one for each transaction that changes something.
    pub main: i64,
    /// Counts the changes inside it, from 0.
    pub sub: u32,
}

/// The index's metadata for one change of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyMeta {
    pub rev: Rev,
    pub create_revision: i64,
    pub version: i64,
    pub lease: i64,
    pub tombstone: bool,
    /// The length of the encoded `KeyValue`; 0 if the entry does not record it.
    pub pair_bytes: usize,
}

/// The replicated counters, and this member's purge cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct State {
    pub applied: Applied,
    pub revision: i64,
    pub compact_revision: i64,
    /// The compacted revision that is being purged, or was purged last.
    pub purge_target: i64,
    /// The first change that the purge has not examined.
    pub purge_next: Rev,
}

impl Default for State {
    /// An empty store: revision 1, nothing compacted (etcd-semantics#first-revision).
    fn default() -> Self {
        Self {
            applied: Applied::default(),
            revision: 1,
            compact_revision: -1,
            purge_target: 0,
            purge_next: Rev::default(),
        }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct StateRecord {
    #[prost(uint64, tag = "1")]
    applied_index: u64,
    #[prost(uint64, tag = "2")]
    applied_term: u64,
    #[prost(int64, tag = "3")]
    revision: i64,
    #[prost(int64, tag = "4")]
    compact_revision: i64,
    #[prost(int64, tag = "5")]
    purge_target: i64,
    #[prost(int64, tag = "6")]
    purge_main: i64,
    #[prost(uint32, tag = "7")]
    purge_sub: u32,
}

/// A value of `rev`, of which only the key is decoded.
#[derive(prost::Message)]
pub(crate) struct KeyOnly {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
}

impl State {
    pub(crate) fn encode(&self) -> Bytes {
        let mut encoded = Vec::new();
        self.encode_into(&mut encoded);
        encoded.into()
    }

    /// Appends a [`StateRecord`].
    pub(crate) fn encode_into(&self, out: &mut Vec<u8>) {
        let Self { applied, revision, compact_revision, purge_target, purge_next } = *self;
        let [index, term] = [applied.index, applied.term].map(u64::cast_signed);
        let Rev { main, sub } = purge_next;
        let fields = [index, term, revision, compact_revision, purge_target, main, sub.into()];
        for (number, value) in (1..).zip(fields) {
            push_integer(number, value, out);
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Error> {
        let record: StateRecord =
            prost::Message::decode(bytes).map_err(|_| malformed(META, "state", STATE_KEY))?;
        Ok(Self {
            applied: Applied { index: record.applied_index, term: record.applied_term },
            revision: record.revision,
            compact_revision: record.compact_revision,
            purge_target: record.purge_target,
            purge_next: Rev { main: record.purge_main, sub: record.purge_sub },
        })
    }
}

impl KeyMeta {
    /// The metadata of a key that never existed: deleted before the first revision. All its fields
    /// compare as 0.
    pub(crate) const ABSENT: Self = Self {
        rev: Rev { main: 0, sub: 0 },
        create_revision: 0,
        version: 0,
        lease: 0,
        tombstone: true,
        pair_bytes: 0,
    };

    /// A deletion at `rev`.
    pub(crate) const fn deletion(rev: Rev) -> Self {
        Self { rev, ..Self::ABSENT }
    }

    /// The metadata of the change that has this row in `rev`.
    pub(crate) fn of_pair(rev: Rev, tombstone: bool, pair: &KeyValue) -> Self {
        if tombstone {
            return Self::deletion(rev);
        }
        let KeyValue { create_revision, version, lease, .. } = *pair;
        let pair_bytes = prost::Message::encoded_len(pair);
        Self { rev, create_revision, version, lease, tombstone, pair_bytes }
    }

    /// Whether this stored entry agrees with `other`, as far as it records the pair's size.
    pub(crate) fn describes_same_change(&self, other: &Self) -> bool {
        *self
            == Self {
                pair_bytes: if self.pair_bytes == 0 { 0 } else { other.pair_bytes },
                ..*other
            }
    }

    /// The value of an `idx` entry.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(24);
        self.encode_into(&[], &mut out);
        out
    }

    pub(crate) fn encode_into(&self, author: &[u8], out: &mut Vec<u8>) {
        out.push(if self.tombstone { TOMBSTONE_FLAG } else { 0 });
        push_varint(u64::from(self.rev.sub), out);
        if !self.tombstone {
            for field in [self.create_revision, self.version, self.lease] {
                push_varint(field.cast_unsigned(), out);
            }
        }
        if !self.tombstone || !author.is_empty() {
            push_varint(self.pair_bytes as u64, out);
        }
        out.extend_from_slice(author);
    }

    /// Decodes the value of an `idx` entry whose key has the revision `main`.
    pub(crate) fn decode(main: i64, mut value: &[u8]) -> Option<Self> {
        let tombstone = is_tombstone(value);
        value = value.get(1..)?;
        let sub = u32::try_from(varint(&mut value)?).ok()?;
        let mut field = || -> Option<i64> {
            if tombstone { Some(0) } else { Some(varint(&mut value)?.cast_signed()) }
        };
        let create_revision = field()?;
        let version = field()?;
        let lease = field()?;
        let pair_bytes = if value.is_empty() { 0 } else { varint(&mut value)?.try_into().ok()? };
        Some(Self {
            rev: Rev { main, sub },
            create_revision,
            version,
            lease,
            tombstone,
            pair_bytes,
        })
    }

    /// The pair of this put.
    pub(crate) fn pair(&self, key: Bytes, value: Bytes) -> KeyValue {
        let Self { rev, create_revision, version, lease, .. } = *self;
        KeyValue { key, create_revision, mod_revision: rev.main, version, value, lease }
    }

    /// Its key in `rev`.
    pub(crate) fn rev_key(&self) -> RevKey {
        rev_key(self.rev, self.tombstone)
    }
}

/// The encoded [author](crate::command::author) in the value of an `idx` entry; empty if it has
/// none.
pub(crate) fn author_in(value: &[u8]) -> &[u8] {
    let numbers = if is_tombstone(value) { 2 } else { 5 };
    let mut rest = value.get(1..).unwrap_or_default();
    if (0..numbers).all(|_| decode_varint(&mut rest).is_ok()) { rest } else { &[] }
}

/// Whether the value of an `idx` entry describes a deletion.
pub(crate) fn is_tombstone(value: &[u8]) -> bool {
    value.first().is_some_and(|flags| flags & TOMBSTONE_FLAG != 0)
}

/// A key of `rev`. Without the mark it is also the lower bound of that revision.
pub(crate) struct RevKey {
    marked: [u8; 13],
    tombstone: bool,
}

impl Deref for RevKey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        if self.tombstone { &self.marked } else { &self.marked[..12] }
    }
}

impl AsRef<[u8]> for RevKey {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

pub(crate) fn rev_key(rev: Rev, tombstone: bool) -> RevKey {
    let mut marked = [TOMBSTONE_MARK; 13];
    marked[..8].copy_from_slice(&rev.main.to_be_bytes());
    marked[8..12].copy_from_slice(&rev.sub.to_be_bytes());
    RevKey { marked, tombstone }
}

/// Parses a key of `rev` into its revision and whether it is a deletion.
pub(crate) fn parse_rev_key(key: &[u8]) -> Result<(Rev, bool), Error> {
    let parse = |mut key: &[u8]| {
        let main = key.try_get_i64().ok()?;
        let sub = key.try_get_u32().ok()?;
        match key {
            [] => Some((Rev { main, sub }, false)),
            [TOMBSTONE_MARK] => Some((Rev { main, sub }, true)),
            _ => None,
        }
    };
    parse(key).ok_or_else(|| malformed(REV, "key", key))
}

/// The part of an `idx` key that all versions of `key` share.
pub(crate) fn index_prefix(key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(key.len() + 10);
    push_index_prefix(key, &mut out);
    out
}

/// Appends [`index_prefix`] to `out`.
pub(crate) fn push_index_prefix(key: &[u8], out: &mut Vec<u8>) {
    if has_zero(key) {
        for piece in key.split_inclusive(|byte| *byte == 0) {
            out.extend_from_slice(piece);
            if piece.ends_with(&[0]) {
                out.push(0xff);
            }
        }
    } else {
        out.extend_from_slice(key);
    }
    out.extend_from_slice(&[0, 0]);
}

/// As `contains`, which for the usual key costs more to set up than to run.
#[inline]
fn has_zero(key: &[u8]) -> bool {
    let Some(last) = key.last_chunk::<16>() else { return key.contains(&0) };
    let is_in =
        |chunk: &[u8; 16]| chunk.iter().fold(0, |found, byte| found | u8::from(*byte == 0)) != 0;
    is_in(last) || key.as_chunks::<16>().0.iter().any(is_in)
}

/// The `idx` key of the version of `prefix` written at `main`; also the seek position for the
/// newest version at `main`.
pub(crate) fn index_key(mut prefix: Vec<u8>, main: i64) -> Vec<u8> {
    prefix.extend_from_slice(&index_suffix(main));
    prefix
}

/// The end of an `idx` key, behind its prefix.
pub(crate) fn index_suffix(main: i64) -> [u8; 8] {
    (!main.cast_unsigned()).to_be_bytes()
}

/// The smallest byte string after all versions of `prefix`.
pub(crate) fn behind(mut prefix: Vec<u8>) -> Vec<u8> {
    if let Some(last) = prefix.last_mut() {
        *last = 1;
    }
    prefix
}

/// Parses an `idx` key into prefix and main revision.
pub(crate) fn parse_index_key(key: &[u8]) -> Result<(&[u8], i64), Error> {
    let (prefix, main) = key.split_last_chunk::<8>().ok_or_else(|| malformed(IDX, "key", key))?;
    Ok((prefix, (!u64::from_be_bytes(*main)).cast_signed()))
}

/// The user key that an `idx` prefix encodes.
pub(crate) fn user_key(prefix: &[u8]) -> Result<Cow<'_, [u8]>, Error> {
    let escaped = prefix.strip_suffix(&[0, 0]).ok_or_else(|| malformed(IDX, "key end", prefix))?;
    if !has_zero(escaped) {
        return Ok(escaped.into());
    }
    let mut out = Vec::with_capacity(escaped.len());
    let mut bytes = escaped.iter();
    while let Some(&byte) = bytes.next() {
        if byte == 0 && bytes.next() != Some(&0xff) {
            return Err(malformed(IDX, "escape", prefix));
        }
        out.push(byte);
    }
    Ok(out.into())
}

/// The key of a lease: signed order.
pub(crate) fn lease_key(id: i64) -> [u8; 8] {
    (id.cast_unsigned() ^ (1 << 63)).to_be_bytes()
}

/// The id in a key that begins with [`lease_key`], and what follows it.
pub(crate) fn parse_lease_key(key: &[u8]) -> Result<(i64, &[u8]), Error> {
    let (id, rest) = key.split_first_chunk::<8>().ok_or_else(|| malformed(LEASE, "key", key))?;
    Ok(((u64::from_be_bytes(*id) ^ (1 << 63)).cast_signed(), rest))
}

/// The `lease_key` entry that attaches `key` to a lease.
pub(crate) fn attachment_key(lease: i64, key: &[u8]) -> Bytes {
    [&lease_key(lease)[..], key].concat().into()
}

pub(crate) fn malformed(table: Table, what: &'static str, key: &[u8]) -> Error {
    let mut shown = String::new();
    for byte in key.iter().take(KEY_SHOWN_BYTES_MAX) {
        // Writing to a string does not fail.
        let _ = write!(shown, "{byte:02x}");
    }
    Error::Malformed { table: table.0, what, key: shown }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_keys_order_as_user_keys_then_newest_first() {
        let keys: [&[u8]; 6] = [b"\0", b"\0\0", b"a", b"a\0", b"a\0\x01", b"a\x01"];
        let entries: Vec<Vec<u8>> = keys
            .iter()
            .flat_map(|key| [9, 1].map(|main| index_key(index_prefix(key), main)))
            .collect();
        assert!(entries.is_sorted());
        for (entry, key) in entries.iter().step_by(2).zip(keys) {
            let (prefix, main) = parse_index_key(entry).unwrap();
            assert_eq!((user_key(prefix).unwrap(), main), (key.into(), 9));
            assert!(behind(prefix.to_vec()) > *entry);
        }
        assert!(behind(index_prefix(b"a")) < index_prefix(b"a\0"));
    }

    #[test]
    fn zero_is_escaped_at_any_place_of_any_key() {
        for length in 0..50 {
            assert!(!has_zero(&vec![1; length]));
            for place in 0..length {
                let mut key = vec![1; length];
                key[place] = 0;
                assert_eq!(index_prefix(&key).len(), length + 3);
            }
        }
    }

    #[test]
    fn stamps_and_states_survive_their_encoding() {
        let rev = Rev { main: 7, sub: 300 };
        let put = KeyMeta {
            rev,
            create_revision: 5,
            version: 2,
            lease: -3,
            tombstone: false,
            pair_bytes: 200,
        };
        let tombstone = KeyMeta::deletion(rev);
        for meta in [put, tombstone] {
            assert_eq!(KeyMeta::decode(7, &meta.encode()), Some(meta));
            let parsed = parse_rev_key(&meta.rev_key()).unwrap();
            assert_eq!(parsed, (rev, meta.tombstone));
        }
        assert_eq!(KeyMeta::decode(7, &[0, 0x80]), None);
        assert_eq!(KeyMeta::decode(7, &[0, 0, 5, 2, 0]).unwrap().pair_bytes, 0, "as first written");
        let state = State { purge_next: rev, ..State::default() };
        assert_eq!(State::decode(&state.encode()).unwrap(), state);
    }

    #[test]
    fn pair_in_parts_is_its_protobuf() {
        for fields in 0..64 {
            let number = |bit: u8, number: i64| (fields >> bit & 1) * number;
            let bytes = |bit| vec![bit; number(bit, 200).try_into().unwrap()].into();
            let pair = KeyValue {
                key: bytes(0),
                create_revision: number(1, 300),
                mod_revision: number(2, 70_000),
                version: number(3, 2),
                value: bytes(4),
                lease: number(5, -9),
            };
            assert_eq!(
                pair_parts(&pair, &mut vec![1]).concat(),
                prost::Message::encode_to_vec(&pair)
            );
        }
    }

    #[test]
    fn lease_keys_order_as_signed_numbers() {
        let ids = [i64::MIN, -1, 0, 1, i64::MAX];
        assert!(ids.map(lease_key).is_sorted());
        assert_eq!(parse_lease_key(&attachment_key(-5, b"k")).unwrap(), (-5, &b"k"[..]));
    }
}
