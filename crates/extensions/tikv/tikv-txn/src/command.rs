//! A write as it is stored in the Raft log, and its evaluation.

use bytes::{Buf, Bytes};
use prost::Message;
use quorate_engine::{Error, Staged, Table, View};
use quorate_tikv_proto::kvrpcpb::{Mutation, Op};

use crate::{
    Injection, KeySpan, KvMethod, KvRequest, KvResponse, LockWait,
    cleanup::{delete_range, garbage},
    failure::{Fallible, abort},
    mvcc::{finish, pessimistic, pipelined, prewrite, status},
    raw,
    resolution::PUSH_TAG,
};

/// The first byte of an encoded command.
const FORMAT_VERSION: u8 = 1;

/// The first byte of a command with a [feature of level 5](TxnCommand::level_5_feature). Earlier
/// releases would misread such a command, and refuse this byte.
const LEVEL_5_FORMAT_VERSION: u8 = 2;

/// The rows that one part of a command over a range visits in a table. Only live rows count:
/// tombstones differ between replicas.
const PART_ROWS_MAX: usize = 1024;

/// A part ends with the value or lock that takes its reads over this size.
const SMALL_PART_BYTES: usize = 4 << 20;

/// The values and locks in the response to a write.
pub(crate) const REPLY_BYTES_MAX: usize = 64 << 20;

/// The largest response that a write gets before its leader has set memory aside for it.
const UNRESERVED_REPLY_BYTES_MAX: usize = 64 << 10;

/// A command's effect on the size of its region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Growth {
    /// It removes data, or ends or keeps up a transaction that has begun.
    Releases,
    /// It takes locks or marks keys as deleted, as a transaction must before space is freed.
    Marks,
    /// It stores values.
    Stores,
}

/// A checked request without its context, and the values that the leader adds to make it
/// deterministic.
#[derive(Clone, Debug, PartialEq)]
pub struct TxnCommand {
    pub(crate) header: CommandHeader,
    pub(crate) request: KvRequest,
    /// The client's `resource_group_tag`. Only the leader has it.
    pub(crate) tag: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct CommandHeader {
    #[prost(uint32, tag = "1")]
    pub(crate) method: u32,
    #[prost(bool, tag = "2")]
    pub(crate) is_v2: bool,
    /// Unix time, for TTLs.
    #[prost(uint64, tag = "3")]
    pub(crate) now_ms: u64,
    /// No read above it had begun when the leader locked the prewrite's keys in memory.
    #[prost(uint64, tag = "4")]
    pub(crate) max_ts: u64,
    /// The region key at which this part of a command over a range begins.
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) resume_key: Bytes,
    /// A `KvGC` that removes expired raw keys in place of old versions.
    #[prost(bool, tag = "6")]
    pub(crate) expires_raw_keys: bool,
    /// The leader has set memory aside for a large response. It changes nothing that is stored.
    #[prost(bool, tag = "7")]
    pub(crate) is_reply_reserved: bool,
    /// A `CheckTxnStatus` also pushes a lock without a `min_commit_ts`. From feature level 7.
    #[prost(bool, tag = "8")]
    pub(crate) pushes_any_lock: bool,
    /// A part also ends by its bytes. From feature level 5: an earlier release would go further.
    #[prost(bool, tag = "15")]
    pub(crate) has_small_parts: bool,
}

impl CommandHeader {
    /// Whether a part that has read `bytes` ends here.
    pub(crate) fn is_part_full(&self, bytes: usize) -> bool {
        self.has_small_parts && bytes > SMALL_PART_BYTES
    }
}

/// An error in decoding a [`TxnCommand`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CommandDecodeError {
    /// There are no bytes.
    #[error("the command is empty")]
    Empty,
    /// A later release wrote it.
    #[error(
        "the command has format version {0}; this release reads versions up to {LEVEL_5_FORMAT_VERSION}"
    )]
    Version(u8),
    /// Its method is unknown, or is a read.
    #[error("the command has method {0}, which is not a write")]
    Method(u32),
    /// It is no valid protobuf.
    #[error("the command is malformed")]
    Malformed(#[from] prost::DecodeError),
}

/// The result of a command.
#[derive(Clone, Debug)]
pub struct TxnReply {
    /// The client's answer, unless there is a `next` part or the leader lets it wait.
    pub response: KvResponse,
    /// The clients' keys whose locks were removed.
    pub released: Vec<Bytes>,
    /// The lock that a pessimistic lock request is willing to wait for.
    pub blocked: Option<LockWait>,
    /// The rest of a command over a range, with its resume key.
    pub next: Option<TxnCommand>,
    /// The size of a response that was [withheld](Self::withhold_if_large).
    pub withheld_bytes: Option<usize>,
}

impl TxnReply {
    /// Drops a large response for which no memory is set aside, so that a round of small commands
    /// cannot hold gigabytes of stored values and locks. The leader then
    /// [reserves](TxnCommand::reserve_reply) it, and proposes the command again.
    ///
    /// That is safe because clients may repeat these commands too. The one that they may not, a
    /// swap that succeeded, answers with bytes of its own request.
    pub fn withhold_if_large(&mut self, command: &TxnCommand) {
        let has_swapped = matches!(&self.response, KvResponse::RawCas(swap) if swap.succeed);
        let bytes = self.response.encoded_len();
        if bytes > UNRESERVED_REPLY_BYTES_MAX && !command.header.is_reply_reserved && !has_swapped {
            self.response = command.request.method().refusal("the response was withheld");
            (self.blocked, self.withheld_bytes) = (None, Some(bytes));
        }
    }
}

impl TxnCommand {
    pub(crate) fn new(request: KvRequest, is_v2: bool, now_ms: u64) -> Self {
        let method = request.method().number();
        let header = CommandHeader { method, is_v2, now_ms, ..Default::default() };
        Self { header, request, tag: Bytes::new() }
    }

    /// The client's request, without its context.
    pub fn request(&self) -> &KvRequest {
        &self.request
    }

    /// The client's label of the request, for [`LockWait::tag`].
    pub fn tag(&self) -> &Bytes {
        &self.tag
    }

    /// The feature for which it must not be proposed below feature level 5.
    #[expect(clippy::wildcard_enum_match_arm, reason = "level 4 has all of the others")]
    pub fn level_5_feature(&self) -> Option<&'static str> {
        let shared = |mutations: &[Mutation]| {
            let is_shared =
                |it: &Mutation| matches!(it.op(), Op::SharedLock | Op::SharedPessimisticLock);
            mutations.iter().any(is_shared).then_some("a shared lock")
        };
        let empty = |key: &Bytes| key.is_empty().then_some("the empty raw key");
        match &self.request {
            KvRequest::Flush(_) => Some("a pipelined transaction"),
            KvRequest::Prewrite(it) => shared(&it.mutations),
            KvRequest::PessimisticLock(it) => shared(&it.mutations),
            KvRequest::RawCas(it) if it.delete => Some("compare-and-delete"),
            KvRequest::RawCas(it) => empty(&it.key),
            KvRequest::RawPut(it) => empty(&it.key),
            KvRequest::RawBatchPut(it) => it.pairs.iter().find_map(|pair| empty(&pair.key)),
            _ => None,
        }
    }

    /// Whether it is a prewrite with async commit or one-phase commit.
    pub fn needs_max_ts(&self) -> bool {
        matches!(&self.request, KvRequest::Prewrite(it) if it.use_async_commit || it.try_one_pc)
    }

    /// Whether it may store a raw key that expires.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other request has a TTL")]
    pub fn sets_ttl(&self) -> bool {
        match &self.request {
            KvRequest::RawPut(put) => put.ttl != 0,
            KvRequest::RawCas(swap) => swap.ttl != 0,
            KvRequest::RawBatchPut(put) => put.ttl != 0 || put.ttls.iter().any(|ttl| *ttl != 0),
            _ => false,
        }
    }

    /// Lets the command have a response of any size.
    pub fn reserve_reply(&mut self) {
        self.header.is_reply_reserved = true;
    }

    /// Bounds the parts of a command over a range in bytes as well as in rows.
    pub fn use_small_parts(&mut self) {
        use KvMethod::{Gc, PessimisticRollback, ResolveLock};
        self.header.has_small_parts =
            matches!(self.request.method(), Gc | PessimisticRollback | ResolveLock);
    }

    /// Makes the status check of an overdue backup push a live transaction, which it would roll
    /// back otherwise. Replicas below feature level 7 would not push.
    pub fn honour_push_tag(&mut self) {
        if let KvRequest::CheckTxnStatus(request) = &mut self.request
            && self.tag == PUSH_TAG
        {
            self.header.pushes_any_lock = true;
            // No lock has expired at this time.
            request.current_ts = 0;
        }
    }

    /// Whether [`Self::encode`]'s bytes are those of a `KvGC`, without decoding them.
    pub fn is_encoded_gc(bytes: &[u8]) -> bool {
        let mut rest = bytes.get(1..).unwrap_or_default();
        // The header's length, and the key and the value of its first field.
        let [_, _, method] = [(); 3].map(|()| prost::encoding::decode_varint(&mut rest).ok());
        method == Some(KvMethod::Gc.number().into())
    }

    /// Whether it writes without reading stored rows, so that its own size bounds its work.
    pub fn is_blind(&self) -> bool {
        use KvMethod::{RawBatchDelete, RawBatchPut, RawDelete, RawPut};
        matches!(self.request.method(), RawPut | RawBatchPut | RawDelete | RawBatchDelete)
    }

    /// The command's effect on the size of its region.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other request stores values or locks")]
    pub fn growth(&self) -> Growth {
        let stores = |mutation: &Mutation| matches!(mutation.op(), Op::Put | Op::Insert);
        match &self.request {
            KvRequest::RawCas(swap) if swap.delete => Growth::Releases,
            KvRequest::RawPut(_) | KvRequest::RawBatchPut(_) | KvRequest::RawCas(_) => {
                Growth::Stores
            }
            KvRequest::Prewrite(it) if it.mutations.iter().any(stores) => Growth::Stores,
            KvRequest::Flush(it) if it.mutations.iter().any(stores) => Growth::Stores,
            KvRequest::Prewrite(_) | KvRequest::Flush(_) | KvRequest::PessimisticLock(_) => {
                Growth::Marks
            }
            _ => Growth::Releases,
        }
    }

    /// The region keys of an `UnsafeDestroyRange`.
    pub fn destroyed_span(&self) -> Option<KeySpan> {
        let KvRequest::UnsafeDestroyRange(destroy) = &self.request else { return None };
        Some(KeySpan::encoded(&destroy.start_key, &destroy.end_key))
    }

    /// Refuses new locks of a transaction that started below `safe_point`, whose conflicts and
    /// rollbacks may have been collected, and a `KvGC` above it.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other request creates a lock")]
    pub fn check_safe_point(&self, safe_point: u64) -> Result<(), Box<KvResponse>> {
        let method = self.request.method();
        match &self.request {
            KvRequest::Gc(gc) if gc.safe_point > safe_point => {
                let reason = format!("{} is above the GC safe point {safe_point}", gc.safe_point);
                Err(Box::new(method.refusal(reason)))
            }
            KvRequest::Flush(it) => garbage::retained(method, it.start_ts, safe_point),
            KvRequest::Prewrite(it) => garbage::retained(method, it.start_version, safe_point),
            KvRequest::PessimisticLock(it) => {
                garbage::retained(method, it.start_version, safe_point)
            }
            _ => Ok(()),
        }
    }

    /// The bytes for the log.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.encoded_len());
        self.encode_into(&mut bytes);
        bytes
    }

    /// Appends [`Self::encode`]'s bytes to `buffer`.
    pub fn encode_into(&self, buffer: &mut Vec<u8>) {
        buffer.push(self.level_5_feature().map_or(FORMAT_VERSION, |_| LEVEL_5_FORMAT_VERSION));
        prost::encoding::encode_varint(self.header.encoded_len() as u64, buffer);
        self.header.encode_raw(buffer);
        self.request.encode(buffer);
    }

    /// The length of [`Self::encode`]'s bytes.
    pub fn encoded_len(&self) -> usize {
        let header_bytes = self.header.encoded_len();
        1 + prost::length_delimiter_len(header_bytes) + header_bytes + self.request.encoded_len()
    }

    /// Reads [`Self::encode`]'s bytes. Keys and values share their buffer.
    pub fn decode(mut bytes: Bytes) -> Result<Self, CommandDecodeError> {
        let version = bytes.try_get_u8().map_err(|_| CommandDecodeError::Empty)?;
        if ![FORMAT_VERSION, LEVEL_5_FORMAT_VERSION].contains(&version) {
            return Err(CommandDecodeError::Version(version));
        }
        let header = CommandHeader::decode_length_delimited(&mut bytes)?;
        let method = KvMethod::from_number(header.method).filter(|method| !method.is_read());
        let request = method.ok_or(CommandDecodeError::Method(header.method))?.decode(bytes)?;
        Ok(Self { header, request, tag: Bytes::new() })
    }
}

/// Evaluates `command` in the region `range`. A command that fails changes nothing.
///
/// # Errors
/// Only the engine's, after which the replica must stop.
pub fn apply(command: &TxnCommand, range: &KeySpan, state: &mut Staged) -> Result<TxnReply, Error> {
    apply_with(Injection::default(), command, range, state)
}

/// As [`apply`], with an injected bug.
pub fn apply_with(
    bugs: Injection,
    command: &TxnCommand,
    range: &KeySpan,
    state: &mut Staged,
) -> Result<TxnReply, Error> {
    let header = &command.header;
    let mut step = Evaluation { view: &*state, range, header, bugs, changes: Changes::default() };
    let (response, changes) = match step.evaluate(&command.request) {
        Ok(response) => (response, step.changes),
        Err(failure) => (failure.respond(command.request.method())?, Changes::default()),
    };
    for (table, key, value) in changes.rows {
        match value {
            Some((head, value)) => state.put_parts(table, &key, &[head, &value], 0),
            None => state.delete(table, key),
        }
    }
    let next = changes.resume_key.map(|resume_key| TxnCommand {
        header: CommandHeader { resume_key, ..header.clone() },
        ..command.clone()
    });
    let blocked = LockWait::of(&command.request, &response, changes.met_shared_lock);
    Ok(TxnReply { response, released: changes.released, blocked, next, withheld_bytes: None })
}

/// One command being evaluated. It reads the state before the command, never its own changes.
pub(crate) struct Evaluation<'a> {
    pub(crate) view: &'a dyn View,
    pub(crate) range: &'a KeySpan,
    pub(crate) header: &'a CommandHeader,
    pub(crate) bugs: Injection,
    pub(crate) changes: Changes,
}

/// The content of a row, in two parts.
type RowParts = (&'static [u8], Bytes);

/// The changes that a command makes if it succeeds.
#[derive(Default)]
pub(crate) struct Changes {
    rows: Vec<(Table, Bytes, Option<RowParts>)>,
    pub(crate) released: Vec<Bytes>,
    /// A lock request was blocked by a shared lock.
    pub(crate) met_shared_lock: bool,
    pub(crate) resume_key: Option<Bytes>,
}

impl Changes {
    pub(crate) fn put(&mut self, table: Table, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.rows.push((table, key.into(), Some((&[], value.into()))));
    }

    /// Puts `head` and then `value`, which is not copied until the row is staged.
    pub(crate) fn put_behind(
        &mut self,
        table: Table,
        key: Bytes,
        head: &'static [u8],
        value: Bytes,
    ) {
        self.rows.push((table, key, Some((head, value))));
    }

    pub(crate) fn delete(&mut self, table: Table, key: impl Into<Bytes>) {
        self.rows.push((table, key.into(), None));
    }
}

impl Evaluation<'_> {
    /// The most rows that this part visits in a table.
    pub(crate) fn rows_max(&self) -> usize {
        self.bugs.part_rows().unwrap_or(PART_ROWS_MAX)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are reads")]
    fn evaluate(&mut self, request: &KvRequest) -> Fallible<KvResponse> {
        match request {
            KvRequest::Prewrite(it) => return prewrite::prewrite(self, it).map(Into::into),
            KvRequest::PessimisticLock(it) => return pessimistic::lock(self, it).map(Into::into),
            KvRequest::Flush(it) => return pipelined::flush(self, it).map(Into::into),
            KvRequest::Commit(it) => return finish::commit(self, it).map(Into::into),
            KvRequest::Cleanup(it) => return status::cleanup(self, it).map(Into::into),
            KvRequest::CheckTxnStatus(it) => return status::primary(self, it).map(Into::into),
            KvRequest::CheckSecondaryLocks(it) => {
                return status::secondaries(self, it).map(Into::into);
            }
            KvRequest::TxnHeartBeat(it) => return status::heartbeat(self, it).map(Into::into),
            KvRequest::RawCas(it) => return raw::compare_and_swap(self, it).map(Into::into),
            KvRequest::PessimisticRollback(it) => pessimistic::rollback(self, it)?,
            KvRequest::BatchRollback(it) => finish::rollback(self, it)?,
            KvRequest::ResolveLock(it) => finish::resolve(self, it)?,
            KvRequest::Gc(_) if self.header.expires_raw_keys => garbage::expire(self)?,
            KvRequest::Gc(it) => garbage::collect(self, it.safe_point)?,
            KvRequest::DeleteRange(_)
            | KvRequest::UnsafeDestroyRange(_)
            | KvRequest::RawDeleteRange(_) => delete_range::delete(self, request)?,
            KvRequest::RawPut(it) => raw::put(self, &it.cf, &it.key, &it.value, it.ttl)?,
            KvRequest::RawBatchPut(it) => raw::batch_put(self, it)?,
            KvRequest::RawDelete(it) => raw::delete(self, &it.cf, std::slice::from_ref(&it.key))?,
            KvRequest::RawBatchDelete(it) => raw::delete(self, &it.cf, &it.keys)?,
            _ => return Err(abort("a read is no command").into()),
        }
        Ok(request.method().success())
    }
}
