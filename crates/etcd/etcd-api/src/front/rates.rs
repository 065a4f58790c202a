//! Holds each call to the rate of its user, and keeps the puts of a full prefix out of the log.
//!
//! A call counts as a request when its message has arrived. Its bytes count for each command that
//! it proposes, whichever method that is: see [`WriteCharge`].

use std::any::Any;

use quorate_calls::Rate;
use quorate_etcd_kv::{
    Command, RequestError,
    auth::{AuthStore, Demand, WriteCharge},
    check,
};
use quorate_etcd_proto::etcdserverpb::TxnRequest;

use super::Front;
use crate::{backend::ServerError, clock::rate_clock_ns};

impl Front {
    /// Counts a call with this `message`, or refuses it if its user is above its rate.
    #[inline]
    pub(crate) fn pace(&self, rate: Rate, message: &dyn Any) -> Result<(), ServerError> {
        let Some(caller) = self.caller.as_ref().filter(|_| rate != Rate::Exempt) else {
            return Ok(());
        };
        let Some(limits) = self.backend.limits() else { return Ok(()) };
        let Some(pace) = limits.pace_of(caller) else { return Ok(()) };
        let writes = rate == Rate::Write
            || message.downcast_ref::<TxnRequest>().is_some_and(check::takes_space);
        let demand = if writes { Demand::Write(0) } else { Demand::Request };
        if pace.admit(rate_clock_ns(), demand) { Ok(()) } else { Err(ServerError::TooManyRequests) }
    }

    /// Refuses a permitted command of `bytes` that a quota or the caller's rate does not allow, and
    /// otherwise charges it to that rate.
    pub(super) async fn hold_to_limits(
        &self,
        command: &Command,
        bytes: usize,
    ) -> Result<Option<WriteCharge>, ServerError> {
        let Some(limits) = self.backend.limits() else { return Ok(None) };
        if limits.may_exceed_quota(command) {
            Box::pin(self.refuse_if_full(command)).await?;
        }
        self.charge(&limits, command, bytes)
    }

    /// Changes of users are free, since they are the way to change a rate.
    fn charge(
        &self,
        limits: &AuthStore,
        command: &Command,
        bytes: usize,
    ) -> Result<Option<WriteCharge>, ServerError> {
        let caller = self.caller.as_ref().filter(|_| !matches!(command, Command::Auth(_)));
        let Some(pace) = caller.and_then(|it| limits.pace_of(it)) else { return Ok(None) };
        let charge = pace.charge(rate_clock_ns(), bytes, command.takes_space());
        charge.map(Some).ok_or(ServerError::TooManyRequests)
    }

    /// A refusal is a read of the prefix's usage, and must be as linearizable as one by apply.
    async fn refuse_if_full(&self, command: &Command) -> Result<(), ServerError> {
        let exceeds =
            |front: &Self, command: &Command| front.backend.reader().exceeds_quota(command);
        // With sites, another cluster may execute the command.
        if self.site_layer()?.is_some() || !self.look_up(command, exceeds).await?? {
            return Ok(());
        }
        self.read_barrier().await?;
        if !self.look_up(command, exceeds).await?? {
            return Ok(());
        }
        self.backend.reader().auth().count_quota_refusal(command);
        Err(RequestError::NoSpace.into())
    }
}

/// Adds the `kept_bytes` of old values that a command is expected to write again to its charge.
pub(super) fn charge_kept(
    charge: Option<WriteCharge>,
    kept_bytes: u64,
) -> Result<Option<WriteCharge>, ServerError> {
    if kept_bytes == 0 {
        return Ok(charge);
    }
    let add = |it: WriteCharge| it.with_estimate(rate_clock_ns(), kept_bytes);
    charge.map(|it| add(it).ok_or(ServerError::TooManyRequests)).transpose()
}
