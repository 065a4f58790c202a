//! Comparisons of transactions.
//!
//! A comparison holds if it holds for every key that it names. If no key matches, a value
//! comparison is always false, and any other compares with 0 (etcd-semantics#compare-missing-key,
//! etcd-semantics#compare-range).
//!
//! Source: etcd `server/etcdserver/txn/txn.go`, `applyCompare`.

use std::{
    cmp::Ordering,
    ops::ControlFlow::{Break, Continue},
};

use bytes::Bytes;
use quorate_etcd_proto::etcdserverpb::{
    self as pb,
    compare::{CompareResult, CompareTarget, TargetUnion},
};

use crate::{
    Budget, Error, KeyRange,
    apply::change::Change,
    mvcc::{
        index::{IndexRange, Pause, Scan},
        read_view::ReadView,
    },
    schema::KeyMeta,
};

/// Whether all of `compares` hold before `change`, which has written nothing yet.
pub(crate) fn all_hold(change: &Change<'_>, compares: &[pb::Compare]) -> Result<bool, Error> {
    for compare in compares {
        // The put that follows a comparison of its key then finds the key in the cache.
        let held = if compare.range_end.is_empty() && compare.target != CompareTarget::Value as i32
        {
            holds(compare, &change.live(&compare.key)?.unwrap_or(KeyMeta::ABSENT), &[])
        } else {
            let read_view = change.read_view();
            let mut whole = Budget::unlimited();
            CompareWork::default().one(&read_view, compare, &mut whole)? == Some(true)
        };
        if !held {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Evaluates comparisons slice by slice. Every call must see the same view and the same
/// comparisons.
#[derive(Debug, Default)]
pub(crate) struct CompareWork {
    /// The number of comparisons that have held so far.
    held: usize,
    /// The scan of the next comparison, once started, and whether it has found a key.
    scan: Option<(Scan, bool)>,
}

impl CompareWork {
    /// Continues within `budget`. Returns whether all hold, once that is known.
    pub(crate) fn advance(
        &mut self,
        read_view: &ReadView<'_>,
        compares: &[pb::Compare],
        budget: &mut Budget,
    ) -> Result<Option<bool>, Error> {
        let first = self.held;
        while let Some(compare) = compares.get(self.held) {
            // A single key is compared at once, whatever is left.
            if self.scan.is_none() && self.held > first && budget.is_spent() {
                return Ok(None);
            }
            match self.one(read_view, compare, budget)? {
                Some(true) => self.held += 1,
                other => return Ok(other),
            }
            self.scan = None;
        }
        Ok(Some(true))
    }

    fn one(
        &mut self,
        read_view: &ReadView<'_>,
        compare: &pb::Compare,
        budget: &mut Budget,
    ) -> Result<Option<bool>, Error> {
        let by_value = compare.target == CompareTarget::Value as i32;
        if compare.range_end.is_empty()
            && self.scan.is_none()
            && let Some(holds) = holds_for_key(read_view, compare, by_value, budget)?
        {
            return Ok(Some(holds));
        }
        let (scan, any) = self.scan.get_or_insert_with(|| {
            let index_range = IndexRange::new(KeyRange::new(&compare.key, &compare.range_end));
            (Scan::direct(index_range, read_view.revision), false)
        });
        let pause =
            scan.advance(read_view.view, read_view.counts, budget, &mut |found, budget| {
                *any = true;
                let meta = found.meta()?;
                let value = if by_value { read_view.load(meta)?.value } else { Bytes::new() };
                if by_value {
                    budget.spend_lookup(value.len());
                }
                Ok(if holds(compare, &meta, &value) { Continue(()) } else { Break(()) })
            })?;
        Ok(match pause {
            Pause::Spent => None,
            Pause::Stopped => Some(false),
            Pause::Ended if *any => Some(true),
            Pause::Ended => Some(!by_value && holds(compare, &KeyMeta::ABSENT, &[])),
        })
    }
}

/// Evaluates the comparison of a single key. `None` if the key needs a scan.
fn holds_for_key(
    read_view: &ReadView<'_>,
    compare: &pb::Compare,
    by_value: bool,
    budget: &mut Budget,
) -> Result<Option<bool>, Error> {
    let key = &compare.key;
    let revision = read_view.revision;
    if !by_value {
        budget.spend_lookup(key.len());
        let live = read_view.live(key, revision)?.ok();
        return Ok(live.map(|meta| holds(compare, &meta.unwrap_or(KeyMeta::ABSENT), &[])));
    }
    let Ok(pair) = read_view.get(key, Bytes::new, revision)? else { return Ok(None) };
    let value = pair.map(|pair| pair.value);
    budget.spend_lookup(key.len() + value.as_ref().map_or(0, Bytes::len));
    Ok(Some(value.is_some_and(|value| holds(compare, &KeyMeta::ABSENT, &value))))
}

/// Orders the pair against the target of `compare`; a missing target is 0 or empty.
fn order(compare: &pb::Compare, meta: &KeyMeta, value: &[u8]) -> Ordering {
    let union = compare.target_union.as_ref();
    match (CompareTarget::try_from(compare.target), union) {
        (Ok(CompareTarget::Version), Some(TargetUnion::Version(to))) => meta.version.cmp(to),
        (Ok(CompareTarget::Version), _) => meta.version.cmp(&0),
        (Ok(CompareTarget::Create), Some(TargetUnion::CreateRevision(to))) => {
            meta.create_revision.cmp(to)
        }
        (Ok(CompareTarget::Create), _) => meta.create_revision.cmp(&0),
        (Ok(CompareTarget::Mod), Some(TargetUnion::ModRevision(to))) => meta.rev.main.cmp(to),
        (Ok(CompareTarget::Mod), _) => meta.rev.main.cmp(&0),
        (Ok(CompareTarget::Lease), Some(TargetUnion::Lease(to))) => meta.lease.cmp(to),
        (Ok(CompareTarget::Lease), _) => meta.lease.cmp(&0),
        (Ok(CompareTarget::Value), Some(TargetUnion::Value(to))) => value.cmp(to),
        (Ok(CompareTarget::Value), _) => value.cmp(&[]),
        (Err(_), _) => Ordering::Equal,
    }
}

fn holds(compare: &pb::Compare, meta: &KeyMeta, value: &[u8]) -> bool {
    let order = order(compare, meta, value);
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Err(_) => true,
    }
}
