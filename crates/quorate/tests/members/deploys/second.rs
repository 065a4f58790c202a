//! The second release of the service in the guide.

use quorate::{Batch, BoxError, Machine, MessagePack};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub struct Deposit {
    pub account: String,
    pub amount: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Ledger {
    pub balances: std::collections::BTreeMap<String, u64>,
    #[serde(default)]
    pub notes: Vec<String>,
}

impl Machine for Ledger {
    type Command = Deposit;
    type Answer = u64;
    type Codec = MessagePack;
    type Snapshot = Self;

    const VERSION: u32 = 1;

    fn version_of(deposit: &Deposit) -> u32 {
        u32::from(deposit.note.is_some())
    }

    fn apply(&mut self, batch: Batch<Deposit>) -> Result<Vec<u64>, BoxError> {
        let limit = if batch.version() >= 1 { 10_000 } else { u64::MAX };
        Ok(batch.map(|_index, deposit| {
            let balance = self.balances.entry(deposit.account).or_default();
            if deposit.amount <= limit {
                *balance = balance.saturating_add(deposit.amount);
                self.notes.extend(deposit.note);
            }
            *balance
        }))
    }
}
