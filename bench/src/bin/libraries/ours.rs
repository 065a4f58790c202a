//! One run of `quorate`, as `bench/go/main.go` makes one of a Go library.

use std::io::Read;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate::{
    Batch, BoxError, Config, FrozenState, LogPosition, Machine, RawBytes, Replica, Start,
};
use rustix::time::{ClockId, clock_gettime};
use tokio::task::JoinSet;

const COMMAND_BYTES: usize = 256;
const WARM_UP: Duration = Duration::from_secs(1);
/// Longer than the pause between two rounds in which the members spread their leaders.
const SETTLED: Duration = Duration::from_secs(4);
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default)]
pub struct Count(u64);

impl Machine for Count {
    type Command = Vec<u8>;
    type Answer = Vec<u8>;
    type Codec = RawBytes;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<Vec<u8>>) -> Result<Vec<Vec<u8>>, BoxError> {
        Ok(batch.map(|_, _| {
            self.0 += 1;
            Vec::new()
        }))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let count = self.0;
        Ok(FrozenState::new(move |to| Ok(write!(to, "{count}")?)))
    }

    fn restore(&mut self, from: &mut dyn Read, _: LogPosition) -> Result<(), BoxError> {
        self.0 = std::io::read_to_string(from)?.parse()?;
        Ok(())
    }
}

fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// Lets each writer propose one command after another, each to a random group, and returns all
/// latencies.
async fn write<M: Machine<Command = Vec<u8>>>(
    leaders: &Arc<Vec<Replica<M>>>,
    writers: u64,
    time: Duration,
) -> Result<Vec<Duration>, BoxError> {
    let end = Instant::now() + time;
    let mut running = JoinSet::new();
    for mut random in 0..writers {
        let leaders = Arc::clone(leaders);
        running.spawn(async move {
            let mut latencies = Vec::new();
            let mut began = Instant::now();
            let command = vec![0; COMMAND_BYTES];
            while began < end {
                random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
                propose(&leaders[(random >> 33) as usize % leaders.len()], &command).await?;
                latencies.push(began.elapsed());
                began = Instant::now();
            }
            Ok::<_, quorate::Error>(latencies)
        });
    }
    Ok(running.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
}

/// Retries a command that fails, as the Go side does.
async fn propose<M: Machine>(at: &Replica<M>, command: &M::Command) -> Result<(), quorate::Error> {
    let mut first_failure = None;
    while let Err(error) = at.propose(command).await.map(drop) {
        if first_failure.get_or_insert_with(Instant::now).elapsed() > TIMEOUT {
            return Err(error);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// The replica that leads, once the group has committed a command.
async fn leader<M: Machine<Command = Vec<u8>>>(
    replicas: &[Replica<M>],
) -> Result<Replica<M>, BoxError> {
    let began = Instant::now();
    while began.elapsed() < TIMEOUT {
        propose(&replicas[0], &vec![0]).await?;
        if let Some(leader) = replicas.iter().find(|it| it.leader() == Some(it.id())) {
            return Ok(leader.clone());
        }
    }
    Err("no leader was elected".into())
}

/// The leaders of `groups` new groups on all members, once they have stopped moving.
async fn create<M: Machine<Command = Vec<u8>>>(
    members: &[Replica<M>],
    groups: u64,
) -> Result<Vec<Replica<M>>, BoxError> {
    let mut calls = JoinSet::new();
    for group in 1..=groups {
        let members = members.to_vec();
        calls.spawn(async move {
            members[0].create_group(group, &[1, 2, 3]).await?;
            let mut replicas = Vec::new();
            for member in &members {
                member.read(|_| ()).await?;
                replicas.push(member.replica(group).await?);
            }
            Ok::<_, BoxError>(replicas)
        });
    }
    let groups = calls.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
    let began = Instant::now();
    while began.elapsed() < TIMEOUT {
        let mut calls = JoinSet::new();
        for replicas in groups.iter().cloned() {
            calls.spawn(async move { leader(&replicas).await });
        }
        let leaders = calls.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
        tokio::time::sleep(SETTLED).await;
        let moved = leaders.iter().filter(|it| it.leader() != Some(it.id())).count();
        let led = [1, 2, 3].map(|id| leaders.iter().filter(|it| it.id() == id).count());
        eprintln!("the members lead {led:?} groups, of which {moved} have moved since");
        if moved == 0 {
            return Ok(leaders);
        }
    }
    Err("the leaders keep moving".into())
}

/// Prints the rate, µs of CPU per command, and p50 and p99 in ms.
#[tokio::main]
pub async fn run<M: Machine<Command = Vec<u8>>>(
    directory: &Path,
    groups: u64,
    writers: u64,
    time: Duration,
    machine: fn(&Path) -> Result<M, BoxError>,
) -> Result<(), BoxError> {
    let mut addresses = Vec::new();
    for (id, listener) in (1..).zip([1, 2, 3].map(|_| TcpListener::bind("127.0.0.1:0"))) {
        addresses.push((id, listener?.local_addr()?.to_string()));
    }
    std::fs::create_dir_all(directory)?;
    let mut members = Vec::new();
    for id in 1..=3 {
        let own = directory.join(id.to_string());
        let mut config = Config::founder(&own, id, addresses.clone());
        let machine = move |group: u64| machine(&own.with_extension(format!("{group}.state")));
        let first = machine(0)?;
        if groups > 1 {
            config = config.request_timeout(TIMEOUT).groups(machine);
        }
        members.push(config.open(Start::Found, first).await?);
    }
    let first = leader(&members).await?;
    let leaders = Arc::new(if groups > 1 { create(&members, groups).await? } else { vec![first] });
    write(&leaders, writers, WARM_UP).await?;
    let began = Instant::now();
    let cpu_before = cpu_seconds();
    let mut latencies = write(&leaders, writers, time).await?;
    let elapsed = began.elapsed();
    let cpu = cpu_seconds() - cpu_before;
    let count = latencies.len();
    latencies.sort_unstable();
    let [p50, p99] = [50, 99].map(|part| latencies[count * part / 100].as_secs_f64() * 1e3);
    println!("{} {} {p50} {p99}", count as f64 / elapsed.as_secs_f64(), cpu * 1e6 / count as f64);
    Ok(())
}
