//! Makes calls with the crate `etcd-client` until its input ends. `interop/restarts.py` describes
//! them and the output.
//!
//! usage: restarts ENDPOINT[,ENDPOINT...]

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, UNIX_EPOCH},
};

use anyhow::{Chain, Context, Result, ensure};
use etcd_client::{
    Client, Compare, CompareOp, Error, GetOptions, KvClient, ResponseHeader, Txn, TxnOp,
};
use tokio::{task::spawn_blocking, time::timeout};

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const LARGE_BYTES: usize = 2_000_000;

static IS_OVER: AtomicBool = AtomicBool::new(false);

#[tokio::main]
async fn main() -> Result<()> {
    let endpoints = std::env::args().nth(1).context("usage: restarts ENDPOINT[,ENDPOINT...]")?;
    let client = Client::connect(endpoints.split(',').collect::<Vec<_>>(), None).await?;
    let loops = ["put", "txn", "read", "read"].map(|it| tokio::spawn(run(client.kv_client(), it)));
    spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink())).await??;
    IS_OVER.store(true, Ordering::Relaxed);
    for ended in loops {
        ended.await??;
    }
    Ok(())
}

async fn run(mut client: KvClient, kind: &str) -> Result<()> {
    for number in (0_u64..).take_while(|_| !IS_OVER.load(Ordering::Relaxed)) {
        let key = format!("written/rust/{kind}/{number}");
        let began = UNIX_EPOCH.elapsed()?.as_micros();
        let answer = timeout(CALL_TIMEOUT, call(&mut client, kind, &key)).await;
        let outcome = match answer.context("no answer").flatten() {
            Ok(header) => format!("{} {} ", header.member_id(), header.revision()),
            Err(error) => format!("0 0 {}", describe(error)),
        };
        println!("{kind} {key} {began} {} {outcome}", UNIX_EPOCH.elapsed()?.as_micros());
    }
    Ok(())
}

async fn call(client: &mut KvClient, kind: &str, key: &str) -> Result<ResponseHeader> {
    let header = match kind {
        "put" => client.put(key, "v", None).await?.take_header(),
        "txn" => {
            let holds = Compare::version("absent", CompareOp::Equal, 0);
            let txn = Txn::new().when([holds]).and_then([TxnOp::put(key, "v", None)]);
            client.txn(txn).await?.take_header()
        }
        _ => {
            let mut answer = client.get("large/", Some(GetOptions::new().with_prefix())).await?;
            let bytes: usize = answer.kvs().iter().map(|pair| pair.value().len()).sum();
            ensure!(bytes == LARGE_BYTES, "a wrong answer");
            answer.take_header()
        }
    };
    header.context("no header")
}

/// The error with its causes, which `etcd-client` does not pass on.
fn describe(error: anyhow::Error) -> String {
    match error.downcast() {
        Ok(Error::GRpcStatus(status)) => {
            let causes = Chain::new(&status).skip(1).map(|cause| format!(": {cause}"));
            format!("{:?}: {}{}", status.code(), status.message(), causes.collect::<String>())
        }
        Ok(other) => other.to_string(),
        Err(other) => other.to_string(),
    }
}
