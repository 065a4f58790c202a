//! Commands a second through the library `quorate`, hashicorp/raft and dragonboat (`bench/go`).
//!
//! Each run is a new process with three members, TCP on loopback and synced logs. Each writer
//! proposes 256 bytes at the leader of a random group, and waits until they are applied there. The
//! state machine counts, in memory or with one synced write for each batch. Runs alternate, and the
//! one with the median rate is printed. Needs Go.
//!
//! With many groups the state is in memory, and dragonboat runs with several numbers of workers.
//!
//! usage: cargo run --release --bin libraries [-- DIRECTORY [SECONDS [GROUPS]]]

mod on_disk;
mod ours;

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate::BoxError;

use crate::on_disk::DiskCount;
use crate::ours::Count;

const ROUNDS: usize = 3;

/// The rows of a table.
struct Table {
    libraries: &'static [&'static str],
    states: &'static [&'static str],
    writers: &'static [u64],
}

const ONE_GROUP: Table = Table {
    libraries: &["quorate", "hashicorp", "dragonboat", "dragonboat-tan"],
    states: &["memory", "disk"],
    writers: &[1, 64, 1024],
};

/// Tan is left out: its public form preallocates and syncs a file for each replica.
const MANY_GROUPS: Table = Table {
    libraries: &["quorate", "dragonboat-1", "dragonboat-2", "dragonboat"],
    states: &["memory"],
    writers: &[64, 1024, 16384],
};

/// The figures that `command` prints on its last line.
fn figures(command: &mut Command) -> Result<[f64; 4], BoxError> {
    let output = command.stdin(Stdio::null()).output()?;
    if !output.status.success() {
        return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    let text = String::from_utf8(output.stdout)?;
    let words = text.lines().last().unwrap_or_default().split(' ');
    let figures: Vec<f64> = words.map(str::parse).collect::<Result<_, _>>()?;
    Ok(figures.as_slice().try_into()?)
}

fn compare(parent: &Path, seconds: u64, groups: u64) -> Result<(), BoxError> {
    let directory = std::path::absolute(parent)?.join(format!("libraries-{}", std::process::id()));
    std::fs::create_dir(&directory)?;
    let go_program = directory.join("go");
    let data = directory.join("data");
    let mut build = Command::new("go");
    build.args(["build", "-o"]).arg(&go_program);
    if !build.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/go")).status()?.success() {
        return Err("bench/go does not build".into());
    }
    let own_program = std::env::current_exe()?;
    let Table { libraries, states, writers } = if groups > 1 { MANY_GROUPS } else { ONE_GROUP };
    println!("| State | Writers | Library | Commands/s | CPU µs/command | p50 ms | p99 ms |");
    println!("|---|---|---|---|---|---|---|");
    let rows = states.iter().flat_map(|state| writers.iter().map(move |count| (state, *count)));
    for (state, writers) in rows {
        let mut runs = vec![Vec::new(); libraries.len()];
        for _ in 0..ROUNDS {
            for (library, runs) in libraries.iter().zip(&mut runs) {
                let program = if *library == "quorate" { &own_program } else { &go_program };
                let mut command = Command::new(program);
                command.arg(library).arg(&data).args([writers.to_string(), seconds.to_string()]);
                runs.push(figures(command.arg(state).arg(groups.to_string()))?);
                std::fs::remove_dir_all(&data)?;
            }
        }
        for (library, mut runs) in libraries.iter().zip(runs) {
            runs.sort_by(|one, other| one[0].total_cmp(&other[0]));
            let [rate, cpu, p50, p99] = runs[ROUNDS / 2];
            println!(
                "| {state} | {writers} | {library} | {rate:.0} | {cpu:.1} | {p50:.2} | {p99:.2} |"
            );
        }
    }
    Ok(std::fs::remove_dir_all(&directory)?)
}

fn main() -> Result<(), BoxError> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => compare(&std::env::temp_dir(), 3, 1),
        [directory] => compare(Path::new(directory), 3, 1),
        [directory, seconds] => compare(Path::new(directory), seconds.parse()?, 1),
        [directory, seconds, groups] => {
            compare(Path::new(directory), seconds.parse()?, groups.parse()?)
        }
        ["quorate", directory, writers, seconds, state @ ("memory" | "disk"), groups] => {
            let time = Duration::from_secs(seconds.parse()?);
            let directory = Path::new(directory);
            let groups = groups.parse()?;
            let writers = writers.parse()?;
            if state == "memory" {
                return ours::run(directory, groups, writers, time, |_| Ok(Count::default()));
            }
            ours::run(directory, groups, writers, time, DiskCount::create)
        }
        _ => Err("usage: libraries [DIRECTORY [SECONDS [GROUPS]]]".into()),
    }
}
