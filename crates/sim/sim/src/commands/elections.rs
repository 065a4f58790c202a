//! `quorate-sim elections`: a table that compares fixed and adaptive election timeouts.

use std::process::ExitCode;

use quorate_raft::Config;
use quorate_sim::elections::{ElectionScene, Seen, Way, watch};
use quorate_sim_kit::Arguments;

const MS: u64 = 1_000_000;
const MINUTE: u64 = 60_000 * MS;

/// The simulated links between members, with their names.
const WAYS: [(&str, Way); 3] = [
    ("1 ms round trip", Way { delay_ns: MS / 2, jitter_ns: MS / 10, lost_ppm: 0 }),
    ("100 ms round trip", Way { delay_ns: 50 * MS, jitter_ns: 5 * MS, lost_ppm: 0 }),
    ("100 ms, 2% lost", Way { delay_ns: 50 * MS, jitter_ns: 5 * MS, lost_ppm: 20_000 }),
];

/// The way a leader's failure is detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timing {
    Fixed,
    Adaptive,
    /// Adaptive, with advice from the `timing` family.
    Advised,
    /// Adaptive, and the end of the leader's process is noticed directly.
    EndSeen,
}

/// The timings with their names; the baseline comes first.
const TIMINGS: [(&str, Timing); 4] = [
    ("fixed", Timing::Fixed),
    ("adaptive", Timing::Adaptive),
    ("adaptive, with heartbeats", Timing::Advised),
    ("adaptive, the end is seen", Timing::EndSeen),
];

/// The subcommand.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let arguments = Arguments::parse(arguments, &["deaths", "hours", "seed"])?;
    let deaths = arguments.number("deaths")?.unwrap_or(200);
    let hours = arguments.number("hours")?.unwrap_or(2);
    let seed = arguments.number("seed")?.unwrap_or(1);
    if deaths > 0 {
        failovers(deaths, seed)?;
    }
    if hours > 0 {
        needless_elections(hours, seed)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn failovers(deaths: u64, seed: u64) -> Result<(), String> {
    println!(
        "five members, heartbeat 100 ms, election timeout 1000 ms; {deaths} deaths of a leader in each cell, 5 minutes apart"
    );
    println!(
        "| members apart | timeout | leader missed after ms | next commit after ms | p99 | elections for nothing |"
    );
    println!("|---|---|---|---|---|---|");
    for (apart, way) in WAYS {
        let mut fixed = None;
        for (name, timing) in TIMINGS {
            let scene = ElectionScene {
                death_every_ns: 5 * MINUTE,
                lasts_ns: deaths * 5 * MINUTE + MINUTE,
                ..calm(timing, vec![way])
            };
            let mut seen = watch(&scene, seed).map_err(|violation| violation.to_string())?;
            println!("| {apart} | {name} | {} |", cell(&mut seen, &mut fixed));
        }
    }
    println!();
    Ok(())
}

fn needless_elections(hours: u64, seed: u64) -> Result<(), String> {
    println!("elections for nothing in {hours} hours without a death");
    println!("| scene | fixed | adaptive | adaptive, with heartbeats |");
    println!("|---|---|---|---|");
    let way = |ms| Way { delay_ns: ms * MS / 2, jitter_ns: ms * MS / 10, lost_ppm: 1_000 };
    let [(_, near), (_, far), _] = WAYS;
    let scenes = [
        ("1 ms round trip", vec![near], 0),
        ("100 ms round trip", vec![far], 0),
        ("10, 200 and 20 ms, 5 minutes each", vec![way(10), way(200), way(20)], 0),
        ("1 ms, one pause in 50 up to 800 ms", vec![near], 800 * MS),
    ];
    for (name, ways, long_pause_ns) in scenes {
        let mut counts = Vec::new();
        for timing in [Timing::Fixed, Timing::Adaptive, Timing::Advised] {
            let lasts_ns = hours * 60 * MINUTE;
            let scene = ElectionScene { lasts_ns, long_pause_ns, ..calm(timing, ways.clone()) };
            let seen = watch(&scene, seed).map_err(|violation| violation.to_string())?;
            counts.push(seen.false_elections.to_string());
        }
        println!("| {name} | {} |", counts.join(" | "));
    }
    Ok(())
}

fn calm(timing: Timing, ways: Vec<Way>) -> ElectionScene {
    ElectionScene {
        members: 5,
        config: Config { adaptive_timeout: timing != Timing::Fixed, ..Config::default() },
        is_advised: timing == Timing::Advised,
        long_pause_ns: 0,
        ways,
        way_lasts_ns: 5 * MINUTE,
        sync_ns: 2 * MS,
        death_every_ns: 0,
        seen: timing == Timing::EndSeen,
        lasts_ns: 0,
    }
}

/// Formats a row's means, each relative to the baseline's, which `fixed` keeps.
fn cell(seen: &mut Seen, fixed: &mut Option<[u64; 2]>) -> String {
    seen.outages_ns.sort_unstable();
    let mean = |times: &[u64]| times.iter().sum::<u64>() / MS / (times.len() as u64).max(1);
    let p99 = seen.outages_ns.get(seen.outages_ns.len() * 99 / 100).copied().unwrap_or(0) / MS;
    let means = [mean(&seen.detections_ns), mean(&seen.outages_ns)];
    let beside = |(ms, fixed_ms): (u64, u64)| {
        let percent = (100 * ms).div_ceil(fixed_ms.max(1)).cast_signed() - 100;
        if percent == 0 { ms.to_string() } else { format!("{ms} ({percent:+} %)") }
    };
    let means: Vec<String> =
        means.into_iter().zip(*fixed.get_or_insert(means)).map(beside).collect();
    format!("{} | {p99} | {}", means.join(" | "), seen.false_elections)
}
