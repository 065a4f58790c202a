//! A run on TiKV's API: the same members and faults, under transactions of TiKV's Go client.
//!
//! That client is a process of its own ([`client`]). It also splits, merges and moves the regions
//! that it uses, while the faults last. Its history is checked for snapshot isolation.

mod client;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use anyhow::Result;
use quorate_check::{Outcome, cycles::Step, isolation};

use self::client::{Client, Observed};
use crate::{
    cluster::Cluster, dice::Dice, ending, judge::Breaches, nemesis::Nemesis, options::Options,
    session::World,
};

/// The faults of a run, unless `--only` names others.
pub const FAULTS: [&str; 12] = [
    "kill-leader",
    "kill-follower",
    "kill-all",
    "pause-leader",
    "pause-follower",
    "cut-leader",
    "cut-halves",
    "bridge",
    "deaf-leader",
    "mute-leader",
    "reset-links",
    "slow-link",
];

/// Each has to succeed at least once in a run.
const RESHAPES: [&str; 4] = ["split", "merge", "move", "lead"];

/// How long transactions may take to resume after a fault. The client's pauses grow to seconds.
const RESUME_MAX: Duration = Duration::from_secs(30);

/// One run; the promises that were broken.
pub async fn shake(options: &Options, program: &std::path::Path) -> Result<Vec<String>> {
    println!("seed {}, {} members with stores", options.seed, options.members);
    let mut cluster = Cluster::start(options).await?;
    let world = Arc::new(World::new(cluster.endpoints(), false));
    let endpoints: Vec<_> = cluster.members.iter().map(|one| one.client.to_string()).collect();
    let client = Client::start(program, options.seed, &endpoints.join(","))?;
    let mut nemesis = Nemesis::new(&mut cluster, options, &world, Dice::new(options.seed)).await?;
    let slowest = strike(&mut nemesis, &client, options).await?;
    let (tally, _) = nemesis.into_history();
    world.over.store(true, Relaxed);
    let Observed { history, reshapes, errors, audits, complaints, .. } = client.finish().await;

    let mut breaches = Breaches::new(&options.report);
    for complaint in [complaints, tally.complaints, ending::failures(&mut cluster)].concat() {
        breaches.tell("seen", &complaint);
    }
    breaches.take("isolation", &history, isolation::check(&history)?)?;
    if breaches.told.is_empty() && !detects_lost_append(history.clone())? {
        breaches.tell("seen", "the history passes although a committed append was cut out of it");
    }
    if !breaches.told.is_empty() {
        ending::keep_logs(&cluster, &options.report)?;
        let lines = quorate_check::write_lines(&history)?;
        std::fs::write(options.report.join("history.jsonl"), lines)?;
    }
    for (error, count) in errors {
        println!("{count} times: {error}");
    }
    let reshapes = RESHAPES.map(|kind| format!("{kind}s={}", reshapes.get(kind).unwrap_or(&0)));
    println!(
        "txns={} committed={} unknown={} audits={audits} {} faults={} slowest_resume_ms={} violations={}",
        history.len(),
        history.iter().filter(|one| one.outcome.reply().is_some()).count(),
        history.iter().filter(|one| one.outcome == Outcome::Unknown).count(),
        reshapes.join(" "),
        tally.faults,
        slowest.as_millis(),
        breaches.told.len()
    );
    cluster.end().await;
    Ok(breaches.told)
}

/// Breaks and mends until there was enough of everything. Answers the longest wait for
/// transactions, counted from when every member served etcd's API again.
async fn strike(nemesis: &mut Nemesis<'_>, client: &Client, options: &Options) -> Result<Duration> {
    anyhow::ensure!(client.progresses(RESUME_MAX).await, "no transaction commits before any fault");
    let began = Instant::now();
    let mut slowest = Duration::ZERO;
    while nemesis.tally.complaints.is_empty() {
        let (txns, lacking) = client.look(|seen| {
            let lacking = RESHAPES.into_iter().find(|kind| !seen.reshapes.contains_key(*kind));
            (seen.history.len() as u64, lacking)
        });
        let faults = nemesis.tally.faults;
        let is_enough = txns >= options.ops && faults >= options.faults && lacking.is_none();
        if is_enough && began.elapsed() >= options.duration {
            break;
        }
        if began.elapsed() >= 3 * options.duration + RESUME_MAX {
            let what = format!("only {txns} transactions and {faults} faults; lacks {lacking:?}");
            nemesis.tally.complaints.push(what);
            break;
        }
        nemesis.strike().await?;
        let mended = Instant::now();
        if !client.progresses(RESUME_MAX).await {
            nemesis.tally.complaints.push(format!("no commits or no audit for {RESUME_MAX:?}"));
        }
        slowest = slowest.max(mended.elapsed());
    }
    Ok(slowest)
}

/// Shows that this history could have failed: a committed append is cut out of every read.
fn detects_lost_append(mut history: Vec<isolation::Operation>) -> Result<bool> {
    let committed = history.iter().filter(|one| one.outcome.reply().is_some());
    let last = committed.flat_map(|one| &one.request.steps).rev().find_map(|step| match step {
        Step::Append { element, .. } => Some(*element),
        Step::Read { .. } => None,
    });
    for step in history.iter_mut().flat_map(|one| &mut one.request.steps) {
        if let Step::Read { elements: Some(elements), .. } = step {
            elements.retain(|element| Some(*element) != last);
        }
    }
    Ok(!isolation::check(&history)?.holds())
}
