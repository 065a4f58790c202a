//! Measures the cost of regions: three stores with a server's settings, on real threads and files,
//! in this process. CPU time and memory come from Linux's `/proc` and cover all stores together.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_random::SplitMix64;
use quorate_sim_kit::Arguments;
use quorate_store_sim::{PairCommand, ThreadedStores};
use quorate_tikv_region::{RegionEpoch, RegionId};
use quorate_tikv_store::{RegionOrder, StoreConfig, StoreHandle, ThreadExecutor};
use quorate_vfs::RealVfs;

use super::Outcome;

const IN_FLIGHT: u64 = 1_000;
const BUSY_REGIONS: u64 = 1_000;
const WORKERS_MAX: usize = 64;
/// The region that is cleared has 256 MiB.
const LARGE_VALUES: (u64, usize) = (4_096, 64 << 10);
const PARTS: [&str; 5] = ["idle", "writes", "clear", "down", "restart"];
const IDLE_WINDOW: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_mins(3);

struct Bench {
    stores: ThreadedStores,
    regions: u64,
    rng: SplitMix64,
    value: Vec<u8>,
}

pub(crate) fn bench(arguments: &[String]) -> Outcome {
    let options = Arguments::parse(arguments, &["dir", "regions", "writes", "workers", "only"])?;
    let only = options.text("only");
    if only.is_some_and(|only| !PARTS.contains(&only)) {
        return Err(format!("--only takes one of {PARTS:?}").into());
    }
    let dir = Path::new(options.text("dir").ok_or("--dir must name a new directory")?);
    let regions = options.number_or("regions", 10_000_u64)?.max(1);
    let writes = options.number_or("writes", 200_000_u64)?.max(1);
    let apply_workers = options.number_or("workers", ThreadExecutor::workers_for_cores())?;
    if !(1..=WORKERS_MAX).contains(&apply_workers) {
        return Err(format!("--workers takes 1 to {WORKERS_MAX}").into());
    }
    fs::create_dir(dir).map_err(|error| format!("create {}: {error}", dir.display()))?;
    let boundaries: Vec<_> = (1..regions).map(|nth| Bytes::from(format!("{nth:012}"))).collect();
    let config = StoreConfig { waits_full_timeout: true, apply_workers, ..StoreConfig::default() };
    let stores = ThreadedStores::new(Arc::new(RealVfs), dir, config, &boundaries);
    let outcome = Bench { stores, regions, rng: SplitMix64::mixed(1), value: vec![7; 64] }
        .run(writes, |part| only.is_none_or(|only| only == part));
    fs::remove_dir_all(dir)?;
    outcome.map(|()| true)
}

impl Bench {
    fn run(&mut self, writes: u64, has: impl Fn(&str) -> bool) -> Outcome<()> {
        let [.., last] = ThreadedStores::IDS;
        let before = resident_bytes()?;
        timed("found, and elect all leaders", || {
            self.start_all().and_then(|()| self.await_leaders())
        })?;
        timed("write 5 times to each region", || self.write(5 * self.regions, self.regions))?;
        if has("idle") {
            timed("cut all logs", || self.await_empty_logs())?;
            self.idle("idle after writes")?;
            let per_replica = resident_bytes()?.saturating_sub(before) / (3 * self.regions);
            println!("resident memory per replica, with data and caches: {per_replica} bytes");
        }
        if has("writes") {
            let regions = self.regions;
            for busy in [1, 10, 100, BUSY_REGIONS].into_iter().filter(|it| *it <= regions) {
                let before = thread_nanos()?;
                self.write(writes, busy)?;
                let mut threads = thread_nanos()?;
                for (name, nanos) in &mut threads {
                    *nanos = nanos.saturating_sub(before.get(name).copied().unwrap_or(0)) / writes;
                }
                threads.retain(|_, nanos| *nanos > 0);
                let nanos: u64 = threads.values().sum();
                println!("CPU per write, {busy} busy regions: {nanos} ns; by thread: {threads:?}");
            }
        }
        if has("clear") {
            self.clear()?;
        }
        if has("down") {
            thread::sleep(IDLE_WINDOW);
            self.stores.stop(last);
            timed("lose a store, and elect all leaders", || self.await_leaders())?;
            self.idle("idle with a store down")?;
        }
        if has("restart") {
            for store in ThreadedStores::IDS {
                self.stores.stop(store);
            }
            timed("open all stores, one after another", || self.start_all())?;
            timed("then serve a write", || self.put_last())?;
            timed("then elect all leaders", || self.await_leaders())?;
        }
        Ok(())
    }

    /// Fills the first region, removes its replica from one store, and adds it back. The time
    /// includes the membership change.
    fn clear(&mut self) -> Outcome<()> {
        let region = RegionId(2);
        let (count, value_bytes) = LARGE_VALUES;
        let small = std::mem::replace(&mut self.value, vec![7; value_bytes]);
        self.write(count, 1)?;
        self.value = small;
        self.await_empty_logs()?;
        let (leader, route) =
            self.stores.leader(region, TIMEOUT).ok_or("a region has no leader")?;
        let mut handles = self.stores.handles();
        handles.retain(|handle| handle.store() != leader.store());
        let leaving = handles.pop().ok_or("no other store runs")?;
        let place = |epoch, stores| -> Outcome<RegionEpoch> {
            let (done, answer) = mpsc::channel();
            leader.order(region, epoch, RegionOrder::Place(stores), move |it| drop(done.send(it)));
            Ok(answer.recv_timeout(TIMEOUT)??.first().ok_or("a move names no region")?.epoch)
        };
        let mut epoch = RegionEpoch { version: route.version, conf_version: 1 };
        timed("clear a replica of 256 MiB", || {
            epoch =
                place(epoch, handles.iter().chain([&leader]).map(StoreHandle::store).collect())?;
            self.await_every(Duration::from_millis(1), |_| leaving.stats().replicas_removed > 0)
        })?;
        timed("copy it back", || place(epoch, ThreadedStores::IDS.into()).map(drop))
    }

    fn await_empty_logs(&self) -> Outcome<()> {
        // The gauge may still be from before the writes.
        thread::sleep(StoreConfig::default().election_timeout * 2);
        self.await_that(|stores| stores.handles().iter().all(|it| it.stats().log_bytes == 0))
    }

    fn start_all(&mut self) -> Outcome<()> {
        for store in ThreadedStores::IDS {
            self.stores.start(store, self.rng.draw(), &[])?;
        }
        Ok(())
    }

    fn await_leaders(&self) -> Outcome<()> {
        self.await_that(|stores| stores.led_regions() as u64 > self.regions)
    }

    fn await_that(&self, holds: impl Fn(&ThreadedStores) -> bool) -> Outcome<()> {
        self.await_every(Duration::from_millis(50), holds)
    }

    fn await_every(&self, pause: Duration, holds: impl Fn(&ThreadedStores) -> bool) -> Outcome<()> {
        let began = Instant::now();
        while !holds(&self.stores) {
            if let Some(error) = self.stores.take_failures().pop() {
                return Err(error.into());
            } else if began.elapsed() > TIMEOUT {
                return Err("the stores did not settle in time".into());
            }
            thread::sleep(pause);
        }
        Ok(())
    }

    /// Prints the load of the first window that is not much below the one before.
    fn idle(&self, what: &str) -> Outcome<()> {
        let window = || -> Outcome<f64> {
            let cpu = cpu_time()?;
            let began = Instant::now();
            thread::sleep(IDLE_WINDOW);
            Ok(100.0 * cpu_time()?.saturating_sub(cpu).div_duration_f64(began.elapsed()))
        };
        // A leader takes 50 heartbeats to give up on a store, and logs are truncated after a delay.
        thread::sleep(2 * IDLE_WINDOW);
        let mut earlier = window()?;
        let mut load = window()?;
        while load < earlier / 2.0 {
            (earlier, load) = (load, window()?);
        }
        println!("{what}: {load:.2} % of a core for {} stores", self.stores.handles().len());
        Ok(())
    }

    /// Sends `count` writes round-robin to the first `busy` regions. A refused write is retried.
    fn write(&mut self, count: u64, busy: u64) -> Outcome<()> {
        let (done, answers) = mpsc::channel();
        let mut sent = 0;
        let mut served = 0;
        while served < count {
            while sent < count && sent - served < IN_FLIGHT {
                self.put(sent % busy, done.clone())?;
                sent += 1;
            }
            match answers.recv_timeout(TIMEOUT)? {
                (_, true) => served += 1,
                (nth, false) => self.put(nth, done.clone())?,
            }
        }
        Ok(())
    }

    /// Writes to the region that a restart would reach last.
    fn put_last(&mut self) -> Outcome<()> {
        let (done, answers) = mpsc::channel();
        loop {
            self.put(self.regions - 1, done.clone())?;
            if answers.recv_timeout(TIMEOUT)?.1 {
                return Ok(());
            }
        }
    }

    fn put(&mut self, nth: u64, done: mpsc::Sender<(u64, bool)>) -> Outcome<()> {
        let leader = self.stores.leader(RegionId(nth + 2), TIMEOUT);
        let (handle, route) = leader.ok_or("a region has no leader")?;
        let key = format!("{nth:012}{:012x}", self.rng.draw() >> 16);
        let key = key.as_bytes();
        let value = Some(self.value.as_slice());
        let command = PairCommand { id: 0, table: 0, key, value, compares: false, expected: None };
        handle.write(route, &command.encode(), move |reply| {
            // The receiver is gone only after an error.
            let _ = done.send((nth, reply.is_ok()));
        });
        Ok(())
    }
}

fn timed(what: &str, work: impl FnOnce() -> Outcome<()>) -> Outcome<()> {
    let cpu = cpu_time()?;
    let began = Instant::now();
    work()?;
    println!("{what}: {:.2?}, CPU {:.2?}", began.elapsed(), cpu_time()?.saturating_sub(cpu));
    Ok(())
}

fn cpu_time() -> Outcome<Duration> {
    Ok(Duration::from_nanos(thread_nanos()?.values().sum()))
}

/// The CPU time of the threads that are alive, by name. None ends during a measurement.
fn thread_nanos() -> Outcome<BTreeMap<String, u64>> {
    let mut nanos = BTreeMap::new();
    for task in fs::read_dir("/proc/self/task")? {
        let task = task?.path();
        let name = fs::read_to_string(task.join("comm"))?;
        let text = fs::read_to_string(task.join("schedstat"))?;
        let used = text.split(' ').next().unwrap_or_default().parse::<u64>()?;
        *nanos.entry(name.trim().to_owned()).or_default() += used;
    }
    Ok(nanos)
}

fn resident_bytes() -> Outcome<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kibibytes = line.and_then(|line| line.split_whitespace().next());
    Ok(kibibytes.ok_or("/proc/self/status has no VmRSS")?.parse::<u64>()? << 10)
}
