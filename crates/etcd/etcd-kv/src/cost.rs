//! What a command makes the state machine look at, read and write, told before it is proposed.
//!
//! A command is carried out whole, by every member, while everybody waits. Comparisons and ranges over many keys are what takes
//! long in it, so what they will pass is counted beforehand: keys, and whatever passes the same keys again also pays for old versions
//! and deletions that no compaction has removed yet. And a few bytes of it may name large values: to be compared, to be told in the reply, or to be written again
//! (`ignore_value`). So the bytes of those are counted, too. All is counted over the newest state, in slices, and no further
//! than to a bound. The count is of the moment: what is decided by it is decided at the door, and never when the command is
//! carried out. What a transaction reads of its own puts is not in it.
//!
//! One deletion of each key takes its time and has to be. So does one look at what is gone: a lock asks for the oldest key of its
//! prefix, where thousands may have come and gone. Those are only [steps](Cost::steps), for which nothing is refused.

use std::ops::{AddAssign, ControlFlow};

use bytes::Bytes;
use quorate_etcd_proto::etcdserverpb::{
    self as pb, RequestOp, compare::CompareTarget, request_op::Request,
};

use crate::{
    Budget, Command, KeyRange, ReadError, Reader,
    budget::BYTES_PER_STEP,
    index::{IndexRange, Pause, Scan},
    range::RangeWork,
};

/// What reading a pair costs beside passing its key.
const READ_KEYS: u64 = 8;
/// Among how many reads before it one is looked for that reads the same.
const SAME_READS: usize = 8;
/// Among how many ranges before it one is looked for that passes the same keys. Behind so many, each counts as if it did.
const PASSED_RANGES: usize = 8;

/// What a command costs beside its own size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// Keys that comparisons, ranges and repeated deletions over many look at, and old versions and deletions that they pass
    /// again. A key whose value is read counts several times, and 512 bytes that are compared count as a key. Beside those,
    /// what names one key counts nothing.
    pub keys: u64,
    /// Steps of a [`Budget`] for passing each of its ranges once, deletions too. Their bound ends only the count of deletions.
    pub steps: u64,
    /// Bytes of the pairs in the reply.
    pub reply_bytes: u64,
    /// Bytes of the pairs that are written again with their old value.
    pub kept_bytes: u64,
    /// How many those are. Each may have grown when it is written.
    pub kept_pairs: u64,
    /// Whether the reply tells several pairs that the command deletes or replaces. It tells them however large they are when it is
    /// carried out, so it may become larger than `reply_bytes`.
    pub tells_gone: bool,
}

impl Cost {
    fn exceeds(&self, most: &Self) -> bool {
        self.keys > most.keys
            || self.reply_bytes > most.reply_bytes
            || self.kept_bytes > most.kept_bytes
    }
}

/// The count of a command's cost, slice by slice.
#[derive(Debug)]
pub struct LongCost {
    reader: Reader,
    named: Named,
    scan: Option<Scan>,
    read: Option<RangeWork>,
    cost: Cost,
    most: Cost,
}

/// What a command names. Both branches of a transaction count: which one is taken is not known yet.
#[derive(Debug, Default)]
struct Named {
    ranges: Vec<Counted>,
    reads: Vec<Read>,
    /// What is passed on the way to an operation, the first of it.
    passed: Vec<(Pass, IndexRange)>,
    /// Keys whose deleted or replaced pairs are told; a range counts as two.
    gone: usize,
}

/// What passes many keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    Look,
    Deletion,
}

/// Keys that are looked at.
#[derive(Debug)]
struct Counted {
    index_range: IndexRange,
    /// How many pass what lies between, behind the first.
    again: u64,
    /// What each of them counts, for all who look at them.
    each: u64,
}

/// Pairs that are read.
#[derive(Debug)]
struct Read {
    range: pb::RangeRequest,
    uses: Uses,
}

/// How often pairs are read, and for what.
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
    /// Goes on within `budget`. Gives the cost, once it is known or is more than the bound.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn advance(&mut self, budget: &mut Budget) -> Result<Option<Cost>, ReadError> {
        loop {
            if !self.named.ranges.is_empty() {
                self.count_keys(budget)?;
            } else if !self.named.reads.is_empty() {
                self.count_bytes(budget)?;
            }
            let is_whole = self.named.ranges.is_empty() && self.named.reads.is_empty();
            if is_whole || self.cost.exceeds(&self.most) {
                return Ok(Some(self.cost));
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

    /// Goes on with the keys of one range.
    fn count_keys(&mut self, budget: &mut Budget) -> Result<(), ReadError> {
        let Some(counted) = self.named.ranges.last() else { return Ok(()) };
        let revision = self.reader.revision();
        let scan = self.scan.get_or_insert_with(|| Scan::new(&counted.index_range, revision));
        let (mut found, steps) = (0, budget.left());
        let pause = scan.advance(&**self.reader.view(), budget, &mut |_, _| {
            found += 1;
            Ok(ControlFlow::Continue(()))
        })?;
        let steps = (steps - budget.left()) as u64;
        self.cost.steps += steps;
        self.cost.keys += found * counted.each + steps.saturating_sub(found) * counted.again;
        if pause == Pause::Ended || (counted.each == 0 && self.cost.steps >= self.most.steps) {
            self.scan = None;
            self.named.ranges.pop();
            // A range without keys takes no step, and there may be thousands.
            budget.spend_lookup(0);
        }
        Ok(())
    }

    /// Goes on with the pairs of one read, and keeps none.
    fn count_bytes(&mut self, budget: &mut Budget) -> Result<(), ReadError> {
        let Some(Read { range, uses }) = self.named.reads.last() else { return Ok(()) };
        let read_view = self.reader.read_view();
        let work = match self.read.take().map_or_else(|| RangeWork::new(&read_view, range), Ok) {
            Ok(work) => self.read.insert(work),
            // It will be refused.
            Err(ReadError::Request(_)) => {
                self.named.reads.pop();
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let before = work.bytes() as u64;
        let is_done = work.advance(&read_view, budget, &mut Vec::new())?.is_some();
        let bytes = (work.bytes() as u64).saturating_sub(before);
        self.cost.reply_bytes += bytes * uses.told;
        self.cost.kept_bytes += bytes * uses.kept;
        self.cost.keys += bytes * uses.compared / BYTES_PER_STEP as u64;
        if is_done {
            self.read = None;
            self.named.reads.pop();
            budget.spend_lookup(0);
        }
        Ok(())
    }
}

impl Reader {
    /// Begins to count what a command costs, up to `most`.
    pub fn long_cost(self, command: &Command, most: Cost) -> LongCost {
        let named = Named::by(command);
        let kept_pairs = named.reads.iter().map(|read| read.uses.kept).sum();
        let cost = Cost { kept_pairs, tells_gone: named.gone > 1, ..Cost::default() };
        LongCost { reader: self, named, scan: None, read: None, cost, most }
    }
}

/// Whether a command may cost more than its own size, one pair in its reply and one that is compared.
pub fn is_costly(command: &Command) -> bool {
    let Named { ranges, reads, .. } = Named::by(command);
    let mut all = Uses::default();
    for read in &reads {
        all += read.uses;
    }
    let reads_one = |read: &Read| read.range.range_end.is_empty();
    let is_light = all.told <= 1 && all.kept == 0 && all.compared <= 1;
    !ranges.is_empty() || !is_light || !reads.iter().all(reads_one)
}

impl Named {
    fn by(command: &Command) -> Self {
        let mut named = Self::default();
        match command {
            Command::Put(put) => named.put(put),
            Command::DeleteRange(delete) => named.delete(delete),
            Command::Txn(txn) => named.txn(txn),
            Command::By(_, inner) => return Self::by(inner),
            Command::Compaction(_)
            | Command::Auth(_)
            | Command::LeaseGrant(_)
            | Command::LeaseRevoke(_)
            | Command::LeaseCheckpoint(_)
            | Command::Alarm(_)
            | Command::RaiseLevel(_)
            | Command::Sites(_)
            | Command::Stores(_)
            | Command::MemberDirectories(_)
            | Command::Accountable(_)
            | Command::MemberInfo(_) => {}
        }
        named
    }

    fn txn(&mut self, request: &pb::TxnRequest) {
        for compare in &request.compare {
            let by_value = compare.target == CompareTarget::Value as i32;
            let each = if by_value { READ_KEYS } else { 1 };
            self.count(&compare.key, &compare.range_end, each);
            if by_value {
                self.read(all_in(&compare.key, &compare.range_end), Uses::COMPARED);
            }
        }
        // Only one of the branches is carried out.
        let before = self.passed.len();
        self.branch(&request.success);
        let passed = self.passed.split_off(before);
        self.branch(&request.failure);
        self.passed.extend(passed);
        self.passed.truncate(PASSED_RANGES);
    }

    fn branch(&mut self, ops: &[RequestOp]) {
        for RequestOp { request } in ops {
            match request {
                Some(Request::RequestRange(range)) => self.range(range),
                Some(Request::RequestTxn(nested)) => self.txn(nested),
                Some(Request::RequestPut(put)) => self.put(put),
                Some(Request::RequestDeleteRange(delete)) => self.delete(delete),
                None => {}
            }
        }
    }

    fn range(&mut self, range: &pb::RangeRequest) {
        let light = range.count_only || range.keys_only || range.limit > 0;
        let each = if light { 1 } else { READ_KEYS };
        self.count(&range.key, &range.range_end, each);
        if !range.count_only {
            self.read(range.clone(), Uses::TOLD);
        }
    }

    fn put(&mut self, put: &pb::PutRequest) {
        if put.prev_kv || put.ignore_value {
            let (told, kept) = (put.prev_kv.into(), put.ignore_value.into());
            self.gone += usize::from(put.prev_kv);
            self.read(all_in(&put.key, &Bytes::new()), Uses { told, kept, compared: 0 });
        }
    }

    fn delete(&mut self, delete: &pb::DeleteRangeRequest) {
        if let Some(index_range) = many(&delete.key, &delete.range_end) {
            let again = self.passes_again(Pass::Deletion, &index_range).into();
            self.look(Counted { index_range, again, each: again });
        }
        if delete.prev_kv {
            self.gone += if delete.range_end.is_empty() { 1 } else { 2 };
            self.read(all_in(&delete.key, &delete.range_end), Uses::TOLD);
        }
    }

    fn count(&mut self, key: &[u8], range_end: &[u8], each: u64) {
        if let Some(index_range) = many(key, range_end) {
            let again = self.passes_again(Pass::Look, &index_range).into();
            self.look(Counted { index_range, again, each });
        }
    }

    /// Whether some of these keys were passed before in the same way. From now on they were.
    fn passes_again(&mut self, pass: Pass, index_range: &IndexRange) -> bool {
        let mut before = self.passed.iter().filter(|(same, _)| *same == pass);
        let is_again = before.any(|(_, passed)| passed.overlaps(index_range));
        if self.passed.len() >= PASSED_RANGES {
            return true;
        }
        self.passed.push((pass, index_range.clone()));
        is_again
    }

    fn look(&mut self, counted: Counted) {
        // Many look at the same keys more often than not.
        match self.ranges.last_mut().filter(|last| last.index_range == counted.index_range) {
            Some(last) => {
                last.again += counted.again;
                last.each += counted.each;
            }
            None => self.ranges.push(counted),
        }
    }

    fn read(&mut self, range: pb::RangeRequest, uses: Uses) {
        let mut before = self.reads.iter_mut().rev().take(SAME_READS);
        match before.find(|read| read.range == range) {
            Some(same) => same.uses += uses,
            None => self.reads.push(Read { range, uses }),
        }
    }
}

/// The keys between two, unless that is one.
fn many(key: &[u8], range_end: &[u8]) -> Option<IndexRange> {
    let key_range = KeyRange::new(key, range_end);
    key_range.single().is_none().then(|| IndexRange::new(key_range))
}

/// The range that gives every pair between two keys.
fn all_in(key: &Bytes, range_end: &Bytes) -> pb::RangeRequest {
    let (key, range_end) = (key.clone(), range_end.clone());
    pb::RangeRequest { key, range_end, ..pb::RangeRequest::default() }
}
