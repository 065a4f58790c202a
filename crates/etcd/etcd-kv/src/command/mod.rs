//! The commands of the log, one per entry.
//!
//! A command is one version byte, then a protobuf message that has the field numbers of etcd's
//! `InternalRaftRequest` and holds exactly one of them. Each is written in the first version that
//! has it, so that older members can apply the commands that they know. Every version ever written
//! keeps its decoder, since later builds replay the log. Format: `docs/formats/kv.md`.

pub(crate) mod author;
pub(crate) mod kind;
mod plain;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::{
    Message,
    encoding::{WireType, message, uint32},
};
use quorate_etcd_proto::etcdserverpb as pb;

use self::plain::{PlainPut, PlainSwap};
use crate::{
    Error, FEATURE_LEVEL_FIRST, FEATURE_LEVEL_PROMISES, FEATURE_LEVEL_RECOVERY,
    FEATURE_LEVEL_STORES, MemberDirectories, MemberInfo, SettingChange, StoreCommand,
    auth::{AuthCommand, Caller},
    standby::StandbyCommand,
    wire,
};

/// The newest version that [`Command::encode`] writes and [`Command::decode`] reads.
pub const COMMAND_VERSION: u8 = 9;

/// The first version, whose commands every member can apply.
pub const COMMAND_VERSION_FIRST: u8 = 1;

/// One change to the key space.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Sets a key.
    Put(pb::PutRequest),
    /// Deletes a range of keys.
    DeleteRange(pb::DeleteRangeRequest),
    /// Compares, then runs one of two lists of operations.
    Txn(pb::TxnRequest),
    /// Discards history below a revision.
    Compaction(pb::CompactionRequest),
    /// Grants a lease. The id is already chosen: 0 is refused.
    LeaseGrant(pb::LeaseGrantRequest),
    /// Revokes a lease and deletes its keys.
    LeaseRevoke(pb::LeaseRevokeRequest),
    /// Records the remaining TTL of some leases.
    LeaseCheckpoint(pb::LeaseCheckpointRequest),
    /// Reads, raises or clears alarms.
    Alarm(pb::AlarmRequest),
    /// Records the data directories that members run from. From version 2 on.
    MemberDirectories(MemberDirectories),
    /// Records or removes a member's addresses.
    MemberInfo(MemberInfo),
    /// Changes the key registry of accountable mode, which the caller of the store reads. From
    /// version 4 on.
    Accountable(Bytes),
    /// Raises the feature level to this one, which is also the command's version: no leader appends
    /// it before every member supports that version.
    RaiseLevel(u8),
    /// Changes the store table. From version 4 on.
    Stores(StoreCommand),
    /// Changes a parent's records of its sites, or a site's of its parent. Only the
    /// [rules](crate::sites::SiteRules) decode it. From version 4 on.
    Sites(Bytes),
    /// Changes a standby. From version 5 on.
    Standby(Box<StandbyCommand>),
    /// Changes a setting of the cluster. From version 6 on.
    Setting(SettingChange),
    /// Changes users and roles.
    Auth(AuthCommand),
    /// Another command with its caller. While authentication is on, a command that [needs a
    /// caller](Self::needs_caller) is refused without one.
    By(Caller, Box<Self>),
}

/// The wire form of a command. Field numbers as in etcd's `InternalRaftRequest`: 1, 2 and from 100
/// on are its header, 3 is a range and never written, 1000 and above are authentication. From
/// 100,000 on they are Quorate's.
#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(
        oneof = "Kind",
        tags = "4, 5, 6, 7, 8, 9, 10, 11, 100000, 100001, 100002, 100003, 100004, 100005, 100010, 100020, 100030"
    )]
    kind: Option<Kind>,
    #[prost(message, optional, tag = "100")]
    caller: Option<Caller>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Kind {
    #[prost(message, tag = "4")]
    Put(pb::PutRequest),
    #[prost(message, tag = "5")]
    DeleteRange(pb::DeleteRangeRequest),
    #[prost(message, tag = "6")]
    Txn(pb::TxnRequest),
    #[prost(message, tag = "7")]
    Compaction(pb::CompactionRequest),
    #[prost(message, tag = "8")]
    LeaseGrant(pb::LeaseGrantRequest),
    #[prost(message, tag = "9")]
    LeaseRevoke(pb::LeaseRevokeRequest),
    #[prost(message, tag = "10")]
    Alarm(pb::AlarmRequest),
    #[prost(message, tag = "11")]
    LeaseCheckpoint(pb::LeaseCheckpointRequest),
    #[prost(message, tag = "100000")]
    MemberDirectories(MemberDirectories),
    #[prost(message, tag = "100001")]
    MemberInfo(MemberInfo),
    #[prost(bytes = "bytes", tag = "100004")]
    Accountable(Bytes),
    #[prost(uint32, tag = "100002")]
    RaiseLevel(u32),
    #[prost(message, tag = "100005")]
    Setting(SettingChange),
    #[prost(message, tag = "100003")]
    Stores(StoreCommand),
    #[prost(message, tag = "100010")]
    Auth(AuthCommand),
    #[prost(bytes = "bytes", tag = "100020")]
    Sites(Bytes),
    #[prost(message, boxed, tag = "100030")]
    Standby(Box<StandbyCommand>),
}

/// The first byte of a record that begins with a put, a deletion or a transaction.
const PUT_KEY: u8 = 4 << 3 | WireType::LengthDelimited as u8;
const DELETE_RANGE_KEY: u8 = 5 << 3 | WireType::LengthDelimited as u8;
const TXN_KEY: u8 = 6 << 3 | WireType::LengthDelimited as u8;

/// A record with only a transaction. It decodes if and only if [`Record`] does, but merges the
/// items of each list into one, so it allocates no list.
#[derive(Clone, PartialEq, Message)]
struct SkimmedRecord {
    #[prost(message, optional, tag = "6")]
    txn: Option<SkimmedTxn>,
}

#[derive(Clone, PartialEq, Message)]
struct SkimmedTxn {
    #[prost(message, optional, tag = "1")]
    compare: Option<pb::Compare>,
    #[prost(message, optional, tag = "2")]
    success: Option<pb::RequestOp>,
    #[prost(message, optional, tag = "3")]
    failure: Option<pb::RequestOp>,
}

/// The content of an encoded command of the first version, if its one field begins with `key`.
#[inline]
fn only_field(bytes: &[u8], key: u8) -> Option<&[u8]> {
    wire::only_field(bytes.strip_prefix(&[COMMAND_VERSION_FIRST])?, key)
}

#[inline]
fn plain_put(bytes: &[u8]) -> Option<PlainPut<'_>> {
    PlainPut::of(only_field(bytes, PUT_KEY)?)
}

#[inline]
fn plain_swap(bytes: &[u8]) -> Option<PlainSwap<'_>> {
    PlainSwap::of(only_field(bytes, TXN_KEY)?)
}

impl Command {
    /// The first version that has this command: a member that knows it can apply the command.
    pub fn version(&self) -> u8 {
        match self {
            Self::Put(_)
            | Self::DeleteRange(_)
            | Self::Txn(_)
            | Self::Compaction(_)
            | Self::LeaseGrant(_)
            | Self::LeaseRevoke(_)
            | Self::LeaseCheckpoint(_)
            | Self::Alarm(_)
            | Self::MemberInfo(_) => COMMAND_VERSION_FIRST,
            Self::Auth(command) => command.version(),
            Self::Accountable(_) => FEATURE_LEVEL_STORES,
            Self::MemberDirectories(_) => 2,
            Self::RaiseLevel(level) => *level,
            Self::Stores(command) => command.version(),
            Self::Sites(_) => FEATURE_LEVEL_STORES,
            Self::Standby(_) => FEATURE_LEVEL_RECOVERY,
            Self::Setting(_) => FEATURE_LEVEL_PROMISES,
            Self::By(_, inner) => inner.version(),
        }
    }

    /// The lowest feature level at which it may be proposed. Levels are raised one at a time.
    pub fn level(&self) -> u8 {
        self.version().saturating_sub(matches!(self, Self::RaiseLevel(_)).into())
    }

    /// The command itself, whether or not it names a caller.
    pub fn without_caller(&self) -> &Self {
        if let Self::By(_, inner) = self { inner } else { self }
    }

    /// Whether it is a client's kind of command and names no caller.
    pub fn needs_caller(&self) -> bool {
        !matches!(
            self,
            Self::LeaseCheckpoint(_)
                | Self::MemberDirectories(_)
                | Self::Accountable(_)
                | Self::MemberInfo(_)
                | Self::RaiseLevel(_)
                | Self::Stores(_)
                | Self::Standby(_)
                | Self::By(..)
        )
    }

    /// Whether it may change keys, their history or the set of leases.
    pub(crate) fn changes_data(&self) -> bool {
        match self {
            Self::Put(_)
            | Self::DeleteRange(_)
            | Self::Txn(_)
            | Self::Compaction(_)
            | Self::LeaseGrant(_)
            | Self::LeaseRevoke(_)
            | Self::Sites(_) => true,
            Self::LeaseCheckpoint(_)
            | Self::Alarm(_)
            | Self::Auth(_)
            | Self::RaiseLevel(_)
            | Self::Stores(_)
            | Self::Standby(_)
            | Self::MemberDirectories(_)
            | Self::Setting(_)
            | Self::Accountable(_)
            | Self::MemberInfo(_) => false,
            Self::By(_, inner) => inner.changes_data(),
        }
    }

    /// Whether its changes of keys record their [author](crate::Requester). Another site's changes
    /// get the time of their arrival, so that times ascend with this cluster's revisions.
    pub fn has_author(&self) -> bool {
        matches!(
            self.without_caller(),
            Self::Put(_)
                | Self::DeleteRange(_)
                | Self::Txn(_)
                | Self::LeaseRevoke(_)
                | Self::Sites(_)
        )
    }

    /// Whether it is a client's request that may put a key or grant a lease.
    pub fn takes_space(&self) -> bool {
        let command = self.without_caller();
        matches!(command, Self::Put(_) | Self::LeaseGrant(_))
            || matches!(command, Self::Txn(txn) if crate::check::takes_space(txn))
    }

    /// The version that a member must support to apply an encoded command. If it is later than
    /// [`COMMAND_VERSION`], the rest is not read. `None`: the bytes are not a command that a store
    /// without the rules of sites can apply.
    pub fn version_of(bytes: &Bytes) -> Option<u8> {
        Self::version_with_sites(bytes, |_| false)
    }

    /// The same for a store with those rules; `is_valid` checks the content of their commands.
    pub fn version_with_sites(bytes: &Bytes, is_valid: fn(&Bytes) -> bool) -> Option<u8> {
        let applies =
            |command: &Self| !matches!(command.without_caller(), Self::Sites(it) if !is_valid(it));
        let (alone, _) = crate::split_author(bytes);
        match bytes.first() {
            Some(version) if *version > COMMAND_VERSION => Some(*version),
            _ if plain_put(alone).is_some() || plain_swap(alone).is_some() => {
                Some(COMMAND_VERSION_FIRST)
            }
            _ if only_field(alone, TXN_KEY).is_some() => {
                SkimmedRecord::decode(bytes.slice(1..)).is_ok().then_some(COMMAND_VERSION_FIRST)
            }
            _ => Self::decode_shared(bytes).ok().filter(applies).map(|command| command.version()),
        }
    }

    /// Whether a witness needs this encoded command: it concerns the members, their addresses, the
    /// feature level or the mode.
    pub fn is_for_witnesses(bytes: &Bytes) -> bool {
        matches!(
            Self::decode_shared(bytes),
            Ok(Self::MemberDirectories(_)
                | Self::MemberInfo(_)
                | Self::RaiseLevel(_)
                | Self::Accountable(_))
        )
    }

    /// The bytes for the log, in the first version that has this command.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(self.encoded_len());
        self.encode_into(&mut out);
        out.freeze()
    }

    /// The number of those bytes.
    pub fn encoded_len(&self) -> usize {
        1 + self.record_len()
    }

    /// Appends those bytes to `out`.
    pub fn encode_into(&self, out: &mut BytesMut) {
        out.put_u8(self.version());
        self.encode_record(out);
    }

    fn encode_record(&self, out: &mut BytesMut) {
        match self {
            Self::Put(request) => message::encode(4, request, out),
            Self::DeleteRange(request) => message::encode(5, request, out),
            Self::Txn(request) => message::encode(6, request, out),
            Self::Compaction(request) => message::encode(7, request, out),
            Self::LeaseGrant(request) => message::encode(8, request, out),
            Self::LeaseRevoke(request) => message::encode(9, request, out),
            Self::Alarm(request) => message::encode(10, request, out),
            Self::LeaseCheckpoint(request) => message::encode(11, request, out),
            Self::MemberDirectories(known) => message::encode(100_000, known, out),
            Self::Accountable(change) => prost::encoding::bytes::encode(100_004, change, out),
            Self::MemberInfo(said) => message::encode(100_001, said, out),
            Self::RaiseLevel(level) => uint32::encode(100_002, &(*level).into(), out),
            Self::Stores(command) => message::encode(100_003, command, out),
            Self::Auth(change) => message::encode(100_010, change, out),
            Self::Sites(command) => prost::encoding::bytes::encode(100_020, command, out),
            Self::Standby(command) => message::encode(100_030, command, out),
            Self::Setting(change) => message::encode(100_005, change, out),
            Self::By(caller, inner) => {
                inner.encode_record(out);
                message::encode(100, caller, out);
            }
        }
    }

    /// Reads what [`Command::encode`] of this or any earlier version wrote.
    ///
    /// # Errors
    /// [`Error::CommandVersion`] for a version that is not known, [`Error::CommandMalformed`] for
    /// bytes that are no command.
    pub fn decode(bytes: &[u8]) -> Result<Self, Error> {
        Self::decode_from(bytes.first().copied(), bytes.get(1..).unwrap_or_default(), None)
    }

    /// As [`Command::decode`]; keys and values are slices of `bytes`.
    fn decode_shared(bytes: &Bytes) -> Result<Self, Error> {
        Self::decode_from(bytes.first().copied(), bytes.slice(bytes.len().min(1)..), None)
    }

    /// Decodes a write of keys that lies in `buffer` into slices of that, and a transaction into
    /// the lists of the empty `spare`. `None` for any other command: the store may keep its fields.
    pub(crate) fn decode_in_place(
        bytes: &[u8],
        buffer: &Bytes,
        spare: &mut pb::TxnRequest,
    ) -> Option<Result<Self, Error>> {
        let (version, record) = bytes.split_first()?;
        let outer = buffer.as_ptr_range();
        let inner = record.as_ptr_range();
        let first = record.first().filter(|_| outer.start <= inner.start && inner.end <= outer.end);
        if let Some(put) = first.and_then(|_| plain_put(bytes)) {
            return Some(Ok(Self::Put(put.share(buffer))));
        }
        if let Some(swap) = first.and_then(|_| plain_swap(bytes)) {
            swap.share(buffer, spare);
            return Some(Ok(Self::Txn(std::mem::take(spare))));
        }
        let kind = match *first? {
            PUT_KEY | DELETE_RANGE_KEY => None,
            TXN_KEY => Some(Kind::Txn(std::mem::take(spare))),
            _ => return None,
        };
        Some(Self::decode_from(Some(*version), buffer.slice_ref(record), kind))
    }

    /// `kind` is empty, and of the record's first field.
    fn decode_from(
        version: Option<u8>,
        record: impl Buf,
        kind: Option<Kind>,
    ) -> Result<Self, Error> {
        match version {
            Some(version @ COMMAND_VERSION_FIRST..=COMMAND_VERSION) => {
                Self::decode_record(record, kind).and_then(|command| command.check_version(version))
            }
            other => {
                Err(Error::CommandVersion { found: other.unwrap_or(0), supported: COMMAND_VERSION })
            }
        }
    }

    /// Size of the message behind the version byte, as a client's request is measured against its
    /// limit.
    ///
    /// The whole request counts, not its value (etcd-semantics#request-bytes).
    pub fn record_len(&self) -> usize {
        match self {
            Self::Put(request) => message::encoded_len(4, request),
            Self::DeleteRange(request) => message::encoded_len(5, request),
            Self::Txn(request) => message::encoded_len(6, request),
            Self::Compaction(request) => message::encoded_len(7, request),
            Self::LeaseGrant(request) => message::encoded_len(8, request),
            Self::LeaseRevoke(request) => message::encoded_len(9, request),
            Self::Alarm(request) => message::encoded_len(10, request),
            Self::LeaseCheckpoint(request) => message::encoded_len(11, request),
            Self::MemberDirectories(known) => message::encoded_len(100_000, known),
            Self::Accountable(change) => prost::encoding::bytes::encoded_len(100_004, change),
            Self::MemberInfo(said) => message::encoded_len(100_001, said),
            Self::RaiseLevel(level) => uint32::encoded_len(100_002, &(*level).into()),
            Self::Stores(command) => message::encoded_len(100_003, command),
            Self::Auth(change) => message::encoded_len(100_010, change),
            Self::Sites(command) => prost::encoding::bytes::encoded_len(100_020, command),
            Self::Standby(command) => message::encoded_len(100_030, command),
            Self::Setting(change) => message::encoded_len(100_005, change),
            Self::By(caller, inner) => inner.record_len() + message::encoded_len(100, caller),
        }
    }

    /// Rejects a command encoded with a version older than the one that introduced it.
    fn check_version(self, version: u8) -> Result<Self, Error> {
        if self.version() <= version {
            return Ok(self);
        }
        Err(Error::CommandMalformed { what: format!("version {version} has no such command") })
    }

    fn decode_record(bytes: impl Buf, kind: Option<Kind>) -> Result<Self, Error> {
        let mut record = Record { kind, caller: None };
        record.merge(bytes).map_err(|error| Error::CommandMalformed { what: error.to_string() })?;
        let command = match record.kind {
            Some(Kind::Put(request)) => Ok(Self::Put(request)),
            Some(Kind::DeleteRange(request)) => Ok(Self::DeleteRange(request)),
            Some(Kind::Txn(request)) => Ok(Self::Txn(request)),
            Some(Kind::Compaction(request)) => Ok(Self::Compaction(request)),
            Some(Kind::LeaseGrant(request)) => Ok(Self::LeaseGrant(request)),
            Some(Kind::LeaseRevoke(request)) => Ok(Self::LeaseRevoke(request)),
            Some(Kind::Alarm(request)) => Ok(Self::Alarm(request)),
            Some(Kind::LeaseCheckpoint(request)) => Ok(Self::LeaseCheckpoint(request)),
            Some(Kind::MemberDirectories(known)) => Ok(Self::MemberDirectories(known)),
            Some(Kind::Accountable(change)) => Ok(Self::Accountable(change)),
            Some(Kind::MemberInfo(said)) => Ok(Self::MemberInfo(said)),
            Some(Kind::Setting(change)) => Ok(Self::Setting(change)),
            Some(Kind::RaiseLevel(level)) => match u8::try_from(level) {
                Ok(level) if level > FEATURE_LEVEL_FIRST => Ok(Self::RaiseLevel(level)),
                _ => Err(Error::CommandMalformed {
                    what: format!("no raise leads to level {level}"),
                }),
            },
            Some(Kind::Sites(command)) if !command.is_empty() => Ok(Self::Sites(command)),
            Some(Kind::Auth(command)) if command.change.is_some() => Ok(Self::Auth(command)),
            Some(Kind::Stores(command)) if command.change.is_some() => Ok(Self::Stores(command)),
            Some(Kind::Standby(command)) if command.change.is_some() => Ok(Self::Standby(command)),
            Some(Kind::Auth(_) | Kind::Sites(_) | Kind::Standby(_) | Kind::Stores(_)) | None => {
                Err(Error::CommandMalformed { what: "no known command in it".to_owned() })
            }
        }?;
        Ok(match record.caller {
            Some(caller) => Self::By(caller, Box::new(command)),
            None => command,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemberAttributes, MemberDirectory, auth::AuthChange};

    fn commands() -> Vec<Command> {
        vec![
            Command::Put(pb::PutRequest {
                key: "k".into(),
                value: "v".into(),
                ..Default::default()
            }),
            Command::DeleteRange(pb::DeleteRangeRequest { key: "k".into(), ..Default::default() }),
            Command::Txn(pb::TxnRequest::default()),
            Command::RaiseLevel(3),
            Command::Accountable("change".into()),
            Command::Setting(SettingChange { name: "a".into(), version: 3, value: "b".into() }),
            Command::Stores(StoreCommand { change: Some(crate::StoreChange::Created(3)) }),
            Command::Auth(AuthCommand { change: Some(AuthChange::Enable(false)) }),
            Command::By(Caller::default(), Box::new(Command::Txn(pb::TxnRequest::default()))),
            Command::Compaction(pb::CompactionRequest { revision: 3, physical: true }),
            Command::LeaseGrant(pb::LeaseGrantRequest { ttl: 5, id: -7 }),
            Command::LeaseRevoke(pb::LeaseRevokeRequest { id: 7 }),
            Command::LeaseCheckpoint(pb::LeaseCheckpointRequest {
                checkpoints: vec![pb::LeaseCheckpoint { id: 7, remaining_ttl: 2 }],
            }),
            Command::Alarm(pb::AlarmRequest { action: 1, member_id: 9, alarm: 1 }),
            Command::MemberDirectories(MemberDirectories {
                members: vec![MemberDirectory { member: 9, directory: u64::MAX }],
            }),
            Command::MemberInfo(MemberInfo {
                id: 9,
                peer_urls: vec!["http://a:2380".into()],
                attributes: Some(MemberAttributes { name: "a".into(), client_urls: vec![] }),
                votes_when_ready: true,
                is_gone: false,
                is_back: true,
            }),
        ]
    }

    #[test]
    fn every_command_survives_its_encoding() {
        for command in commands() {
            let bytes = command.encode();
            assert_eq!(bytes.len(), 1 + command.record_len());
            assert_eq!(bytes.first(), Some(&command.version()));
            assert_eq!(Command::decode(&bytes).unwrap(), command);
            let mut bytes = bytes.to_vec();
            bytes[0] = command.version() - 1;
            assert!(Command::decode(&bytes).is_err(), "in a version that has it not: {command:?}");
        }
    }

    #[test]
    fn the_version_that_a_command_needs_is_told_without_applying_it() {
        for command in commands() {
            assert_eq!(Command::version_of(&command.encode()), Some(command.version()));
        }
        let of = |bytes: &'static [u8]| Command::version_of(&Bytes::from_static(bytes));
        assert_eq!(of(&[10, 1, 2, 3]), Some(10));
        for garbage in [&[][..], &[0], &[1], &[1, 0x22, 0xff]] {
            assert_eq!(of(garbage), None, "{garbage:?}");
        }
    }

    #[test]
    fn shortcuts_agree_with_the_decoder_on_damaged_transactions() {
        use pb::request_op::Request;
        let op = |request| pb::RequestOp { request: Some(request) };
        let put = op(Request::RequestPut(pb::PutRequest { key: "k".into(), ..<_>::default() }));
        let inner = pb::TxnRequest { failure: vec![put.clone()], ..<_>::default() };
        let whole = Command::Txn(pb::TxnRequest {
            compare: vec![pb::Compare { key: "c".into(), ..<_>::default() }; 2],
            success: vec![put.clone(), op(Request::RequestTxn(inner)), put],
            failure: vec![op(Request::RequestRange(pb::RangeRequest::default()))],
        })
        .encode();
        assert_shortcuts_agree(&whole);
    }

    #[test]
    fn shortcuts_agree_with_the_decoder_on_damaged_puts() {
        let put = pb::PutRequest { key: "key".into(), value: "value".into(), ..<_>::default() };
        for (lease, prev_kv) in [(0, false), (300, false), (-1, false), (7, true)] {
            let put = Command::Put(pb::PutRequest { lease, prev_kv, ..put.clone() });
            assert_eq!(plain_put(&put.encode()).is_some(), !prev_kv);
            assert_shortcuts_agree(&put.encode());
            assert_shortcuts_agree(&Command::By(Caller::certified("u"), put.into()).encode());
        }
    }

    #[test]
    fn shortcuts_agree_with_the_decoder_on_damaged_swaps() {
        use pb::{compare::TargetUnion, request_op::Request};
        let op = |request| pb::RequestOp { request: Some(request) };
        for (revision, lease, gets) in [(0, 0, false), (70_000, 0, true), (-1, 300, true)] {
            let put = pb::PutRequest { key: "p".into(), value: "v".into(), ..<_>::default() };
            let get = pb::RangeRequest { key: "g".into(), ..<_>::default() };
            let swap = Command::Txn(pb::TxnRequest {
                compare: vec![pb::Compare {
                    target: pb::compare::CompareTarget::Mod.into(),
                    key: "c".into(),
                    target_union: Some(TargetUnion::ModRevision(revision)),
                    ..<_>::default()
                }],
                success: vec![op(Request::RequestPut(pb::PutRequest { lease, ..put }))],
                failure: gets.then(|| op(Request::RequestRange(get))).into_iter().collect(),
            });
            assert!(plain_swap(&swap.encode()).is_some());
            assert_shortcuts_agree(&swap.encode());
            assert_shortcuts_agree(&Command::By(Caller::certified("u"), swap.into()).encode());
        }
    }

    /// Tries every value at every position of an encoded command.
    fn assert_shortcuts_agree(whole: &Bytes) {
        for (at, byte) in (0..whole.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut bytes = whole.to_vec();
            bytes[at] = byte;
            let decoded = Command::decode(&bytes).ok();
            let bytes = Bytes::from(bytes);
            if let Some(in_place) = Command::decode_in_place(&bytes, &bytes, &mut <_>::default()) {
                assert_eq!(in_place.ok(), decoded);
            }
            assert!(at == 0 || Command::version_of(&bytes) == decoded.map(|it| it.version()));
        }
        let elsewhere = Bytes::copy_from_slice(whole);
        assert!(Command::decode_in_place(whole, &elsewhere, &mut <_>::default()).is_none());
    }

    #[test]
    fn unknown_versions_and_garbage_are_errors() {
        assert!(matches!(Command::decode(&[]), Err(Error::CommandVersion { found: 0, .. })));
        assert!(matches!(Command::decode(&[10, 1]), Err(Error::CommandVersion { found: 10, .. })));
        assert!(matches!(Command::decode(&[1]), Err(Error::CommandMalformed { .. })));
        assert!(matches!(Command::decode(&[1, 0x22, 0xff]), Err(Error::CommandMalformed { .. })));
    }
}
