//! Accounts in TiKV's API, transfers between them, and audits of their sum.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Result, ensure};
use bytes::Bytes;
use quorate_random::SplitMix64;
use quorate_tikv_client::{
    ApiVersion, DirectDialer, Error, Keyspace, Mode, Operation, Pd, Policy, RegionCache, Router,
};
use quorate_tikv_proto::kvrpcpb::KvPair;

/// Each teller has its own accounts all over the range, since this client resolves no locks.
pub(crate) const TELLERS: u64 = 16;
pub(crate) const ACCOUNTS: u64 = 960;
const OPENING_BALANCE: u64 = 100;
pub(crate) const TOTAL: u64 = ACCOUNTS * OPENING_BALANCE;
/// The balances that a teller looks up before each transfer. Reads are cheap, so even a slow
/// machine serves the 100 requests a second from which the scheduler relieves a store.
const LOOKUPS: usize = 12;
const AUDIT_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct Bank {
    router: Router,
    pub(crate) transfers: AtomicU64,
    pub(crate) audits: AtomicU64,
}

impl Bank {
    pub(crate) async fn open(endpoint: &str) -> Result<Self> {
        let policy =
            Policy { patience: Duration::from_mins(1), reconnects: true, ..Policy::FAIL_FAST };
        let pd = Pd::connect(Arc::new(DirectDialer(None)), &[format!("http://{endpoint}")], policy)
            .await?;
        let keyspace = Keyspace { mode: Mode::Txn, version: ApiVersion::V1 };
        let router = Router::new(Arc::new(RegionCache::new(&pd, keyspace)));
        let pairs: Vec<_> = (0..ACCOUNTS).map(|it| pair(it, OPENING_BALANCE)).collect();
        Operation::begin(&router).await?.put(&pairs).await?;
        Ok(Self { router, transfers: AtomicU64::new(0), audits: AtomicU64::new(0) })
    }

    /// Transfers money until that fails.
    pub(crate) async fn run_teller(self: Arc<Self>, teller: u64) -> Result<()> {
        let mut random = SplitMix64::new(teller);
        loop {
            let mut draw = || random.below(ACCOUNTS / TELLERS) * TELLERS + teller;
            let [from, to] = [(); 2].map(|()| draw());
            if from == to {
                continue;
            }
            let txn = Operation::begin(&self.router).await?;
            for _ in 0..LOOKUPS {
                txn.get(&key(draw())).await?;
            }
            let source = balance(&txn.get(&key(from)).await?)?;
            let target = balance(&txn.get(&key(to)).await?)?;
            let amount = source.min(1 + random.below(10));
            let mut pairs = [pair(from, source - amount), pair(to, target + amount)];
            if from > to {
                pairs.reverse();
            }
            txn.put(&pairs).await?;
            self.transfers.fetch_add(1, Relaxed);
        }
    }

    /// Sums all accounts at one timestamp after another, until a sum is wrong.
    pub(crate) async fn run_auditor(self: Arc<Self>) -> Result<()> {
        loop {
            let snapshot = Operation::begin(&self.router).await?;
            let mut range = key(0)..key(ACCOUNTS);
            let mut pairs = Vec::new();
            while !range.is_empty() {
                match snapshot.scan_region(&range, ACCOUNTS.try_into()?, "").await {
                    // An earlier transaction is still committing.
                    Err(Error::Conflict) => tokio::time::sleep(AUDIT_INTERVAL / 10).await,
                    scanned => {
                        let (found, end) = scanned?;
                        pairs.extend(found);
                        range.start = end;
                    }
                }
            }
            check_sum(&pairs)?;
            self.audits.fetch_add(1, Relaxed);
            tokio::time::sleep(AUDIT_INTERVAL).await;
        }
    }
}

fn check_sum(pairs: &[KvPair]) -> Result<()> {
    let sum = pairs.iter().map(|it| balance(&it.value)).sum::<Result<u64>>()?;
    ensure!(sum == TOTAL, "an audit found {sum} in {} accounts, and not {TOTAL}", pairs.len());
    Ok(())
}

fn key(account: u64) -> Bytes {
    format!("account/{account:04}").into()
}

fn pair(account: u64, balance: u64) -> KvPair {
    KvPair { key: key(account), value: balance.to_string().into(), ..KvPair::default() }
}

fn balance(value: &[u8]) -> Result<u64> {
    Ok(str::from_utf8(value)?.parse()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_notices_half_of_a_transfer() {
        assert!(check_sum(&[pair(0, TOTAL - 5), pair(1, 5)]).is_ok());
        assert!(check_sum(&[pair(0, TOTAL - 5), pair(1, 0)]).is_err());
    }
}
