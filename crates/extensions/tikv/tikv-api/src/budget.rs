//! The limits on one client's use of a store: memory, and the work of a round.

use std::{borrow::Cow, sync::Arc};

use quorate_rpc::admission::{Charge, Claimant, MemoryAccount, Permit};
use quorate_tikv_pd::StoreShares;
use quorate_tikv_store::RegionError;
use quorate_tikv_txn::{TxnCommand, TxnReply};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most commands that read stored rows which one stream may have between proposal and apply. A
/// command of a few bytes may read megabytes, and a message has thousands of them.
const STREAM_COMMANDS_MAX: u32 = 256;
/// The weight, in such commands, of a command with a large response.
const LARGE_REPLY_WEIGHT: u32 = STREAM_COMMANDS_MAX / 4;
/// A smaller response is paid for by the charge of its request.
const CHARGED_REPLY_BYTES_MIN: usize = 1 << 10;

/// The bytes of a store's unanswered requests in a cluster with quotas or rates.
const SHARED_REQUEST_BYTES_MAX: u64 = 128 << 20;
/// Each request counts this much more, so that there are at most 16,384.
const REQUEST_WEIGHT: u64 = 8 << 10;
/// A request counts no more than this, which is above the largest entry. So the last request that a
/// principal is granted takes little of what is left for the others.
const COUNTED_BYTES_MAX: u64 = 16 << 20;
/// The requests that wait for locks on a store in such a cluster: as many as one region queues.
const SHARED_LOCK_WAITS_MAX: u64 = 4_096;

/// The limits of a store that are divided between principals.
#[derive(Debug)]
pub(crate) struct SharedLimits {
    requests: StoreShares,
    pub(crate) lock_waits: StoreShares,
}

/// One request's part of the [`SharedLimits`].
#[derive(Debug)]
struct RequestShare {
    claimant: Claimant,
    _room: Option<Permit>,
    lock_waits: StoreShares,
}

impl SharedLimits {
    pub(crate) fn new() -> Self {
        Self {
            requests: StoreShares::new(SHARED_REQUEST_BYTES_MAX),
            lock_waits: StoreShares::new(SHARED_LOCK_WAITS_MAX),
        }
    }

    /// `budget` for one request of `bytes`, or the text that refuses it.
    pub(crate) fn admit<'b>(
        &self,
        claimant: Option<Claimant>,
        bytes: usize,
        budget: &'b ClientBudget,
    ) -> Result<Cow<'b, ClientBudget>, &'static str> {
        let Some(claimant) = claimant else { return Ok(Cow::Borrowed(budget)) };
        let weight = REQUEST_WEIGHT + COUNTED_BYTES_MAX.min(bytes as u64);
        let room = self.requests.take(Some(claimant), weight)?;
        let share = RequestShare { claimant, _room: room, lock_waits: self.lock_waits.clone() };
        Ok(Cow::Owned(ClientBudget { share: Some(Arc::new(share)), ..budget.clone() }))
    }
}

/// The budget of one call, or of one stream of `BatchCommands`.
#[derive(Clone, Debug)]
pub(crate) struct ClientBudget {
    pub(crate) account: Arc<MemoryAccount>,
    /// Not shared between streams: one whose client does not read is not polled, and would keep
    /// the permits that it was granted meanwhile.
    commands: Option<Arc<Semaphore>>,
    share: Option<Arc<RequestShare>>,
}

/// The permit that a command holds from its proposal until it is applied.
#[derive(Debug, Default)]
pub(crate) struct CommandPermit {
    _turn: Option<OwnedSemaphorePermit>,
    reply: Option<Charge>,
    /// Kept here too, since a command stays in the store when its client gives up.
    share: Option<Arc<RequestShare>>,
}

impl ClientBudget {
    pub(crate) fn of_call(account: &Arc<MemoryAccount>) -> Self {
        Self { account: Arc::clone(account), commands: None, share: None }
    }

    pub(crate) fn of_stream(account: &Arc<MemoryAccount>) -> Self {
        let commands = Some(Arc::new(Semaphore::new(STREAM_COMMANDS_MAX as usize)));
        Self { commands, ..Self::of_call(account) }
    }
}

impl CommandPermit {
    /// Waits for the command's turn, and sets memory aside for a response that was withheld.
    pub(crate) async fn acquire(
        budget: Option<&ClientBudget>,
        command: &mut TxnCommand,
        withheld_bytes: Option<usize>,
    ) -> Result<Self, RegionError> {
        if withheld_bytes.is_some() {
            command.reserve_reply();
        }
        let share = budget.and_then(|budget| budget.share.clone());
        let Some(budget) = budget.filter(|_| !command.is_blind()) else {
            return Ok(Self { share, ..Self::default() });
        };
        let weight = withheld_bytes.map_or(1, |_| LARGE_REPLY_WEIGHT);
        let turn = match &budget.commands {
            Some(commands) => Arc::clone(commands).acquire_many_owned(weight).await.ok(),
            None => None,
        };
        let reply = Some(budget.account.charge(withheld_bytes.unwrap_or(0)));
        if budget.account.is_evicted() {
            return Err(RegionError::Overloaded);
        }
        Ok(Self { _turn: turn, reply, share })
    }

    /// The place of a command that is to wait for a lock. Fails beyond its principal's share.
    pub(crate) fn lock_wait(&self) -> Result<Option<Permit>, &'static str> {
        self.share.as_ref().map_or(Ok(None), |it| it.lock_waits.take(Some(it.claimant), 1))
    }

    /// Ends the turn. The charge is for the time in which the response waits for its stream.
    pub(crate) fn applied(self, reply: &TxnReply) -> Option<Charge> {
        let mut charge = self.reply?;
        let bytes = reply.response.encoded_len();
        charge.set(if bytes < CHARGED_REPLY_BYTES_MIN { 0 } else { bytes });
        Some(charge)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use quorate_rpc::admission::{MemoryBudget, Principal};
    use quorate_tikv_proto::kvrpcpb::{RawCasRequest, RawPutRequest};
    use quorate_tikv_txn::CheckedRequest;

    use super::*;

    /// The number of commands, out of a thousand, that are proposed at once.
    fn admitted(budget: &ClientBudget, withheld_bytes: Option<usize>) -> usize {
        let swap = RawCasRequest { key: "k".into(), ..Default::default() };
        let Ok(CheckedRequest::Write(mut command)) = quorate_tikv_txn::check(swap.into(), 0) else {
            panic!("a swap is a write")
        };
        let acquire = |_| {
            CommandPermit::acquire(Some(budget), &mut command, withheld_bytes).now_or_never()?.ok()
        };
        let permits: Vec<_> = (0..1000).filter_map(acquire).collect();
        permits.len()
    }

    fn claimant(user: &str, connection: u64) -> Claimant {
        Claimant { connection, principal: Principal::user(user, false) }
    }

    /// The permit of a put whose client has given up.
    fn proposed(limits: &SharedLimits, by: Claimant, bytes: usize) -> Option<CommandPermit> {
        let put = RawPutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
        let Ok(CheckedRequest::Write(mut command)) = quorate_tikv_txn::check(put.into(), 0) else {
            panic!("a put is a write")
        };
        let budget = ClientBudget::of_call(&MemoryBudget::new(1 << 20).open(1));
        let budget = limits.admit(Some(by), bytes, &budget).ok()?;
        CommandPermit::acquire(Some(&budget), &mut command, None).now_or_never()?.ok()
    }

    #[test]
    fn commands_count_by_their_bytes_until_they_are_applied() {
        for (bytes, expected) in [(0, 8_192), (1 << 20, 64), (60 << 20, 4)] {
            let limits = SharedLimits::new();
            let red = (0..10_000).map_while(|nth| proposed(&limits, claimant("red", nth), bytes));
            let red: Vec<_> = red.collect();
            assert_eq!(red.len(), expected);
            let blue = [0, 1].map(|nth| proposed(&limits, claimant("blue", nth), bytes));
            assert!(blue.iter().all(Option::is_some));
        }
    }

    #[test]
    fn user_has_half_of_the_places_to_wait_for_locks() {
        let limits = SharedLimits::new();
        let fill = |user| -> Vec<_> {
            let wait = |nth| proposed(&limits, claimant(user, nth), 0)?.lock_wait().ok();
            (0..SHARED_LOCK_WAITS_MAX).map_while(wait).collect()
        };
        assert_eq!(["red", "blue", "root"].map(fill).each_ref().map(Vec::len), [2_048, 1_024, 512]);
    }

    #[test]
    fn commands_of_a_client_are_bounded_before_they_are_proposed() {
        let account = MemoryBudget::new(64 << 20).open(1);
        assert_eq!(admitted(&ClientBudget::of_stream(&account), None), 256);
        assert_eq!(admitted(&ClientBudget::of_stream(&account), Some(7 << 20)), 4);
        assert_eq!(admitted(&ClientBudget::of_call(&account), Some(7 << 20)), 9);
    }
}
