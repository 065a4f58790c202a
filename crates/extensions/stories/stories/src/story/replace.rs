//! A member that has lost its disk is replaced.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use quorate_daemon::demo;
use serde_json::Value;

use super::HEALTHY;
use crate::cluster::{Cluster, Setup, add_flags, ms};

/// With the defaults, the story's writes would all stay in the log.
const SHORT_LOG: &[&str] = &["--snapshot-count=100", "--snapshot-catchup-entries=1000"];

pub(crate) fn replace_member(setup: Setup) -> Result<()> {
    let mut plans = setup.plans()?;
    add_flags(&mut plans, SHORT_LOG);
    let mut cluster = setup.start(plans)?;
    cluster.elect("node1")?;
    cluster.say("node1 leads, and clients write. For this story the logs keep 1000 entries.")?;
    let load = cluster.load(HEALTHY)?;
    cluster.observe(&load)?;
    let burst = cluster.load(&["node1"; 16])?;
    let base = cluster.until(|it| {
        let base = it.client("node1")?.raft()?.base.unwrap_or_default().index;
        ensure!(base >= 100, "node1 has not compacted its log");
        Ok(base)
    })?;
    burst.finish()?;
    cluster
        .say(&format!("node1 has dropped the entries up to {base}: its state contains them."))?;

    cluster.say(
        "node3 loses its disk. It has forgotten its votes, so it must not return\n\
         under its old id: quorate ctl member replace node3",
    )?;
    let lost = Instant::now();
    cluster.kill("node3");
    std::fs::remove_dir_all(&cluster.plan("node3")?.data_dir).context("delete node3's data")?;
    cluster.until(|it| it.ctl("node1", &["member", "replace", "node3"]))?;
    let (joint, last) = cluster.until(|it| joint_change(it, 0))?;
    cluster.say(&format!(
        "Entry {joint} is the joint configuration: a decision needs a majority of the three\n\
         old voters and of the two that stay. Entry {last} leaves it."
    ))?;
    cluster.observe(&load)?;

    cluster.say("A new node3 starts empty. As a learner it cannot cost the majority.")?;
    let started = Instant::now();
    add_flags(&mut cluster.plans, &["--initial-cluster-state=existing"]);
    cluster.restart()?;
    cluster.until(|it| {
        let log = std::fs::read_to_string(&it.plan("node3")?.log)?;
        ensure!(log.contains("installed a snapshot"), "node3 has installed no snapshot");
        Ok(())
    })?;
    let term = cluster.client("node1")?.raft()?.term;
    cluster.say_with_recording(
        "The log no longer reaches back to entry 1, so node3 has got a snapshot.",
        "node3",
        term,
    )?;
    cluster.until(|it| {
        ensure!(it.client("node1")?.raft()?.voters.len() == 3, "node3 has no vote");
        Ok(())
    })?;
    let joined = ms(started.elapsed());
    let (joint, last) = cluster.until(|it| joint_change(it, last))?;
    cluster.say(&format!(
        "It has caught up, and gets its vote by a second joint change: entries {joint} and {last}."
    ))?;
    let span = lost..cluster.observe(&load)?.end;
    let pause = ms(load.so_far().longest_pause(&span));
    let measured = format!(
        "The new member voted {joined} after its start. Writes paused for at most {pause}."
    );
    cluster.finish(load, &measured)
}

/// The entries of node1's log, behind `after`, that enter and leave a joint configuration.
fn joint_change(cluster: &Cluster, after: u64) -> Result<(u64, u64)> {
    let directory = cluster.plan("node1")?.data_dir.display().to_string();
    let from = format!("--from={}", after + 1);
    let printed = demo::run_self(&["log", "print", "--json", &from, "--", &directory])?;
    let mut memberships = Vec::new();
    for line in printed.lines() {
        let entry: Value = serde_json::from_str(line)?;
        if entry.get("kind").is_some_and(|kind| kind == "membership") {
            let number = |name| entry.get(name).and_then(Value::as_u64);
            memberships.extend(number("index").zip(number("bytes")));
        }
    }
    // A joint configuration lists both sets of voters, so it is longer than the one that follows.
    let mut pairs = memberships.iter().zip(memberships.iter().skip(1));
    let found = pairs.find(|(joint, last)| joint.1 > last.1);
    found.map(|(joint, last)| (joint.0, last.0)).context("node1's log has no joint change")
}
