//! The limits on one client's use of a store: memory, and the work of a round.

use std::sync::Arc;

use quorate_rpc::admission::{Charge, MemoryAccount};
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

/// The budget of one call, or of one stream of `BatchCommands`.
#[derive(Clone, Debug)]
pub(crate) struct ClientBudget {
    pub(crate) account: Arc<MemoryAccount>,
    /// Not shared between streams: one whose client does not read is not polled, and would keep
    /// the permits that it was granted meanwhile.
    commands: Option<Arc<Semaphore>>,
}

/// The permit that a command holds from its proposal until it is applied.
#[derive(Debug, Default)]
pub(crate) struct CommandPermit {
    _turn: Option<OwnedSemaphorePermit>,
    reply: Option<Charge>,
}

impl ClientBudget {
    pub(crate) fn of_call(account: &Arc<MemoryAccount>) -> Self {
        Self { account: Arc::clone(account), commands: None }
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
        let Some(budget) = budget.filter(|_| !command.is_blind()) else {
            return Ok(Self::default());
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
        Ok(Self { _turn: turn, reply })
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
    use quorate_rpc::admission::MemoryBudget;
    use quorate_tikv_proto::kvrpcpb::RawCasRequest;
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

    #[test]
    fn commands_of_a_client_are_bounded_before_they_are_proposed() {
        let account = MemoryBudget::new(64 << 20).open(1);
        assert_eq!(admitted(&ClientBudget::of_stream(&account), None), 256);
        assert_eq!(admitted(&ClientBudget::of_stream(&account), Some(7 << 20)), 4);
        assert_eq!(admitted(&ClientBudget::of_call(&account), Some(7 << 20)), 9);
    }
}
