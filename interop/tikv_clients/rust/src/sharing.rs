//! The Rust program of `sharing.py`.
//!
//! usage: sharing HOST:PORT,...

use tikv_client::{Key, RawClient, Result, TransactionClient, TransactionOptions};

async fn round(raw: &RawClient, client: &TransactionClient, keys: &[Key]) -> Result<()> {
    let range = "a".to_owned().."d".to_owned();
    assert_eq!(raw.scan_keys(range.clone(), 1000).await?, keys, "a raw scan");
    let now = client.current_timestamp().await?;
    let mut snapshot = client.snapshot(now, TransactionOptions::new_optimistic());
    let found: Vec<_> = snapshot.scan_keys(range, 1000).await?.collect();
    assert_eq!(found, keys, "a transaction's scan");
    Ok(())
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<()> {
    let endpoints = std::env::args().nth(1).expect("usage: sharing HOST:PORT,...");
    let raw = RawClient::new(endpoints.split(',').collect()).await?;
    let client = TransactionClient::new(endpoints.split(',').collect()).await?;
    let keys: Vec<Key> = (0..200).map(|number| format!("chunks/0/{number:03}").into()).collect();
    raw.batch_put(keys.iter().map(|key| (key.clone(), vec![0; 1000]))).await?;
    let mut txn = client.begin_optimistic().await?;
    for key in &keys {
        txn.put(key.clone(), "value").await?;
    }
    txn.commit().await?;
    for _ in std::io::stdin().lines() {
        match round(&raw, &client, &keys).await {
            Ok(()) => println!("ok"),
            Err(error) => println!("error {:.300}", format!("{error:?}")),
        }
    }
    Ok(())
}
