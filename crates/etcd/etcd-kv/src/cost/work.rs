//! The cost of applying a command on every member, for a cluster whose proposer may be Byzantine.
//!
//! [`crate::Cost`] is an estimate made at admission. These counts depend only on the command's
//! bytes and on the stored pairs, never on caches or on the layout of files. So members with the
//! same pairs can refuse a command by them without diverging. Reads made only for a reply are left
//! out: only the proposer makes them.

use std::{
    ops::ControlFlow,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use prost::{
    Message,
    encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field},
};
use quorate_engine::{Direction, KeyBounds, Table, View, Visitor};
use quorate_etcd_proto::etcdserverpb::{self as pb, compare::CompareTarget, request_op::Request};

use crate::{
    Budget, Command, Error, KeyRange, Reader,
    auth::Access,
    check::TXN_DEPTH_MAX,
    cluster::alarm,
    mvcc::{
        index::{self, IndexRange, Scan},
        read_view::{self, ReadView},
    },
    schema::KeyMeta,
};

/// Bytes that cost one step when they are written and hashed.
const WRITTEN_BYTES_PER_STEP: u64 = 128;
/// The minimum cost of a change of users or alarms: it is committed alone, and logged.
const ADMINISTRATION_STEPS: u64 = 1_000;
/// The number of free overlap checks, each between a deletion and another operation.
const OVERLAPS_FREE: u64 = 1 << 10;

/// The inputs that a command's work depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkKind {
    /// Only on its own size, and on the keys that it deletes.
    Fixed,
    /// Also on the size of single values that it compares.
    Values,
    /// On more of the state: ranges, values that it keeps, users or alarms.
    State,
}

/// The work of a command beyond that of its single operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommandWork {
    /// In steps of a [`Budget`].
    pub steps: u64,
    /// Bytes of the pairs that it writes again with their old value.
    pub kept_bytes: u64,
    /// It exceeds the given steps, not counting its largest deletion. Counting stopped there.
    pub is_excessive: bool,
}

impl Command {
    /// Counts the comparisons and operations in an encoded command, at every depth. In a change of
    /// users, or a command that no client sends, every four bytes count as one; in a malformed one,
    /// every byte.
    ///
    /// Nothing is allocated. Decoding takes about 150 bytes for a two-byte operation.
    pub fn operations(bytes: &[u8]) -> usize {
        let count = sum_fields(bytes.get(1..).unwrap_or_default(), &|tag, body| match tag {
            // These have no lists.
            4 | 5 | 7..=10 => Some(1),
            6 => txn_operations(body, TXN_DEPTH_MAX),
            100 => Some(0),
            // Not the body's length: a field in it may run on to the end.
            _ => Some(bytes.len() / 4),
        });
        count.unwrap_or(bytes.len()).max(1)
    }
}

fn txn_operations(txn: &[u8], depth_left: usize) -> Option<usize> {
    // The command will be refused, but only after it was decoded.
    let depth_left = depth_left.checked_sub(1)?;
    let nested =
        |tag, body: &[u8]| if tag == 4 { txn_operations(body, depth_left) } else { Some(0) };
    sum_fields(txn, &|tag, operation| {
        Some(1 + if matches!(tag, 2 | 3) { sum_fields(operation, &nested)? } else { 0 })
    })
}

/// Adds up the counts of a message's length-delimited fields. `None` if it is malformed: the
/// decoder builds a field that overruns its message before it refuses it.
fn sum_fields(mut input: &[u8], count: &dyn Fn(u32, &[u8]) -> Option<usize>) -> Option<usize> {
    let mut sum = 0_usize;
    while !input.is_empty() {
        let (tag, wire_type) = decode_key(&mut input).ok()?;
        if wire_type == WireType::LengthDelimited {
            let length = decode_varint(&mut input).ok()?.try_into().ok()?;
            let (body, rest) = input.split_at_checked(length)?;
            sum = sum.checked_add(count(tag, body)?)?;
            input = rest;
        } else {
            skip_field(wire_type, tag, &mut input, DecodeContext::default()).ok()?;
        }
    }
    Some(sum)
}

impl Reader {
    /// The inputs that [`Reader::work`] would depend on. Takes time linear in the command's size.
    pub fn work_kind(&self, command: &Command) -> WorkKind {
        if let Command::By(caller, inner) = command {
            let has_many = self.auth().has_many_grants(caller);
            return if has_many { WorkKind::State } else { self.work_kind(inner) };
        }
        let mut kind = WorkKind::Fixed;
        let mut shape = Shape::default();
        each_part(command, &mut |part| {
            kind = kind.max(part.kind());
            shape.add(part);
        });
        let is_administration = matches!(command, Command::Auth(_) | Command::Alarm(_));
        if is_administration || shape.overlaps() > OVERLAPS_FREE { WorkKind::State } else { kind }
    }

    /// Counts the work of applying `command` to this state. Both branches of a transaction count.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn work(&self, command: &Command, steps_max: u64) -> Result<CommandWork, Error> {
        let view = WithoutRemovals(&**self.view());
        let read_view =
            ReadView { view: &view, counts: None, pages: None, resident: None, ..self.read_view() };
        let mut meter = Meter { read_view, steps_max, exempt: 0, work: CommandWork::default() };
        let inner = if let Command::By(caller, inner) = command {
            let left = AtomicU64::new(steps_max + 1);
            let check = |access: Access<'_>| access.metered(&left).command(inner);
            // The store reports a refusal when it applies the command.
            let _ = read_view::split::<()>(self.access(Some(caller)).and_then(check))?;
            meter.add(steps_max + 1 - left.load(Relaxed) + self.auth().roles_held(caller));
            inner
        } else {
            command
        };
        if let Command::Auth(_) = inner {
            meter.exempt = ADMINISTRATION_STEPS + self.auth().copy_steps();
            meter.add(meter.exempt);
        } else if let Command::Alarm(_) = inner {
            meter.add(ADMINISTRATION_STEPS + 4 * alarm::all(&view)?.len() as u64);
        }
        meter.parts(inner)?;
        Ok(meter.work)
    }
}

/// A comparison or an operation.
#[derive(Clone, Copy)]
enum Part<'a> {
    Compare(&'a pb::Compare),
    Put(&'a pb::PutRequest),
    Delete(&'a pb::DeleteRangeRequest),
}

impl Part<'_> {
    fn kind(self) -> WorkKind {
        match self {
            Self::Compare(it) if !it.range_end.is_empty() => WorkKind::State,
            Self::Compare(it) if compares_values(it) => WorkKind::Values,
            Self::Put(it) if it.ignore_value => WorkKind::State,
            Self::Delete(it) if !it.range_end.is_empty() => WorkKind::State,
            Self::Compare(_) | Self::Put(_) | Self::Delete(_) => WorkKind::Fixed,
        }
    }
}

fn compares_values(compare: &pb::Compare) -> bool {
    compare.target == CompareTarget::Value as i32
}

fn each_part<'a>(command: &'a Command, visit: &mut dyn FnMut(Part<'a>)) {
    fn of_txn<'a>(txn: &'a pb::TxnRequest, visit: &mut dyn FnMut(Part<'a>)) {
        txn.compare.iter().for_each(|compare| visit(Part::Compare(compare)));
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(Request::RequestPut(put)) => visit(Part::Put(put)),
                Some(Request::RequestDeleteRange(delete)) => visit(Part::Delete(delete)),
                Some(Request::RequestTxn(nested)) => of_txn(nested, visit),
                Some(Request::RequestRange(_)) | None => {}
            }
        }
    }
    if let Command::Put(put) = command {
        visit(Part::Put(put));
    } else if let Command::DeleteRange(delete) = command {
        visit(Part::Delete(delete));
    } else if let Command::Txn(txn) = command {
        of_txn(txn, visit);
    }
}

/// Release 0.2.0 compares each deletion with each other write, and charges for that. Members must
/// agree on the charge, so it stays although the check takes less.
#[derive(Default)]
struct Shape {
    deletions: u64,
    /// Writes; a long key counts several times.
    writes: u64,
}

impl Shape {
    fn add(&mut self, part: Part<'_>) {
        let key_bytes = match part {
            Part::Compare(_) => return,
            Part::Put(put) => put.key.len(),
            Part::Delete(delete) => {
                self.deletions += 1;
                delete.key.len() + delete.range_end.len()
            }
        };
        self.writes += 1 + key_bytes as u64 / 256;
    }

    fn overlaps(&self) -> u64 {
        self.deletions * self.writes
    }
}

struct Meter<'a> {
    read_view: ReadView<'a>,
    steps_max: u64,
    /// The steps of the largest deletion, or of a change of users. They are never refused, since no
    /// smaller request could do the same.
    exempt: u64,
    work: CommandWork,
}

impl Meter<'_> {
    fn add(&mut self, steps: u64) {
        self.work.steps += steps;
        self.work.is_excessive = self.work.steps - self.exempt > self.steps_max;
    }

    fn parts(&mut self, command: &Command) -> Result<(), Error> {
        let mut shape = Shape::default();
        let mut counted = Ok(());
        each_part(command, &mut |part| {
            shape.add(part);
            if counted.is_ok() && !self.work.is_excessive && part.kind() != WorkKind::Fixed {
                counted = self.part(part);
            }
        });
        self.add(shape.overlaps() / 16);
        counted
    }

    fn part(&mut self, part: Part<'_>) -> Result<(), Error> {
        let steps = match part {
            Part::Compare(it) => {
                let left = self.steps_max + 1 - (self.work.steps - self.exempt);
                let range = KeyRange::new(&it.key, &it.range_end);
                self.scan(range, compares_values(it), left.try_into().unwrap_or(usize::MAX))?
            }
            Part::Delete(it) => {
                let steps = self.scan(KeyRange::new(&it.key, &it.range_end), false, usize::MAX)?;
                self.exempt = self.exempt.max(steps);
                steps
            }
            Part::Put(it) => {
                let newest = index::newest(self.read_view.view, &it.key, i64::MAX)?;
                let live = newest.filter(|meta| !meta.tombstone);
                let bytes = live.map_or(Ok(0), |meta| self.pair_bytes(meta))? as u64;
                self.work.kept_bytes += bytes;
                bytes / WRITTEN_BYTES_PER_STEP
            }
        };
        self.add(steps);
        Ok(())
    }

    /// The steps of a pass over `range`, up to `most`.
    fn scan(&self, range: KeyRange<'_>, reads_values: bool, most: usize) -> Result<u64, Error> {
        let mut scan = Scan::metered(&IndexRange::new(range));
        let mut budget = Budget::new(most);
        budget.spend_lookup(0);
        scan.advance(self.read_view.view, None, &mut budget, &mut |found, budget| {
            if reads_values {
                budget.spend_lookup(self.pair_bytes(found.meta()?)?);
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok((most - budget.left()) as u64)
    }

    fn pair_bytes(&self, meta: KeyMeta) -> Result<usize, Error> {
        match meta.pair_bytes {
            0 => Ok(self.read_view.load(meta)?.encoded_len()),
            known => Ok(known),
        }
    }
}

/// Hides the removals that wait for a flush or a compaction of files, which differ between members.
#[derive(Debug)]
struct WithoutRemovals<'a>(&'a dyn View);

impl View for WithoutRemovals<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, quorate_engine::Error> {
        self.0.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), quorate_engine::Error> {
        self.0.scan(table, range, direction, visit)
    }
}
