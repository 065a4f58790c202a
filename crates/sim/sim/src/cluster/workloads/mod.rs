//! The clients' workloads.

mod keys;
pub(super) mod landlord;
mod large;
mod leases;
mod lists;
pub(super) mod warden;

use quorate_check::{
    Outcome,
    etcd::{Step, Txn},
};

pub(super) use self::{
    keys::Keys,
    large::{COMMAND_BYTES_MAX, Large},
    leases::{Leases, lease_key},
    lists::Lists,
};
use super::{
    call::{Answer, Ask, Call},
    history::History,
};
use crate::rng::Rng;

/// A generator of one client's requests.
pub(super) trait Workload: std::fmt::Debug {
    /// The next request.
    fn ask(&mut self, who: &mut Who, now: u64) -> Ask;

    /// Handles a request's outcome, and records it in the history. Returns the time of the next
    /// request, or `None` for the usual pause.
    fn hear(&mut self, who: &mut Who, heard: &Heard<'_>, history: &mut History) -> Option<u64>;
}

/// A client's state, as its workload sees it.
#[derive(Debug)]
pub(super) struct Who {
    pub(super) client: u64,
    pub(super) rng: Rng,
    /// The newest revision that it has seen.
    pub(super) revision: i64,
    /// The number of values that it has written.
    pub(super) written: u64,
}

impl Who {
    pub(super) fn new(client: u64, rng: Rng) -> Self {
        Self { client, rng, revision: 1, written: 0 }
    }

    /// A number that no client has written before.
    fn number(&mut self) -> u64 {
        self.written += 1;
        self.client * 1_000_000 + self.written
    }

    /// A value that no client has written before.
    pub(super) fn value(&mut self) -> String {
        self.written += 1;
        format!("{}.{}", self.client, self.written)
    }
}

/// A finished call.
#[derive(Debug)]
pub(super) struct Heard<'a> {
    pub(super) now: u64,
    pub(super) call: &'a Call,
    pub(super) outcome: &'a Outcome<Answer>,
}

fn put(key: String, value: String) -> Txn {
    Txn { success: vec![Step::Put { key, value }], ..Txn::default() }
}
