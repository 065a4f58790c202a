//! The first release of the service in the guide.

use quorate::{Batch, BoxError, Machine, MessagePack};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub struct Deposit {
    pub account: String,
    pub amount: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Ledger {
    pub balances: std::collections::BTreeMap<String, u64>,
}

impl Machine for Ledger {
    type Command = Deposit;
    type Answer = u64;
    type Codec = MessagePack;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<Deposit>) -> Result<Vec<u64>, BoxError> {
        Ok(batch.map(|_index, deposit| {
            let balance = self.balances.entry(deposit.account).or_default();
            *balance = balance.saturating_add(deposit.amount);
            *balance
        }))
    }
}
