//! Holds each call to the rate of its user.

use std::any::Any;

use quorate_calls::Rate;
use quorate_etcd_kv::{
    auth::{Caller, Demand},
    check,
};
use quorate_etcd_proto::etcdserverpb::TxnRequest;

use super::Front;
use crate::{backend::ServerError, tikv::rate_clock_ns};

/// A larger request of any kind counts as a write, since many kinds can fill the log.
const UNCOUNTED_BYTES_MAX: usize = 4 << 10;

impl Front {
    /// Counts a call whose `message` has `bytes`, or refuses it if its user is above its rate.
    #[inline]
    pub(crate) fn pace(
        &self,
        rate: Rate,
        message: &dyn Any,
        bytes: usize,
    ) -> Result<(), ServerError> {
        let Some(caller) = self.caller.as_ref().filter(|_| rate != Rate::Exempt) else {
            return Ok(());
        };
        self.pace_caller(caller, || {
            let txn = message.downcast_ref::<TxnRequest>();
            let writes = rate == Rate::Write
                || txn.is_some_and(check::takes_space)
                || bytes > UNCOUNTED_BYTES_MAX;
            if writes { Demand::Write(bytes as u64) } else { Demand::Request }
        })
    }

    fn pace_caller(
        &self,
        caller: &Caller,
        demand: impl FnOnce() -> Demand,
    ) -> Result<(), ServerError> {
        if !self.backend.has_rates() {
            return Ok(());
        }
        let reader = self.backend.reader();
        let Some(pace) = reader.auth().tenants().pace(&caller.user) else { return Ok(()) };
        // The holder of a token that has ended must not use up the rate of its former user.
        if !caller.is_certified() && reader.access(Some(caller)).is_err() {
            return Ok(());
        }
        let now_ns = rate_clock_ns();
        if pace.admit(now_ns, demand()) { Ok(()) } else { Err(ServerError::TooManyRequests) }
    }
}
