//! Commands a second through the library `quorate`, hashicorp/raft and dragonboat (`bench/go`).
//!
//! Each run is a new process with three members, TCP on loopback and synced logs. Each writer
//! proposes 256 bytes at the leader and waits until they are applied there. The state machine
//! counts, in memory or with one synced write for each batch. Runs alternate, and the one with the
//! median rate is printed. Needs Go.
//!
//! usage: cargo run --release --bin libraries [-- DIRECTORY [SECONDS]]

#![allow(deprecated, reason = "the measured programs are those of release 0.2.0")]

mod on_disk;

use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate::{Batched, BoxError, Config, Member, StateMachine, TryStateMachine};
use rustix::time::{ClockId, clock_gettime};
use tokio::task::JoinSet;

use crate::on_disk::DiskCount;

const LIBRARIES: [&str; 4] = ["quorate", "hashicorp", "dragonboat", "dragonboat-tan"];
const STATES: [&str; 2] = ["memory", "disk"];
const WRITERS: [usize; 3] = [1, 64, 1024];
const ROUNDS: usize = 3;
const COMMAND_BYTES: usize = 256;
const WARM_UP: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Count(u64);

impl TryStateMachine for Count {
    type Answer = u64;

    fn apply(&mut self, _index: u64, _command: &[u8]) -> u64 {
        self.0 += 1;
        self.0
    }

    fn snapshot(&self) -> Result<Vec<u8>, BoxError> {
        Ok(self.0.to_le_bytes().to_vec())
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError> {
        self.0 = u64::from_le_bytes(snapshot.try_into()?);
        Ok(())
    }
}

fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// Lets each writer propose one command after another, and returns all latencies.
async fn write<M: StateMachine>(
    leader: &Arc<Member<M>>,
    writers: usize,
    time: Duration,
) -> Result<Vec<Duration>, BoxError> {
    let (end, mut running) = (Instant::now() + time, JoinSet::new());
    for _ in 0..writers {
        let leader = Arc::clone(leader);
        running.spawn(async move {
            let (mut latencies, mut began) = (Vec::new(), Instant::now());
            while began < end {
                leader.propose([0; COMMAND_BYTES]).await?;
                latencies.push(began.elapsed());
                began = Instant::now();
            }
            Ok::<_, quorate::Error>(latencies)
        });
    }
    Ok(running.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
}

/// One run of `quorate`. Prints the rate, µs of CPU per command, and p50 and p99 in ms.
#[tokio::main]
async fn run_quorate<M: StateMachine>(
    directory: &Path,
    writers: usize,
    time: Duration,
    machine: fn(&Path) -> Result<M, BoxError>,
) -> Result<(), BoxError> {
    let mut addresses = Vec::new();
    for (id, listener) in (1..).zip([1, 2, 3].map(|_| TcpListener::bind("127.0.0.1:0"))) {
        addresses.push((id, listener?.local_addr()?.to_string()));
    }
    std::fs::create_dir_all(directory)?;
    let start = |id: u64| {
        let config = Config::founder(directory.join(id.to_string()), id, addresses.clone());
        config.bootstrap()?;
        Ok::<_, BoxError>(config.start(machine(&directory.join(format!("{id}.state")))?)?)
    };
    let members = [Arc::new(start(1)?), Arc::new(start(2)?), Arc::new(start(3)?)];
    members[0].propose([0]).await?;
    let leader = members.iter().find(|member| member.leader() == Some(member.id()));
    let leader = leader.ok_or("no leader was elected")?;
    write(leader, writers, WARM_UP).await?;
    let (began, cpu_before) = (Instant::now(), cpu_seconds());
    let mut latencies = write(leader, writers, time).await?;
    let (elapsed, cpu, count) = (began.elapsed(), cpu_seconds() - cpu_before, latencies.len());
    latencies.sort_unstable();
    let [p50, p99] = [50, 99].map(|part| latencies[count * part / 100].as_secs_f64() * 1e3);
    println!("{} {} {p50} {p99}", count as f64 / elapsed.as_secs_f64(), cpu * 1e6 / count as f64);
    Ok(())
}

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

fn compare(parent: &Path, seconds: u64) -> Result<(), BoxError> {
    let directory = std::path::absolute(parent)?.join(format!("libraries-{}", std::process::id()));
    std::fs::create_dir(&directory)?;
    let (go_program, data) = (directory.join("go"), directory.join("data"));
    let mut build = Command::new("go");
    build.args(["build", "-o"]).arg(&go_program);
    if !build.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/go")).status()?.success() {
        return Err("bench/go does not build".into());
    }
    let own_program = std::env::current_exe()?;
    println!("| State | Writers | Library | Commands/s | CPU µs/command | p50 ms | p99 ms |");
    println!("|---|---|---|---|---|---|---|");
    for (state, writers) in STATES.iter().flat_map(|state| WRITERS.map(|count| (state, count))) {
        let mut runs = LIBRARIES.map(|_| Vec::new());
        for _ in 0..ROUNDS {
            for (library, runs) in LIBRARIES.iter().zip(&mut runs) {
                let program = if *library == "quorate" { &own_program } else { &go_program };
                let mut command = Command::new(program);
                command.arg(library).arg(&data).args([writers.to_string(), seconds.to_string()]);
                runs.push(figures(command.arg(state))?);
                std::fs::remove_dir_all(&data)?;
            }
        }
        for (library, mut runs) in LIBRARIES.iter().zip(runs) {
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
        [] => compare(&std::env::temp_dir(), 3),
        [directory] => compare(Path::new(directory), 3),
        [directory, seconds] => compare(Path::new(directory), seconds.parse()?),
        ["quorate", directory, writers, seconds, state @ ("memory" | "disk")] => {
            let time = Duration::from_secs(seconds.parse()?);
            let (directory, writers) = (Path::new(directory), writers.parse()?);
            if state == "memory" {
                return run_quorate(directory, writers, time, |_| Ok(Count::default()));
            }
            run_quorate(directory, writers, time, |path| DiskCount::create(path).map(Batched::new))
        }
        _ => Err("usage: libraries [DIRECTORY [SECONDS]]".into()),
    }
}
