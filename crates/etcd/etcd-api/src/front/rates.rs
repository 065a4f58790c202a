//! Holds each call to the rate of its user.

use std::any::Any;

use quorate_calls::Rate;
use quorate_etcd_kv::{
    Command,
    auth::{Caller, Demand, Pace},
    check,
};
use quorate_etcd_proto::etcdserverpb::TxnRequest;

use super::Front;
use crate::{backend::ServerError, tikv::rate_clock_ns};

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
        self.pace_caller(caller, |pace, now_ns| {
            let txn = message.downcast_ref::<TxnRequest>();
            let writes = rate == Rate::Write || txn.is_some_and(check::takes_space);
            pace.admit(now_ns, if writes { Demand::Write(bytes as u64) } else { Demand::Request })
        })
    }

    /// Counts the `bytes` that `command` is about to add to the log, unless they were counted as a
    /// write. Changes of users are free, since they are the way to change a rate.
    #[inline]
    pub(super) fn pace_proposal(&self, command: &Command, bytes: usize) -> Result<(), ServerError> {
        if self.caller.is_none() || command.takes_space() || matches!(command, Command::Auth(_)) {
            return Ok(());
        }
        self.pace_logged(bytes)
    }

    /// Counts `bytes` that enter the log and are not counted as a write.
    pub(crate) fn pace_logged(&self, bytes: usize) -> Result<(), ServerError> {
        let Some(caller) = &self.caller else { return Ok(()) };
        self.pace_caller(caller, |pace, now_ns| pace.admit_logged(now_ns, bytes as u64))
    }

    fn pace_caller(
        &self,
        caller: &Caller,
        admit: impl FnOnce(&Pace, u64) -> bool,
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
        if admit(pace, rate_clock_ns()) { Ok(()) } else { Err(ServerError::TooManyRequests) }
    }
}
