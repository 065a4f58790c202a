//! A holder stands still beyond its lease, once without fencing and once with it.

use anyhow::{Result, ensure};
use quorate_etcd_proto::{
    etcdserverpb::{
        Compare, LeaseGrantRequest, RequestOp, TxnRequest,
        compare::{CompareTarget, TargetUnion},
        request_op::Request,
    },
    v3lockpb::{LockRequest, LockResponse},
};

use super::HEALTHY;
use crate::{
    client::{Client, put_request},
    cluster::{Cluster, Setup},
};

const DEPOSIT: u64 = 10;
const SHORT_LEASE_SECONDS: i64 = 5;
const LONG_LEASE_SECONDS: i64 = 120;

pub(crate) fn fenced_lock(setup: Setup) -> Result<()> {
    let plans = setup.plans()?;
    let mut cluster = setup.start(plans)?;
    let load = cluster.load(HEALTHY)?;
    cluster.say_with_link(
        &format!(
            "Beside the load, the clients A and B each deposit {DEPOSIT} under one lock.\n\
         The console shows holders and waiters under Key space, Locks.\n\
         At first they trust the lock alone."
        ),
        "See the locks",
        "locks",
    )?;
    let (accepted, balance) = deposit_twice(&cluster, "unfenced", false)?;
    let unfenced = format!("Without fencing: {accepted} accepted, and a balance of {balance}.");
    cluster.observe(&load)?;
    cluster.say(
        "Again, with fencing: a write is a transaction that checks its holder's token.\n\
         The holder cannot know that it has stood still, but the store can.",
    )?;
    let (accepted, balance) = deposit_twice(&cluster, "fenced", true)?;
    ensure!(accepted == balance, "deposits of {accepted} have left a balance of {balance}");
    cluster.observe(&load)?;
    let fenced = format!("With fencing: {accepted} accepted, and a balance of {balance}.");
    cluster.finish(load, &format!("{unfenced}\n{fenced}"))
}

/// Returns the sum of the accepted deposits, and the balance.
fn deposit_twice(cluster: &Cluster, account: &str, is_fenced: bool) -> Result<(u64, u64)> {
    let client = cluster.client("node1")?;
    client.put(account, "0")?;
    let (first, seen_first) = lock_and_read(client, account, SHORT_LEASE_SECONDS)?;
    cluster.say(&format!(
        "A gets the lock with token {}, reads {seen_first}, and stands still beyond its lease.",
        first.create_revision
    ))?;
    let (second, seen_second) = lock_and_read(client, account, LONG_LEASE_SECONDS)?;
    let token = second.create_revision;
    cluster.say(&format!("B gets the lock with token {token}, and reads {seen_second}."))?;
    let mut accepted = 0;
    for (who, lock, seen) in [("B", second, seen_second), ("A wakes and", first, seen_first)] {
        let still_holds = Compare {
            key: lock.key,
            target: CompareTarget::Create.into(),
            target_union: Some(TargetUnion::CreateRevision(lock.create_revision)),
            ..Compare::default()
        };
        let value = (seen + DEPOSIT).to_string();
        let put = RequestOp { request: Some(Request::RequestPut(put_request(account, &value))) };
        let compare = is_fenced.then_some(still_holds).into_iter().collect();
        let answer =
            client.call(&TxnRequest { compare, success: vec![put], failure: Vec::new() })?;
        let (outcome, amount) =
            if answer.succeeded { ("accepted", DEPOSIT) } else { ("refused", 0) };
        cluster.say(&format!("{who} writes {value}: {outcome}."))?;
        accepted += amount;
    }
    Ok((accepted, client.get(account)?.parse()?))
}

fn lock_and_read(client: &Client, account: &str, ttl: i64) -> Result<(LockResponse, u64)> {
    let lease = client.call(&LeaseGrantRequest { ttl, id: 0 })?.id;
    let lock = client.call(&LockRequest { name: format!("lock/{account}").into(), lease })?;
    Ok((lock, client.get(account)?.parse()?))
}
