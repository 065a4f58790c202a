//! `quorate-sim topology`: tables that measure the effect of sites and of leader placement.

use std::{fs::File, io::Read, process::ExitCode, time::Duration};

use quorate_advice::locality::{TOPOLOGY_BYTES_MAX, Topology};
use quorate_sim::locality::{self, SHIFT_TIME, mean};
use quorate_sim_kit::Arguments;

/// The subcommand. It fails if a leader lands elsewhere than predicted, or moves twice in a shift.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let (path, rest) = arguments.split_first().ok_or("a topology file is needed")?;
    let arguments = Arguments::parse(rest, &["local", "topologies", "hours", "seed"])?;
    let local = u8::try_from(arguments.number("local")?.unwrap_or(70)).ok().filter(|it| *it <= 100);
    let local = local.ok_or("--local is a percentage, up to 100")?;
    let hours = u16::try_from(arguments.number("hours")?.unwrap_or(0));
    let hours = hours.map_err(|_| "--hours is at most 65535")?;
    let seed = arguments.number("seed")?.unwrap_or(1);
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(TOPOLOGY_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("{path}: {error}"))?;
    let topology = Topology::parse(&bytes).map_err(|error| format!("{path}: {error}"))?;
    if topology.places.iter().all(|place| place.requests <= 0.0) {
        return Err(format!("{path}: no place has `requests`"));
    }
    compare(&topology, local, seed)?;
    let topologies = arguments.number("topologies")?.unwrap_or(0);
    let has_landed = topologies == 0 || land(seed, topologies)?;
    let is_calm = hours == 0 || follow(&topology, hours.into(), seed)?;
    Ok(if has_landed && is_calm { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn compare(topology: &Topology, local: u8, seed: u64) -> Result<(), String> {
    let designs = locality::compare(topology, f64::from(local) / 100.0, seed);
    println!("synthetic requests, half of them writes; {local} % of a site's are for its own keys");
    println!("| design | mean ms | predicted | p99 of local requests ms |\n|---|---|---|---|");
    let designs = designs.map_err(|violation| violation.to_string())?;
    for (name, mut design) in ["one stretched group", "parent and sites"].into_iter().zip(designs) {
        design.local.sort_by(f64::total_cmp);
        let p99 = design.local.get(design.local.len() * 99 / 100).unwrap_or(&0.0) * 1e3;
        let measured = mean(&[design.local, design.other].concat()) * 1e3;
        println!("| {name} | {measured:.1} | {:.1} | {p99:.1} |", design.predicted * 1e3);
    }
    Ok(())
}

fn land(seed: u64, topologies: u64) -> Result<bool, String> {
    let mut hits = 0;
    let mut moved = 0;
    let mut error = 0.0_f64;
    for seed in (0..topologies).map(|nth| seed.wrapping_add(nth)) {
        let landing = locality::land(seed).map_err(|violation| violation.to_string())?;
        if landing.is_as_predicted() {
            hits += 1;
        } else {
            println!("seed {seed}: {landing:?}");
        }
        moved += landing.moves;
        error = error.max((landing.predicted / landing.measured - 1.0).abs());
    }
    println!(
        "\nthe leader lands as predicted in {hits} of {topologies} random topologies, with {moved} \
         moves; predicted and measured latency differ by {:.1} % at most",
        error * 100.0
    );
    Ok(hits == topologies)
}

fn follow(topology: &Topology, hours: u64, seed: u64) -> Result<bool, String> {
    let record = locality::follow(topology, Duration::from_hours(hours), seed);
    let moves = record.map_err(|violation| violation.to_string())?.moves;
    let shift = |at: &Duration| at.as_secs() / SHIFT_TIME.as_secs();
    let shifts = shift(&Duration::from_hours(hours).saturating_sub(Duration::from_secs(1)));
    println!("\n{} moves in {hours} hours, in which the clients shift {shifts} times", moves.len());
    for (at, seat) in &moves {
        let name = topology.parent.get(*seat).map_or("?", |place| topology.name(*place));
        println!("{}:{:02} to {name}", at.as_secs() / 3_600, at.as_secs() / 60 % 60);
    }
    Ok(moves.is_sorted_by(|one, next| shift(&one.0) < shift(&next.0)))
}
