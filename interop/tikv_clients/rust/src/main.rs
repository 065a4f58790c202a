//! A bank on the crate `tikv-client`, with its default timeouts and retries. It runs until its
//! standard input closes, and prints a line for each event; `faults.py` reads them.
//!
//! usage: bank HOST:PORT,...

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use tikv_client::{
    CheckLevel, Config, Error, Result, Transaction, TransactionClient, TransactionOptions,
};

const ACCOUNTS: usize = 200;
const OPENING: i64 = 1000;
const TELLERS: usize = 4;
/// Keeps the load low enough for a shared machine.
const PAUSE: Duration = Duration::from_millis(20);

static STOP: AtomicBool = AtomicBool::new(false);

fn account(number: usize) -> String {
    format!("bank/{number:03}")
}

/// Each teller counts its transfers in a key of its own, in the same transaction.
fn counter(teller: usize) -> String {
    format!("count/{teller}")
}

fn number(value: &[u8]) -> i64 {
    i64::from_be_bytes(value.try_into().expect("a value has eight bytes"))
}

fn options(teller: usize) -> TransactionOptions {
    match teller % 4 {
        0 => TransactionOptions::new_optimistic(),
        1 => TransactionOptions::new_optimistic().use_async_commit(),
        2 => TransactionOptions::new_pessimistic(),
        _ => TransactionOptions::new_pessimistic().use_async_commit(),
    }
    .drop_check(CheckLevel::None)
}

async fn add(txn: &mut Transaction, teller: usize, key: String, amount: i64) -> Result<()> {
    let value = if options(teller).is_pessimistic() {
        txn.get_for_update(key.clone()).await?
    } else {
        txn.get(key.clone()).await?
    };
    let sum = number(&value.expect("the key exists")) + amount;
    txn.put(key, sum.to_be_bytes().to_vec()).await
}

/// Tellers share no account: this client reports a contended lock and a lock that a fault left
/// behind alike, and every error here has to be a fault's.
async fn transfer(client: &TransactionClient, teller: usize) -> Result<()> {
    // Two different accounts: this client's `get_for_update` does not see the transaction's own put.
    let own = rand::seq::index::sample(&mut rand::thread_rng(), ACCOUNTS / TELLERS, 2);
    let own = |nth| account(own.index(nth) * TELLERS + teller);
    let mut txn = client.begin_with_options(options(teller)).await?;
    let outcome = async {
        add(&mut txn, teller, own(0), -7).await?;
        add(&mut txn, teller, own(1), 7).await?;
        add(&mut txn, teller, counter(teller), 1).await
    };
    if let Err(error) = outcome.await {
        txn.rollback().await?;
        return Err(error);
    }
    txn.commit().await.map(drop)
}

/// Returns the least and the greatest number of transfers that may be stored.
async fn work(client: TransactionClient, teller: usize) -> (i64, i64) {
    let mut committed = 0;
    let mut tried = 0;
    while !STOP.load(Ordering::Relaxed) {
        let began = Instant::now();
        tried += 1;
        match transfer(&client, teller).await {
            Ok(()) => {
                committed += 1;
                let now = SystemTime::UNIX_EPOCH.elapsed().expect("the clock is set");
                println!("commit {} {}", now.as_millis(), began.elapsed().as_millis());
            }
            Err(Error::UndeterminedError(_)) => println!("undetermined"),
            Err(error) => println!("error {:.300}", format!("{error:?}")),
        }
        tokio::time::sleep(PAUSE).await;
    }
    (committed, tried)
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<()> {
    env_logger::init();
    let endpoints = std::env::args().nth(1).expect("usage: bank HOST:PORT,...");
    let config = Config::default().with_default_keyspace();
    let client = TransactionClient::new_with_config(endpoints.split(',').collect(), config).await?;
    let mut txn = client.begin_optimistic().await?;
    for key in (0..ACCOUNTS).map(account) {
        txn.put(key, OPENING.to_be_bytes().to_vec()).await?;
    }
    for key in (0..TELLERS).map(counter) {
        txn.put(key, vec![0; 8]).await?;
    }
    txn.commit().await?;
    println!("ready");

    let tellers: Vec<_> =
        (0..TELLERS).map(|teller| tokio::spawn(work(client.clone(), teller))).collect();
    std::io::copy(&mut std::io::stdin(), &mut std::io::sink())?;
    STOP.store(true, Ordering::Relaxed);
    let counts = futures::future::try_join_all(tellers).await?;

    let now = client.current_timestamp().await?;
    let mut snapshot = client.snapshot(now, TransactionOptions::new_optimistic());
    let pairs = snapshot.scan(account(0)..account(ACCOUNTS), 1000).await?;
    let total: i64 = pairs.map(|pair| number(pair.value())).sum();
    assert_eq!(total, OPENING * ACCOUNTS as i64, "the total");
    for (teller, (least, most)) in counts.into_iter().enumerate() {
        let stored = number(&snapshot.get(counter(teller)).await?.expect("it exists"));
        assert!(
            (least..=most).contains(&stored),
            "{stored} transfers are stored, of {least} committed and {most} tried"
        );
    }
    println!("audit");
    Ok(())
}
