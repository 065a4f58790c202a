//! A hot region splits and spreads, under a bank's transactions.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use quorate_sorted::SortedSet;
use serde_json::Value;
use tokio::task::JoinSet;

use crate::{
    bank::{ACCOUNTS, Bank, TELLERS, TOTAL},
    cluster::{Cluster, Setup, result, three_plans},
};

/// The load counts as spread when no store has more than this percentage of it.
const SPREAD_PERCENT: u64 = 60;
const SPREAD_TIMEOUT: Duration = Duration::from_secs(100);
/// The scheduler is paused for so long, so that the hot region can be seen.
const HOT_TIME: Duration = Duration::from_secs(6);

pub(crate) fn hot_shard(setup: Setup) -> Result<()> {
    let plans = three_plans(setup.port, &setup.home, true)?;
    let mut cluster = setup.start(plans)?;
    cluster.until(|it| it.ctl("node1", &["region", "scheduler", "pause"]))?;
    let bank = Arc::new(cluster.runtime.block_on(Bank::open(&cluster.first_endpoint()))?);
    cluster.say(&format!(
        "{ACCOUNTS} accounts with {TOTAL} in all lie in one region, which is one Raft group.\n\
         {TELLERS} clients transfer money, and an auditor sums all accounts again and again."
    ))?;
    let mut tasks = JoinSet::new();
    for teller in 0..TELLERS {
        tasks.spawn_on(Arc::clone(&bank).run_teller(teller), cluster.runtime.handle());
    }
    tasks.spawn_on(Arc::clone(&bank).run_auditor(), cluster.runtime.handle());
    cluster.pause(HOT_TIME)?;
    let hot = cluster.until(busiest_percent)?;
    cluster.say(&format!(
        "The region's leader has {hot} % of the load. Moving it would only move the problem,\n\
         so the region must split first. The scheduler, paused until now, is let go."
    ))?;
    cluster.ctl("node1", &["region", "scheduler", "auto"])?;

    let (began, mut told) = (Instant::now(), SortedSet::new());
    let spread = loop {
        let audits = bank.audits.load(Relaxed);
        cluster.pause(Duration::from_secs(1))?;
        if let Some(ended) = tasks.try_join_next() {
            ended??;
        }
        let has_split = tell_plans(&mut cluster, &mut told)?;
        let percent = cluster.until(busiest_percent)?;
        if has_split && percent <= SPREAD_PERCENT && bank.audits.load(Relaxed) > audits + 1 {
            break percent;
        }
        ensure!(
            began.elapsed() < SPREAD_TIMEOUT,
            "one store has {percent} % of the load after {SPREAD_TIMEOUT:?}. The scheduler ignores under 100 requests a second: try a release build on an idle machine"
        );
    };
    let seconds = began.elapsed().as_secs();
    cluster.say(
        "A transfer may now span two groups. Two-phase commit keeps it atomic,\n\
         and the auditor reads all groups at one timestamp.",
    )?;
    cluster.pause(HOT_TIME)?;
    tell_plans(&mut cluster, &mut told)?;
    if let Some(ended) = tasks.try_join_next() {
        ended??;
    }
    let (transfers, audits) = (bank.transfers.load(Relaxed), bank.audits.load(Relaxed));
    result(&format!(
        "The busiest store's share of the load fell from {hot} % to {spread} % in {seconds} s.\n\
         Beside {transfers} transfers, each of {audits} audits found {TOTAL}."
    ))
}

/// The list `field` of a command's JSON.
fn listed(cluster: &Cluster, words: &[&str], field: &str) -> Result<Vec<Value>> {
    let printed = cluster.ctl("node1", &[words, &["--write-out=json"]].concat())?;
    let answer: Value = serde_json::from_str(&printed)?;
    answer.get(field).and_then(Value::as_array).cloned().with_context(|| format!("no {field}"))
}

fn busiest_percent(cluster: &Cluster) -> Result<u64> {
    let stores = listed(cluster, &["store", "load"], "stores")?;
    let loads = || stores.iter().filter_map(|store| store.get("load")?.as_u64());
    (100 * loads().max().unwrap_or(0)).checked_div(loads().sum()).context("the stores have no load")
}

/// Prints the plans that have ended since the last call. Returns whether any was a split.
fn tell_plans(cluster: &mut Cluster, told: &mut SortedSet<u64>) -> Result<bool> {
    let plans = cluster.until(|it| listed(it, &["region", "plan", "--all"], "plans"))?;
    let mut has_split = false;
    for plan in plans.iter().rev() {
        let text = |name| plan.get(name).and_then(Value::as_str).unwrap_or_default();
        let number = |name| plan.get(name).and_then(Value::as_u64).unwrap_or_default();
        if text("state") == "done" {
            has_split |= text("kind") == "split";
            if told.insert(number("id")) {
                let (region, kind, reason) = (number("region"), text("kind"), text("reason"));
                cluster.say(&format!("Region {region}, {kind}: {reason}."))?;
            }
        }
    }
    Ok(has_split)
}
