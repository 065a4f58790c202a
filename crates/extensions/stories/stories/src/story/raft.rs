//! The loss of a leader, by its death and by a partition.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::HEALTHY;
use crate::cluster::{Setup, ms};

const LOCAL_NETWORK: &str = "
places: [{name: node1}, {name: node2}, {name: node3}]
parent: [node1, node2, node3]
links:
  - {between: [node1, node2], round-trip-ms: 1}
  - {between: [node1, node3], round-trip-ms: 1}
  - {between: [node2, node3], round-trip-ms: 1}
";

pub(crate) fn leader_dies(setup: Setup) -> Result<()> {
    let plans = setup.plans()?;
    let mut cluster = setup.start(plans)?;
    let term = cluster.elect("node3")?;
    cluster.say(&format!("node3 leads term {term}. Clients write through node1 and node2."))?;
    let load = cluster.load(HEALTHY)?;
    cluster.observe(&load)?;

    cluster.elect("node3")?;
    cluster.say(
        "node3 gets SIGKILL. The others see its connections close,\n\
         so they do not wait for the election timeout.",
    )?;
    let killed = Instant::now();
    cluster.kill("node3");
    let (leader, term) = cluster.until(|it| it.leader_among(HEALTHY))?;
    cluster.say_with_recording(
        &format!(
            "{leader} wins term {term} with two votes of three. A member votes only for a log\n\
         as new as its own, so the winner has every committed write."
        ),
        leader,
        term,
    )?;
    let span = killed..cluster.observe(&load)?.end;

    let writes = load.so_far();
    cluster.say("node3 starts again.")?;
    cluster.restart()?;
    cluster.await_writes("node3", &writes)?;
    let missed = writes.latencies(&span).len();
    cluster.say(&format!("node3 has got the {missed} writes that it missed."))?;
    cluster.observe(&load)?;
    let pause = ms(writes.longest_pause(&span));
    cluster.finish(load, &format!("While node3 was down, writes paused for at most {pause}."))
}

pub(crate) fn partition(setup: Setup) -> Result<()> {
    let mut cluster = setup.start_topology(LOCAL_NETWORK, &[])?;
    let term = cluster.elect("node3")?;
    cluster.say(&format!("node3 leads term {term}. Clients write through node1 and node2."))?;
    cluster.client("node1")?.put("colour", "red")?;
    let load = cluster.load(HEALTHY)?;
    cluster.observe(&load)?;

    cluster.elect("node3")?;
    cluster.say(
        "The simulated links of node3 fall silent. Silence may be mere slowness,\n\
         so the others wait for the election timeout.",
    )?;
    let cut = Instant::now();
    cluster.change_links("cut node3")?;
    let (leader, term) = cluster.until(|it| it.leader_among(HEALTHY))?;
    cluster.client(leader)?.put("colour", "green")?;
    cluster.say_with_recording(
        &format!("{leader} wins term {term}, and changes the key colour from red to green."),
        leader,
        term,
    )?;
    let alone = cluster.client("node3")?.with_timeout(Duration::from_secs(2));
    let read = alone.get("colour").err().context("node3 has served a read without a majority")?;
    let write = alone.put("size", "large").err().context("node3 has committed a write alone")?;
    cluster.say(&format!(
        "node3 still has red, but without a majority it can confirm nothing.\n\
         A read there: {read}. A write: {write}."
    ))?;
    let span = cut..cluster.observe(&load)?.end;

    let writes = load.so_far();
    let own_term = cluster.client("node3")?.raft()?.term;
    cluster.say(&format!(
        "The links heal. node3 is in term {own_term}: it raises its term only after a pre-vote,\n\
         so its return forces no election."
    ))?;
    let healed = Instant::now();
    cluster.change_links("heal")?;
    cluster.await_writes("node3", &writes)?;
    let caught_up = ms(healed.elapsed());
    let node3 = cluster.client("node3")?;
    let colour = node3.get("colour")?;
    let term = node3.raft()?.term;
    ensure!(colour == "green", "node3 has served the stale value {colour:?}");
    cluster.say(&format!("node3 has caught up in term {term}, and reads {colour}."))?;
    cluster.observe(&load)?;
    let pause = ms(writes.longest_pause(&span));
    let measured = format!(
        "The majority's writes paused for at most {pause}. node3 caught up in {caught_up}."
    );
    cluster.finish(load, &measured)
}
