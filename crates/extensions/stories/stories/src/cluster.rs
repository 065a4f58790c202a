//! A story's members, its waits and its output.

use std::{
    fmt,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use quorate_cli_common::output;
use quorate_daemon::demo::{self, Demo, Plan, Signals};
use quorate_etcd_proto::inspect::Role;
use quorate_sites_daemon::{Network, Topology};
use tokio::runtime::{Builder, Runtime};

use crate::{
    client::Client,
    load::{self, Load, Writes},
};

/// A story fails if a step takes longer.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a state lasts, so that it can be measured and seen in the console.
const PHASE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The user has stopped the demo.
#[derive(Debug)]
pub(crate) struct Stopped;

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("stopped")
    }
}

/// What the command gives a story.
pub(crate) struct Setup {
    pub(crate) port: u16,
    pub(crate) home: PathBuf,
    pub(crate) signals: Signals,
}

/// The plans of `node1` to `node3`.
pub(crate) fn three_plans(port: u16, home: &Path, has_stores: bool) -> Result<Vec<Plan>> {
    Ok(Plan::all(home, &demo::ports(port, 3)?, 3, has_stores))
}

impl Setup {
    pub(crate) fn plans(&self) -> Result<Vec<Plan>> {
        three_plans(self.port, &self.home, false)
    }

    /// Starts members that reach each other directly.
    pub(crate) fn start(self, plans: Vec<Plan>) -> Result<Cluster> {
        for (port, name) in plans.iter().flat_map(Plan::ports) {
            demo::check_free(port, name)?;
        }
        let mut demo = Demo::start(&plans, &self.home, self.signals)?;
        ensure!(demo.wait_ready(plans.iter().filter(|it| it.has_store).count())?, Stopped);
        Cluster::new(demo, plans, None)
    }

    /// Starts the members of a topology file's `text`, behind simulated links.
    pub(crate) fn start_topology(self, text: &str, flags: &[&str]) -> Result<Cluster> {
        let topology = Topology::parse(text.as_bytes()).map_err(|error| anyhow!("{error}"))?;
        let (network, mut plans) = Network::start(topology, self.port, &self.home)?;
        add_flags(&mut plans, flags);
        let demo = network.start_members(&plans, &self.home, self.signals)?.context(Stopped)?;
        Cluster::new(demo, plans, Some(network))
    }
}

pub(crate) fn add_flags(plans: &mut [Plan], flags: &[&str]) {
    for plan in plans {
        plan.more_arguments.extend(flags.iter().copied().map(str::to_owned));
    }
}

pub(crate) struct Cluster {
    /// Before the network, so that the members stop while their links work.
    demo: Demo,
    network: Option<Network>,
    pub(crate) plans: Vec<Plan>,
    clients: Vec<Client>,
    pub(crate) runtime: Arc<Runtime>,
    began: Instant,
}

impl Cluster {
    /// The console is the first member's, which no story harms.
    fn new(demo: Demo, plans: Vec<Plan>, network: Option<Network>) -> Result<Self> {
        let runtime = Arc::new(Builder::new_multi_thread().worker_threads(1).enable_all().build()?);
        let clients = plans.iter().map(|plan| Client::new(&runtime, &plan.endpoint()));
        let clients = clients.collect::<Result<_>>()?;
        let cluster = Self { demo, network, plans, clients, runtime, began: Instant::now() };
        output::line(format_args!("Watch it at http://{}/ui\n", cluster.first_endpoint()))?;
        Ok(cluster)
    }

    pub(crate) fn first_endpoint(&self) -> String {
        self.plans.first().map(Plan::endpoint).unwrap_or_default()
    }

    fn member(&self, name: &str) -> Result<(&Plan, &Client)> {
        let found = self.plans.iter().zip(&self.clients).find(|(plan, _)| plan.name == name);
        found.with_context(|| format!("the story has no member {name}"))
    }

    pub(crate) fn plan(&self, name: &str) -> Result<&Plan> {
        Ok(self.member(name)?.0)
    }

    pub(crate) fn client(&self, name: &str) -> Result<&Client> {
        Ok(self.member(name)?.1)
    }

    /// Starts one writer for each name.
    pub(crate) fn load(&self, names: &[&str]) -> Result<Load> {
        Load::start(&names.iter().map(|name| self.client(name)).collect::<Result<Vec<_>>>()?)
    }

    /// Prints an event with its time. Further lines of `text` are indented below it.
    pub(crate) fn say(&self, text: &str) -> Result<()> {
        let (seconds, text) =
            (self.began.elapsed().as_secs_f64(), text.replace('\n', "\n         "));
        Ok(output::line(format_args!("{seconds:5.1} s  {text}"))?)
    }

    /// Runs `quorate ctl` at the member `name`.
    pub(crate) fn ctl(&self, name: &str, words: &[&str]) -> Result<String> {
        demo::ctl(&self.plan(name)?.endpoint(), words)
    }

    pub(crate) fn kill(&mut self, name: &str) {
        self.demo.kill(name);
    }

    pub(crate) fn restart(&mut self) -> Result<()> {
        self.demo.restart_dead(&self.plans).map(drop)
    }

    /// Runs `cut PLACE` or `heal`.
    pub(crate) fn change_links(&self, command: &str) -> Result<()> {
        self.network.as_ref().context("the story has no simulated links")?.execute(command);
        Ok(())
    }

    /// Polls until `attempt` succeeds. Its last error is the reason if time runs out.
    pub(crate) fn until<T>(&mut self, mut attempt: impl FnMut(&Self) -> Result<T>) -> Result<T> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            match attempt(self) {
                Err(_) if Instant::now() < deadline => self.pause(POLL_INTERVAL)?,
                outcome => return outcome.context(format!("after {STEP_TIMEOUT:?}")),
            }
        }
    }

    /// Lets time pass, unless the user stops the demo or a member ends by itself.
    pub(crate) fn pause(&mut self, time: Duration) -> Result<()> {
        let end = Instant::now() + time;
        while Instant::now() < end {
            ensure!(!self.demo.is_stop_requested(), Stopped);
            self.demo.check_alive()?;
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Lets the load run for a phase, and at least for one whole write. Returns that time.
    pub(crate) fn observe(&mut self, load: &Load) -> Result<Range<Instant>> {
        let began = Instant::now();
        self.pause(PHASE)?;
        self.until(|_| load.so_far().median(&(began..Instant::now())))?;
        Ok(began..Instant::now())
    }

    /// The one of `names` that leads, and its term.
    pub(crate) fn leader_among<'a>(&self, names: &[&'a str]) -> Result<(&'a str, u64)> {
        for name in names {
            let raft = self.client(name)?.raft()?;
            if raft.role() == Role::Leader {
                return Ok((name, raft.term));
            }
        }
        Err(anyhow!("none of {} leads", names.join(", ")))
    }

    /// Makes `name` the leader, and returns its term. A story does so again just before its fault,
    /// since leadership may move on a busy machine.
    pub(crate) fn elect(&mut self, name: &str) -> Result<u64> {
        let endpoints = output::listed(self.plans.iter().map(Plan::endpoint));
        self.until(|cluster| {
            if cluster.leader_among(&[name]).is_err() {
                demo::ctl(&endpoints, &["move-leader", name])?;
            }
            Ok(cluster.leader_among(&[name])?.1)
        })
    }

    /// Waits until the member `name` has each of these writes in its own copy.
    pub(crate) fn await_writes(&mut self, name: &str, writes: &Writes) -> Result<()> {
        self.until(|cluster| {
            let missing = writes.missing_from(&cluster.client(name)?.own_keys(load::PREFIX)?);
            ensure!(missing == 0, "{name} lacks {missing} acknowledged writes");
            Ok(())
        })
    }

    /// Ends the load, checks every member's copy, and prints the result.
    pub(crate) fn finish(mut self, load: Load, measured: &str) -> Result<()> {
        let writes = load.finish()?;
        let names: Vec<String> = self.plans.iter().map(|plan| plan.name.clone()).collect();
        names.iter().try_for_each(|name| self.await_writes(name, &writes))?;
        let (count, failed) = (writes.count(), writes.failed);
        result(&format!(
            "{measured}\nEvery member has all {count} acknowledged writes of the load. Failed writes: {failed}."
        ))
    }
}

pub(crate) fn result(text: &str) -> Result<()> {
    Ok(output::line(format_args!("\nResult:  {}", text.replace('\n', "\n         ")))?)
}

/// A time in milliseconds, for people.
pub(crate) fn ms(time: Duration) -> String {
    let ms = time.as_secs_f64() * 1e3;
    if ms < 10.0 { format!("{ms:.1} ms") } else { format!("{ms:.0} ms") }
}
