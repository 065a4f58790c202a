//! Estimates, before a command is proposed, how much the state machine will scan, read and write
//! for it.
//!
//! Every member applies a command atomically, and it blocks all others. Comparisons and ranges over
//! many keys are the slow part, so the keys that they will visit are counted beforehand. An
//! operation that scans the same keys again also pays for old versions and tombstones that no
//! compaction has removed yet. A small command may also name large values, to be compared, returned
//! in the reply, or rewritten (`ignore_value`), so their bytes are counted too. Counting runs over
//! the newest state, in slices, and stops at a bound. The estimate can become stale, so it is used
//! only at admission, never when the command is applied.
//!
//! Deleting each key once is unavoidable work. So is one scan over tombstones: a lock asks for the
//! oldest key of its prefix, where thousands may have been created and deleted. These count only as
//! [steps](Cost::steps), which never cause a refusal. Where only ranges scan, runs of deleted keys
//! that an earlier scan has recorded are skipped here as they are in apply, and cost nothing.

mod light;
mod own_puts;
pub(crate) mod work;

use std::ops::{AddAssign, ControlFlow};

use bytes::Bytes;
use quorate_etcd_proto::etcdserverpb::{
    self as pb, RequestOp, compare::CompareTarget, request_op::Request,
};

pub use self::light::is_costly;
use crate::{
    Budget, Command, KeyRange, ReadError, Reader,
    budget::BYTES_PER_STEP,
    check::coverage::{Coverage, Segment},
    mvcc::index::{IndexRange, Pause, Scan},
    read::range::RangeWork,
};

/// The cost of reading a pair, on top of visiting its key.
const READ_KEYS: u64 = 8;
/// The number of earlier reads that are searched for an identical one.
const SAME_READS: usize = 8;

/// The cost of a command, on top of its own size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// Keys visited by comparisons, ranges and repeated deletions over many keys, plus the old
    /// versions and tombstones that they visit again. A key whose value is read counts several
    /// times, and 512 compared bytes count as a key. Otherwise a single-key operation counts
    /// nothing.
    pub keys: u64,
    /// Steps of a [`Budget`] for one scan of the keys in its ranges, including deletions. The
    /// bound on steps stops only the counting of deletions.
    pub steps: u64,
    /// Bytes of the pairs in the reply: the stored ones, or those that the command puts itself if
    /// they are more. A sum would count an overwritten pair twice.
    pub reply_bytes: u64,
    /// Bytes of the pairs that are written again with their old value.
    pub kept_bytes: u64,
    /// The number of such pairs. Each may have grown by the time it is written.
    pub kept_pairs: u64,
    /// Whether the reply returns several pairs that the command deletes or replaces. They are
    /// returned however large they are when it is applied, so the reply may exceed `reply_bytes`.
    pub tells_gone: bool,
}

impl Cost {
    fn exceeds(&self, most: &Self) -> bool {
        self.keys > most.keys
            || self.reply_bytes > most.reply_bytes
            || self.kept_bytes > most.kept_bytes
    }
}

/// Computes a command's cost, slice by slice.
#[derive(Debug)]
pub struct LongCost {
    reader: Reader,
    ranges: Vec<Counted>,
    reads: Vec<Read>,
    /// Bytes that the reply has of the command's own puts.
    own_bytes: u64,
    scan: Option<Scan>,
    read: Option<RangeWork>,
    cost: Cost,
    most: Cost,
}

/// The pairs that a command reads. Both branches of a transaction count, since it is not yet known
/// which one runs.
#[derive(Debug, Default)]
struct Named {
    reads: Vec<Read>,
    /// Keys whose deleted or replaced pairs are returned; a range counts as two.
    gone: usize,
}

/// For each key: the comparisons and ranges over many keys that scan it, their cost for it, the
/// deletions of ranges that scan it, and the comparisons alone.
type Scans<'a> = Coverage<&'a [u8], 4>;

/// A range of keys that is scanned.
#[derive(Debug)]
struct Counted {
    index_range: IndexRange,
    /// The number of scans of the range after the first.
    again: u64,
    /// The cost per key, summed over all operations that scan it.
    each: u64,
    /// Only ranges scan it. A comparison or a deletion passes every deleted key.
    skips_deleted: bool,
}

impl Counted {
    fn of(segment: &Segment<&[u8], 4>) -> Option<Self> {
        let [reads, read_cost, deletions, comparisons] = segment.weights.map(i64::unsigned_abs);
        let repeated_deletions = deletions.saturating_sub(1);
        Some(Self {
            index_range: IndexRange::between(segment.from, segment.to)?,
            again: reads.saturating_sub(1) + repeated_deletions,
            each: read_cost + repeated_deletions,
            skips_deleted: deletions + comparisons == 0,
        })
    }
}

/// Pairs that are read.
#[derive(Debug)]
struct Read {
    range: pb::RangeRequest,
    uses: Uses,
    /// The [cost per key](Counted::each), if this read also counts the keys of its range.
    each: Option<u64>,
}

/// The number of times that pairs are read, by purpose.
#[derive(Clone, Copy, Debug, Default)]
struct Uses {
    /// To be in the reply.
    told: u64,
    /// To be written again.
    kept: u64,
    /// To be compared.
    compared: u64,
}

impl Uses {
    const TOLD: Self = Self { told: 1, kept: 0, compared: 0 };
    const COMPARED: Self = Self { told: 0, kept: 0, compared: 1 };
}

impl AddAssign for Uses {
    fn add_assign(&mut self, other: Self) {
        self.told += other.told;
        self.kept += other.kept;
        self.compared += other.compared;
    }
}

impl LongCost {
    /// Continues within `budget`. Returns the cost once it is known or exceeds the bound.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn advance(&mut self, budget: &mut Budget) -> Result<Option<Cost>, ReadError> {
        loop {
            if !self.ranges.is_empty() {
                self.count_keys(budget)?;
            } else if !self.reads.is_empty() {
                self.count_bytes(budget)?;
            }
            let is_whole = self.ranges.is_empty() && self.reads.is_empty();
            if is_whole || self.cost.exceeds(&self.most) {
                let reply_bytes = self.cost.reply_bytes.max(self.own_bytes);
                return Ok(Some(Cost { reply_bytes, ..self.cost }));
            }
            if budget.is_spent() {
                return Ok(None);
            }
        }
    }

    /// Bytes that it holds, roughly.
    pub fn held_bytes(&self) -> usize {
        self.read.as_ref().map_or(0, RangeWork::held_bytes)
    }

    /// Continues counting the keys of one range.
    fn count_keys(&mut self, budget: &mut Budget) -> Result<(), ReadError> {
        let Some(counted) = self.ranges.last() else { return Ok(()) };
        let revision = self.reader.revision();
        let scan = self.scan.get_or_insert_with(|| Scan::new(&counted.index_range, revision));
        let mut found = 0;
        let steps = budget.left();
        let read_view = self.reader.read_view();
        let counts = read_view.counts.filter(|_| counted.skips_deleted);
        let pause = scan.advance(read_view.view, counts, budget, &mut |_, _| {
            found += 1;
            Ok(ControlFlow::Continue(()))
        })?;
        let steps = (steps - budget.left()) as u64;
        self.cost.steps += steps;
        self.cost.keys += found * counted.each + steps.saturating_sub(found) * counted.again;
        if pause == Pause::Ended || (counted.each == 0 && self.cost.steps >= self.most.steps) {
            self.scan = None;
            self.ranges.pop();
            // A range without keys takes no step, and there may be thousands.
            budget.spend_lookup(0);
        }
        Ok(())
    }

    /// Continues measuring the pairs of one read, without keeping them.
    fn count_bytes(&mut self, budget: &mut Budget) -> Result<(), ReadError> {
        let Some(Read { range, uses, each }) = self.reads.last() else { return Ok(()) };
        let read_view = self.reader.read_view();
        let work = match self.read.take().map_or_else(|| RangeWork::new(&read_view, range), Ok) {
            Ok(work) => self.read.insert(work),
            // It will be refused.
            Err(ReadError::Request(_)) => {
                self.reads.pop();
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let before = work.bytes() as u64;
        let keys_before = work.count();
        let steps_before = budget.left();
        let is_done = work.advance(&read_view, budget, &mut Vec::new())?.is_some();
        let bytes = (work.bytes() as u64).saturating_sub(before);
        self.cost.reply_bytes += bytes * uses.told;
        self.cost.kept_bytes += bytes * uses.kept;
        self.cost.keys += bytes * uses.compared / BYTES_PER_STEP as u64;
        if let Some(each) = each {
            self.cost.steps += (steps_before - budget.left()) as u64;
            self.cost.keys += (work.count() - keys_before).unsigned_abs() * each;
        }
        if is_done {
            self.read = None;
            self.reads.pop();
            budget.spend_lookup(0);
        }
        Ok(())
    }
}

impl Reader {
    /// Starts computing a command's cost, up to `most`.
    pub fn long_cost(self, command: &Command, most: Cost) -> LongCost {
        let (mut named, scans) = Named::by(command);
        let ranges = scans.into_segments().filter_map(|it| Counted::of(&it));
        let ranges = ranges.filter(|range| !named.counts_by_read(range)).collect();
        let own = own_puts::read_by(command);
        let kept_pairs = named.reads.iter().map(|read| read.uses.kept).sum();
        let cost =
            Cost { keys: own.keys, kept_pairs, tells_gone: named.gone > 1, ..Cost::default() };
        LongCost {
            reader: self,
            ranges,
            reads: named.reads,
            own_bytes: own.bytes,
            scan: None,
            read: None,
            cost,
            most,
        }
    }
}

impl Named {
    fn by(command: &Command) -> (Self, Scans<'_>) {
        let mut named = Self::default();
        let mut scans = Scans::new();
        let command = command.without_caller();
        if let Command::Put(put) = command {
            named.put(put);
        } else if let Command::DeleteRange(delete) = command {
            named.delete(delete, &mut scans);
        } else if let Command::Txn(txn) = command {
            named.txn(txn, &mut scans);
        }
        (named, scans)
    }

    /// Lets a read of exactly these keys count them, which saves a scan. Returns whether there is
    /// one.
    fn counts_by_read(&mut self, counted: &Counted) -> bool {
        let is_same = |Read { range, .. }: &&mut Read| {
            let keys = KeyRange::new(&range.key, &range.range_end);
            range.revision <= 0
                && keys.single().is_none()
                && IndexRange::new(keys) == counted.index_range
        };
        let is_scanned_once = counted.skips_deleted && counted.again == 0;
        let same = self.reads.iter_mut().take(SAME_READS).filter(|_| is_scanned_once).find(is_same);
        same.map(|read| read.each = Some(counted.each)).is_some()
    }

    fn txn<'a>(&mut self, request: &'a pb::TxnRequest, scans: &mut Scans<'a>) {
        for compare in &request.compare {
            let by_value = compare.target == CompareTarget::Value as i32;
            let each = if by_value { READ_KEYS } else { 1 };
            add_scan(scans, &compare.key, &compare.range_end, [1, each.cast_signed(), 0, 1]);
            if by_value {
                self.read(all_in(&compare.key, &compare.range_end), Uses::COMPARED);
            }
        }
        scans.add_either(self.branch(&request.success), self.branch(&request.failure));
    }

    fn branch<'a>(&mut self, ops: &'a [RequestOp]) -> Scans<'a> {
        let mut scans = Scans::new();
        for RequestOp { request } in ops {
            match request {
                Some(Request::RequestRange(range)) => self.range(range, &mut scans),
                Some(Request::RequestTxn(nested)) => self.txn(nested, &mut scans),
                Some(Request::RequestPut(put)) => self.put(put),
                Some(Request::RequestDeleteRange(delete)) => self.delete(delete, &mut scans),
                None => {}
            }
        }
        scans
    }

    fn range<'a>(&mut self, range: &'a pb::RangeRequest, scans: &mut Scans<'a>) {
        add_scan(scans, &range.key, &range.range_end, [1, cost_per_key(range).cast_signed(), 0, 0]);
        if !range.count_only {
            self.read(range.clone(), Uses::TOLD);
        }
    }

    fn put(&mut self, put: &pb::PutRequest) {
        if put.prev_kv || put.ignore_value {
            let told = put.prev_kv.into();
            let kept = put.ignore_value.into();
            self.gone += usize::from(put.prev_kv);
            self.read(all_in(&put.key, &Bytes::new()), Uses { told, kept, compared: 0 });
        }
    }

    fn delete<'a>(&mut self, delete: &'a pb::DeleteRangeRequest, scans: &mut Scans<'a>) {
        add_scan(scans, &delete.key, &delete.range_end, [0, 0, 1, 0]);
        if delete.prev_kv {
            self.gone += if delete.range_end.is_empty() { 1 } else { 2 };
            self.read(all_in(&delete.key, &delete.range_end), Uses::TOLD);
        }
    }

    fn read(&mut self, range: pb::RangeRequest, uses: Uses) {
        let mut before = self.reads.iter_mut().rev().take(SAME_READS);
        match before.find(|read| read.range == range) {
            Some(same) => same.uses += uses,
            None => self.reads.push(Read { range, uses, each: None }),
        }
    }
}

/// Records a scan. A single key needs none.
fn add_scan<'a>(scans: &mut Scans<'a>, key: &'a [u8], range_end: &'a [u8], weights: [i64; 4]) {
    if !range_end.is_empty() {
        scans.add(KeyRange::new(key, range_end), weights);
    }
}

fn cost_per_key(range: &pb::RangeRequest) -> u64 {
    if range.count_only || range.keys_only || range.limit > 0 { 1 } else { READ_KEYS }
}

/// A range request for every pair between two keys.
fn all_in(key: &Bytes, range_end: &Bytes) -> pb::RangeRequest {
    let key = key.clone();
    let range_end = range_end.clone();
    pb::RangeRequest { key, range_end, ..pb::RangeRequest::default() }
}
