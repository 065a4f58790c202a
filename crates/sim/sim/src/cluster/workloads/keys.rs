//! Reads and writes of keys, alone and in transactions.

use quorate_check::{
    etcd::{Compare, Range, Step, Txn},
    revision::Request,
};

use super::{Heard, Who, Workload, put};
use crate::cluster::{
    call::Ask,
    history::{History, REGISTER_PREFIX},
    plan::Load,
};

/// Reads and writes keys.
#[derive(Debug)]
pub(in crate::cluster) struct Keys(pub(in crate::cluster) Load);

impl Workload for Keys {
    fn ask(&mut self, who: &mut Who, _: u64) -> Ask {
        if self.0.finalizes && who.rng.chance(40_000) {
            self.0.finalizes = false;
            return Ask::Finalize;
        }
        if self.0.defragments && who.rng.chance(50_000) {
            return Ask::Defragment;
        }
        if self.0.compacts && who.rng.chance(60_000) {
            return Ask::Compact(who.revision - who.rng.below(10).cast_signed());
        }
        let is_register = who.rng.chance(500_000);
        let prefix = if is_register { REGISTER_PREFIX } else { "k" };
        let key = format!("{prefix}{}", who.rng.below(self.0.keys));
        let one = Range::one(&key);
        let request = match who.rng.below(100) {
            0..30 => read(one, None, false),
            30..38 => read(one, None, true),
            38..44 => read(Range::all(), None, who.rng.chance(300_000)),
            44..48 => {
                let back = who.rng.below(5).cast_signed();
                read(Range::all(), Some((who.revision - back).max(1)), who.rng.chance(500_000))
            }
            48..75 => Request::Txn(put(key, who.value())),
            75..83 => Request::Txn(Txn { success: vec![Step::Delete(one)], ..Txn::default() }),
            83..90 => compare_and_set(who, key),
            _ if is_register => Request::Txn(put(key, who.value())),
            _ => several(who, &key, self.0.keys),
        };
        Ask::Keys(request, 0)
    }

    fn hear(&mut self, _: &mut Who, _: &Heard<'_>, _: &mut History) -> Option<u64> {
        None
    }
}

fn read(range: Range, at: Option<i64>, serializable: bool) -> Request {
    Request::Read { range, at, serializable }
}

/// Expects what this client wrote last.
fn compare_and_set(who: &mut Who, key: String) -> Request {
    let value = format!("{}.{}", who.client, who.written);
    let compare = vec![Compare::Value { key: key.clone(), value }];
    Request::Txn(Txn { compare, ..put(key, who.value()) })
}

/// A transaction over several keys.
fn several(who: &mut Who, key: &str, keys: u64) -> Request {
    let other = format!("k{keys}");
    let one_put = |key: &str, value| Step::Put { key: key.to_owned(), value };
    Request::Txn(Txn {
        compare: vec![Compare::ModRevision { key: key.to_owned(), revision: 0 }],
        success: vec![one_put(key, who.value()), one_put(&other, who.value())],
        failure: vec![
            Step::Get(Range { key: "k".into(), end: Some("l".into()) }),
            Step::Delete(Range::one(key)),
            one_put(&other, who.value()),
        ],
    })
}
