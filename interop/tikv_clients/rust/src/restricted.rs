//! The Rust program of `restricted.py`. Its user may read and write the keys that begin with
//! `app/`.
//!
//! usage: restricted HOST:PORT DIRECTORY-OF-THE-CERTIFICATE

use std::fmt::Debug;

use tikv_client::{CheckLevel, Config, RawClient, Result, TransactionClient, TransactionOptions};

fn assert_refused<T: Debug>(result: Result<T>) {
    let shown = format!("{result:?}");
    assert!(shown.contains("permission denied"), "{shown}");
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().collect();
    let [_, endpoint, files] = &arguments[..] else { panic!("usage: restricted HOST:PORT DIRECTORY") };
    let [ca, cert, key] = ["ca.crt", "tls.crt", "tls.key"].map(|name| format!("{files}/{name}"));
    let config = Config::default().with_security(ca, cert, key);
    let keys = || (0..40).map(|number| format!("app/{number:02}"));
    let own = || "app/".to_owned().."app0".to_owned();
    let foreign = || "other/1".to_owned();

    let raw = RawClient::new_with_config(vec![endpoint], config.clone()).await?;
    raw.batch_put(keys().map(|key| (key, "raw"))).await?;
    assert_eq!(raw.scan(own(), 1000).await?.len(), 40);
    raw.delete_range(own()).await?;
    assert_refused(raw.get(foreign()).await);
    assert_refused(raw.put(foreign(), "taken").await);
    assert_refused(raw.scan("app/".to_owned().., 1000).await);

    let client = TransactionClient::new_with_config(vec![endpoint], config).await?;
    for options in [TransactionOptions::new_optimistic(), TransactionOptions::new_pessimistic()] {
        let options = options.drop_check(CheckLevel::None);
        let mut txn = client.begin_with_options(options.clone()).await?;
        for key in keys() {
            txn.put(key, "kept").await?;
        }
        txn.commit().await?;
        let mut txn = client.begin_with_options(options).await?;
        assert_eq!(txn.scan(own(), 1000).await?.count(), 40);
        assert_refused(txn.get(foreign()).await);
        assert_refused(async { txn.put(foreign(), "taken").await?; txn.commit().await }.await);
    }
    println!("restricted: ok");
    Ok(())
}
