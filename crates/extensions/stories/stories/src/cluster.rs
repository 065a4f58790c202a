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
    viewer::{Title, Viewer},
};

/// A story fails if a step takes longer.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a state lasts, so that it can be measured.
const PHASE: Duration = Duration::from_secs(5);
/// The same if a viewer must read about it, and see it in the console's charts.
const WATCHED_PHASE: Duration = Duration::from_secs(10);
/// The interval at which a story asks whether its viewer is ready.
const READY_INTERVAL: Duration = Duration::from_millis(250);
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
    /// `None` if the story has no viewer.
    pub(crate) watched: Option<Title>,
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
    pub(crate) fn start(self, mut plans: Vec<Plan>) -> Result<Cluster> {
        self.prepare_for_viewer(&mut plans);
        for (port, name) in plans.iter().flat_map(Plan::ports) {
            demo::check_free(port, name)?;
        }
        let mut demo = Demo::start(&plans, &self.home, self.signals)?;
        ensure!(demo.wait_ready(plans.iter().filter(|it| it.has_store).count())?, Stopped);
        Cluster::new(demo, plans, None, self.watched)
    }

    /// Starts the members of a topology file's `text`, behind simulated links.
    pub(crate) fn start_topology(self, text: &str, flags: &[&str]) -> Result<Cluster> {
        let topology = Topology::parse(text.as_bytes()).map_err(|error| anyhow!("{error}"))?;
        let (network, mut plans) = Network::start(topology, self.port, &self.home)?;
        add_flags(&mut plans, flags);
        self.prepare_for_viewer(&mut plans);
        let demo = network.start_members(&plans, &self.home, self.signals)?.context(Stopped)?;
        Cluster::new(demo, plans, Some(network), self.watched)
    }

    fn prepare_for_viewer(&self, plans: &mut [Plan]) {
        for plan in plans {
            plan.is_watched = self.watched.is_some();
        }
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
    viewer: Option<Viewer>,
}

impl Cluster {
    /// The console is the first member's, which no story harms.
    fn new(
        demo: Demo,
        plans: Vec<Plan>,
        network: Option<Network>,
        watched: Option<Title>,
    ) -> Result<Self> {
        let runtime = Arc::new(Builder::new_multi_thread().worker_threads(1).enable_all().build()?);
        let clients = plans.iter().map(|plan| Client::new(&runtime, &plan.endpoint()));
        let clients = clients.collect::<Result<_>>()?;
        let mut cluster =
            Self { demo, network, plans, clients, runtime, began: Instant::now(), viewer: None };
        output::line(format_args!("Watch it at http://{}/ui\n", cluster.first_endpoint()))?;
        if let Some(title) = watched {
            cluster.await_viewer(title)?;
        }
        Ok(cluster)
    }

    fn await_viewer(&mut self, title: Title) -> Result<()> {
        let mut viewer = Viewer::new(self.clients.first().context("no member")?, title)?;
        self.until(|_| viewer.publish())?;
        output::line("Press Start in that page, or Enter here.")?;
        while !viewer.is_ready() {
            self.pause(READY_INTERVAL)?;
        }
        viewer.begin();
        self.began = Instant::now();
        self.until(|_| viewer.publish())?;
        self.viewer = Some(viewer);
        Ok(())
    }

    pub(crate) fn first_endpoint(&self) -> String {
        self.plans.first().map_or_default(Plan::endpoint)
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
        self.narrate(text, None)
    }

    /// The same, and gives a viewer a link to a page of the console.
    pub(crate) fn say_with_link(&self, text: &str, label: &str, page: &str) -> Result<()> {
        let url = format!("http://{}/ui/#/{page}", self.first_endpoint());
        self.narrate(text, Some((label, &url)))
    }

    /// The same, with a link to the step at which the member `name` learned the leader of `term`.
    pub(crate) fn say_with_recording(&self, text: &str, name: &str, term: u64) -> Result<()> {
        let label = format!("See it in {name}'s flight recorder");
        self.say_with_link(text, &label, &format!("flight?member={name}&term={term}"))
    }

    /// The same, with any link's label and address.
    pub(crate) fn narrate(&self, text: &str, link: Option<(&str, &str)>) -> Result<()> {
        let seconds = self.began.elapsed().as_secs_f64();
        output::line(format_args!("{seconds:5.1} s  {}", text.replace('\n', "\n         ")))?;
        let Some(viewer) = &self.viewer else { return Ok(()) };
        if let Some((label, url)) = link {
            output::line(format_args!("         {label}: {url}"))?;
        }
        viewer.tell(seconds, text, link);
        Ok(())
    }

    /// Gives a viewer a phase to look at the present state.
    pub(crate) fn let_viewer_look(&mut self) -> Result<()> {
        self.pause(if self.viewer.is_some() { WATCHED_PHASE } else { Duration::ZERO })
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
        self.pause(if self.viewer.is_some() { WATCHED_PHASE } else { PHASE })?;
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

    /// Ends the load, checks every member's copy, and concludes.
    pub(crate) fn finish(mut self, load: Load, measured: &str) -> Result<()> {
        let writes = load.finish()?;
        let names: Vec<String> = self.plans.iter().map(|plan| plan.name.clone()).collect();
        names.iter().try_for_each(|name| self.await_writes(name, &writes))?;
        let count = writes.count();
        let failed = writes.failed;
        self.conclude(&format!(
            "{measured}\nEvery member has all {count} acknowledged writes of the load. Failed writes: {failed}."
        ))
    }

    /// Prints the result. For a viewer the members then run on, as those of any demo.
    pub(crate) fn conclude(mut self, text: &str) -> Result<()> {
        result(text)?;
        let Some(mut viewer) = self.viewer.take() else { return Ok(()) };
        viewer.conclude(text);
        self.until(|_| viewer.publish())?;
        output::line("\nThe load has ended. The cluster runs until you press Ctrl-C.")?;
        self.demo.supervise(&self.plans)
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
