//! Leaders that work, but badly: on a slow disk, far from the clients, or dishonestly.

use std::time::Instant;

use anyhow::{Context, Result};
use quorate_cli_common::output;
use quorate_daemon::demo;

use super::HEALTHY;
use crate::{
    cluster::{Setup, ms, result},
    slow_member::{self, SYNC_DELAY},
};

/// The round trips of `docs/topologies/three-regions.yaml`.
const THREE_REGIONS: &str = "
places: [{name: frankfurt}, {name: washington}, {name: dallas}]
parent: [frankfurt, washington, dallas]
links:
  - {between: [washington, dallas], round-trip-ms: 31}
  - {between: [washington, frankfurt], round-trip-ms: 91}
  - {between: [dallas, frankfurt], round-trip-ms: 123}
";

pub(crate) fn slow_disk(setup: Setup) -> Result<()> {
    let switch = slow_member::switch(&setup.home);
    let plans = slow_member::plans(setup.port, &setup.home)?;
    let mut cluster = setup.start(plans)?;
    cluster.elect("node3")?;
    cluster.say("node3 leads. Clients write through node1 and node2.")?;
    let load = cluster.load(HEALTHY)?;
    let well = cluster.observe(&load)?;

    cluster.elect("node3")?;
    cluster.say(&format!(
        "Each sync of node3 now takes {} longer. Its heartbeats stay punctual, so Raft\n\
         holds no election. The two followers can commit without that disk,\n\
         so the median hides the fault: look at the slowest writes.",
        ms(SYNC_DELAY)
    ))?;
    std::fs::write(&switch, "").with_context(|| format!("write {}", switch.display()))?;
    let slowed = Instant::now();
    let (leader, term) = cluster.until(|it| it.leader_among(HEALTHY))?;
    let slow = slowed..Instant::now();
    cluster.say_with_recording(&format!(
        "{leader} leads. Members compare their syncs, and a leader with a slow disk hands over.\n\
         The disk stays slow, but the two others are a majority."
    ), leader, term)?;
    let after = cluster.observe(&load)?;

    let writes = load.so_far();
    let lasted = (slow.end - slow.start).as_secs_f64();
    let [well, slow, after] = [well, slow, after].map(|span| {
        let slowest = writes.latencies(&span).pop().unwrap_or_default();
        writes.median(&span).map(|median| format!("median {}, slowest {}", ms(median), ms(slowest)))
    });
    let measured = format!(
        "Writes at first: {}.\nUnder the slow leader, for {lasted:.0} s: {}.\nAfter the move: {}.",
        well?, slow?, after?
    );
    cluster.finish(load, &measured)
}

pub(crate) fn far_leader(setup: Setup) -> Result<()> {
    let mut cluster = setup.start_topology(THREE_REGIONS, &["--leader-hold-time=8s"])?;
    cluster.elect("dallas")?;
    cluster.say(
        "dallas leads, and all clients are in frankfurt. On the simulated links a write takes\n\
         123 ms to dallas and back, 31 ms for the second replica in washington,\n\
         and a wait for the message that tells frankfurt of the commit.",
    )?;
    let load = cluster.load(&["frankfurt"; 4])?;
    let far = cluster.observe(&load)?;
    cluster.say(
        "The leader predicts the latency under each member, from round trips and requests.\n\
         A gain must last, or leadership would swing: 5 minutes by default, and 8 s here.",
    )?;
    let (leader, term) = cluster.until(|it| it.leader_among(&["frankfurt"]))?;
    cluster.say_with_recording(
        "frankfurt leads. A write now takes one round trip to washington, of 91 ms.",
        leader,
        term,
    )?;
    let near = cluster.observe(&load)?;
    let writes = load.so_far();
    let far = ms(writes.median(&far)?);
    let near = ms(writes.median(&near)?);
    cluster.finish(load, &format!("The median write took {far}, and {near} after the move."))
}

pub(crate) fn leader_lies() -> Result<()> {
    output::line(
        "This story is simulated, and has no console: a real member cannot be told to lie.\n\
         The server's own engines run on a simulated network, with simulated signatures.\n",
    )?;
    // That command fails unless each mode ends as the result says.
    output::line(demo::run_self(&["equivocate"])?.trim_end())?;
    result(
        "Raft forks, since two majorities of three may share only the liar.\n\
         Signatures prove afterwards who it was. Two quorums of three among four\n\
         share an honest member, so the Byzantine-safe mode does not fork.",
    )
}
