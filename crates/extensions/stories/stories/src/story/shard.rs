//! A hot region splits and spreads, under a bank's transactions.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::task::JoinSet;

use crate::{
    bank::{ACCOUNTS, Bank, TELLERS, TOTAL},
    cluster::{Cluster, Setup, three_plans},
};

/// The load counts as spread while every store has less than this multiple of the mean.
const IMBALANCE_MAX: f64 = 1.3;
/// It must be so in this many readings in a row, a second apart: the load of a region that has
/// just split is unknown for three seconds.
const EVEN_READINGS: u32 = 4;
const SPREAD_TIMEOUT: Duration = Duration::from_secs(100);

pub(crate) fn hot_shard(setup: Setup) -> Result<()> {
    let plans = three_plans(setup.port, &setup.home, true)?;
    let mut cluster = setup.start(plans)?;
    cluster.until(|it| it.ctl("node1", &["region", "scheduler", "pause"]))?;
    let bank = Arc::new(cluster.runtime.block_on(Bank::open(&cluster.first_endpoint()))?);
    cluster.say(&format!(
        "{ACCOUNTS} accounts with {TOTAL} in all lie in one region, which is one Raft group.\n\
         {TELLERS} clients read balances and transfer money. An auditor keeps summing all accounts."
    ))?;
    let mut tasks = JoinSet::new();
    for teller in 0..TELLERS {
        tasks.spawn_on(Arc::clone(&bank).run_teller(teller), cluster.runtime.handle());
    }
    tasks.spawn_on(Arc::clone(&bank).run_auditor(), cluster.runtime.handle());
    cluster.let_viewer_look()?;
    let hot = cluster.until(imbalance)?;
    cluster.say_with_link(
        &format!(
            "The region's leader has {hot:.2} times the mean load. Moving it would only move the\n\
             problem, so the region must split first. The scheduler, paused until now, is let go."
        ),
        "See its plans",
        "plans",
    )?;
    cluster.ctl("node1", &["region", "scheduler", "auto"])?;

    let began = Instant::now();
    let mut told = BTreeSet::new();
    let mut even_readings = 0;
    let mut audits_when_uneven = 0;
    let spread = loop {
        cluster.pause(Duration::from_secs(1))?;
        if let Some(ended) = tasks.try_join_next() {
            ended??;
        }
        let has_split = tell_plans(&mut cluster, &mut told)?;
        let ratio = cluster.until(imbalance)?;
        let audits = bank.audits.load(Relaxed);
        if has_split && ratio < IMBALANCE_MAX {
            even_readings += 1;
        } else {
            even_readings = 0;
            audits_when_uneven = audits;
        }
        // The first of two further audits may have begun before the load was spread.
        if even_readings >= EVEN_READINGS && audits > audits_when_uneven + 1 {
            break ratio;
        }
        ensure!(
            began.elapsed() < SPREAD_TIMEOUT,
            "the load is not spread after {SPREAD_TIMEOUT:?}: one store has {ratio:.2} times the mean. The scheduler ignores a store with under 100 requests a second: try a release build on an idle machine"
        );
    };
    let seconds = began.elapsed().as_secs();
    cluster.say(
        "A transfer may now span two groups. Two-phase commit keeps it atomic,\n\
         and the auditor reads all groups at one timestamp.",
    )?;
    cluster.let_viewer_look()?;
    if let Some(ended) = tasks.try_join_next() {
        ended??;
    }
    drop(tasks);
    let transfers = bank.transfers.load(Relaxed);
    let audits = bank.audits.load(Relaxed);
    cluster.conclude(&format!(
        "The busiest store's load fell from {hot:.2} to {spread:.2} times the mean in {seconds} s.\n\
         Beside {transfers} transfers, each of {audits} audits found {TOTAL}."
    ))
}

fn ctl_json(cluster: &Cluster, words: &[&str]) -> Result<Value> {
    Ok(serde_json::from_str(&cluster.ctl("node1", &[words, &["--write-out=json"]].concat())?)?)
}

/// The busiest store's load, as a multiple of the mean.
fn imbalance(cluster: &Cluster) -> Result<f64> {
    let load = ctl_json(cluster, &["store", "load"])?;
    ensure!(load.get("mean_load").and_then(Value::as_u64) > Some(0), "the stores have no load");
    load.get("imbalance").and_then(Value::as_f64).context("no imbalance")
}

/// Prints the plans that have ended since the last call. Returns whether any plan was a split.
fn tell_plans(cluster: &mut Cluster, told: &mut BTreeSet<u64>) -> Result<bool> {
    let answer = cluster.until(|it| ctl_json(it, &["region", "plan", "--all"]))?;
    let plans = answer.get("plans").and_then(Value::as_array).context("no plans")?;
    let mut has_split = false;
    for plan in plans.iter().rev() {
        let text = |name| plan.get(name).and_then(Value::as_str).unwrap_or_default();
        let number = |name| plan.get(name).and_then(Value::as_u64).unwrap_or_default();
        if text("state") == "done" {
            has_split |= text("kind") == "split";
            if told.insert(number("id")) {
                let region = number("region");
                let kind = text("kind");
                let reason = text("reason");
                cluster.say(&format!("Region {region}, {kind}: {reason}."))?;
            }
        }
    }
    Ok(has_split)
}
