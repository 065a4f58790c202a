//! One large key, which small requests make members read many times and rewrite.

use quorate_check::{
    etcd::{Compare, Range, Step, Txn},
    revision::Request,
};

use super::{Heard, Who, Workload, put};
use crate::cluster::{call::Ask, history::History};

/// The value's length, in bytes.
const VALUE_BYTES: usize = 400;
/// The most reads of it in one request.
const READS_MAX: u64 = 60;
/// The most bytes that any client's command makes the state machine write, and read for its reply.
/// A value's overhead in memory counts too.
pub(in crate::cluster) const COMMAND_BYTES_MAX: usize = 64 << 10;

/// Sends small requests that cause a lot of work.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Large {
    /// The value of its last put.
    value: String,
}

impl Workload for Large {
    fn ask(&mut self, who: &mut Who, _: u64) -> Ask {
        let key = format!("large{}", who.client);
        let request = match who.rng.below(10) {
            0..2 => {
                self.value = format!("{:.<VALUE_BYTES$}", who.value());
                put(key, self.value.clone())
            }
            // A put that keeps the current value.
            2..5 => {
                let value = self.value.clone();
                let compare = vec![Compare::Value { key: key.clone(), value: value.clone() }];
                Txn { compare, ..put(key, value) }
            }
            _ => {
                let reads = who.rng.within(10, READS_MAX);
                let small = put(format!("small{}", who.client), who.value()).success;
                let reads = (0..reads).map(|_| Step::Get(Range::one(&key)));
                Txn { success: small.into_iter().chain(reads).collect(), ..Txn::default() }
            }
        };
        Ask::Keys(Request::Txn(request), 0)
    }

    fn hear(&mut self, _: &mut Who, _: &Heard<'_>, _: &mut History) -> Option<u64> {
        None
    }
}
