//! `quorate demo`: a whole cluster of real server processes on this machine.
//!
//! Node *i*, from 0, serves clients on PORT + 100 *i* and peers on the next port. Once all nodes
//! serve, the demo prints each node's process id and log file, the console's address, and a line
//! `ready endpoints=...` that scripts wait for. Each node first confirms through a pipe that it has
//! bound its ports, because a reply on those ports could come from another cluster.
//!
//! SIGINT, SIGTERM or SIGHUP stops all nodes; SIGUSR1 is forwarded to them
//! (docs/flight-recorder.md). A given directory is kept and reused. A temporary one is removed,
//! unless the demo fails: its logs then show why.
//!
//! Stores that are not members use the ports after the nodes'. They are not among the endpoints.
//!
//! A dead node is reported, and restarted only on SIGUSR2, so that the user can watch how the
//! others react. Each node holds a pipe from the demo, and exits when the demo ends for any reason.

mod commands;
mod keys;
mod node;
mod probe;

use std::{
    ffi::OsString,
    io::{self, Read},
    net::TcpListener,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use clap::Parser;
use quorate_cli_common::{CliError, lacks, output};
use quorate_sorted::SharedSort;
use rustix::process::Signal;

use crate::demo_signals::Task;
use crate::{
    consensus::ConsensusMode,
    extension::{absent_extensions, extensions},
};
pub use crate::{
    demo_signals::Signals,
    demo_story::Story,
    extension::{StoryDemo, TopologyDemo},
};
pub use commands::{ctl, run_self};
use node::Node;
pub use node::Plan;

/// Nodes serve clients on ports this far apart.
const PORT_STEP: u16 = 100;
/// The polling interval for signals and child processes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The demo fails if the cluster does not serve within this time.
const READY_WAIT_MAX: Duration = Duration::from_mins(1);
/// The line that a node prints to the demo once it has bound its ports.
const LISTENING: &str = "listening";
/// The variable that ties a node to the demo that started it.
const TIED: &str = "QUORATE_STOP_WITH_PARENT";
/// The variable that tells a node that a viewer follows a story in its console.
const WATCHED: &str = "QUORATE_DEMO_WATCHED";

const EXAMPLES: &str = "Examples:
  quorate demo
  quorate demo --show leader-dies
  quorate demo --nodes 5 --data-dir demo
  quorate demo --tikv --port 12379";

/// Start a local cluster to try Quorate
#[derive(Debug, Parser)]
#[command(name = "quorate demo", after_help = EXAMPLES)]
struct Arguments {
    /// Play one story on members under load, and print its measured result. In a terminal, wait
    /// for the viewer first, and leave the cluster running
    #[arg(long, value_enum, value_name = "STORY", conflicts_with_all = ["nodes", "consensus", "pq", "topology", "tikv", "stores"])]
    show: Option<Story>,
    /// Number of members; the default is 4 with --consensus bft
    #[arg(long, default_value_t = 3, default_value_if("consensus", "bft", "4"), value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Consensus mode; signing keys are generated in the demo's directory if needed
    #[arg(long, value_enum, default_value_t)]
    consensus: ConsensusMode,
    /// Sign with Ed25519 and ML-DSA-65 together, under an SLH-DSA root
    #[arg(long)]
    pq: bool,
    /// Client port of the first node; node i (from 0) uses PORT + 100*i for clients and the next
    /// port for peers
    #[arg(long, default_value_t = 2379, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// Directory for data and logs; by default a temporary one, removed when the demo stops
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Start the parent and the sites of this topology file, connected by links with simulated
    /// latency that can be cut
    #[arg(long, value_name = "FILE", conflicts_with_all = ["nodes", "consensus", "pq", "tikv"])]
    topology: Option<PathBuf>,
    /// Give each node a store, and serve TiKV's API too
    #[arg(long)]
    tikv: bool,
    /// Number of additional stores that are not members; they use the ports after the nodes'
    #[arg(long, default_value_t = 0, requires = "tikv", value_parser = clap::value_parser!(u16).range(0..=9))]
    stores: u16,
}

/// Its flags, for completion and the manual.
pub fn grammar() -> clap::Command {
    <Arguments as clap::CommandFactory>::command()
}

/// Runs a demo until a signal stops it.
///
/// # Errors
/// The cluster cannot be started, or every node has died.
pub fn run(arguments: Vec<OsString>) -> Result<(), CliError> {
    let program = OsString::from("quorate demo");
    let arguments = match Arguments::try_parse_from([program].into_iter().chain(arguments)) {
        Ok(arguments) => arguments,
        Err(error) if error.use_stderr() => return Err(CliError::Usage(error.to_string())),
        Err(help) => return Ok(output::line(help)?),
    };
    let signals = Signals::listen()?;
    if let Some(home) = &arguments.data_dir {
        return Ok(run_in(home, &arguments, signals)?);
    }
    let temporary = tempfile::Builder::new().prefix("quorate-demo-").tempdir()?;
    let outcome = run_in(temporary.path(), &arguments, signals);
    // By now everything has stopped.
    let any_log = std::fs::read_dir(temporary.path()).is_ok_and(|mut files| files.next().is_some());
    match outcome {
        Err(error) if any_log => {
            let kept = temporary.keep();
            Err(error.context(format!("logs and data are kept in {}", kept.display())).into())
        }
        outcome => Ok(outcome?),
    }
}

fn run_in(home: &Path, arguments: &Arguments, signals: Signals) -> anyhow::Result<()> {
    if let Some(story) = arguments.show {
        let run = extensions().iter().find_map(|it| it.story_demo());
        let run = run.with_context(|| lacks("--show", "stories"))?;
        return run(story, arguments.port, home, signals);
    }
    if let Some(path) = &arguments.topology {
        let run = extensions().iter().find_map(|it| it.topology_demo());
        return run.with_context(|| lacks("--topology", "sites"))?(
            path,
            arguments.port,
            home,
            signals,
        );
    }
    // A node would refuse these too, but only after the demo has written its directory.
    for (flag, name) in [
        ("--tikv", arguments.tikv.then_some("tikv")),
        ("--consensus", Some(arguments.consensus.name())),
    ] {
        if let Some(absent) = absent_extensions().iter().find(|it| Some(it.name) == name) {
            bail!(lacks(flag, absent.name));
        }
    }
    let ports = ports(arguments.port, arguments.nodes + arguments.stores)?;
    let mut plans = Plan::all(home, &ports, arguments.nodes.into(), arguments.tikv);
    check_directory(home, &plans)?;
    plans.iter().flat_map(Plan::ports).try_for_each(|(port, name)| check_free(port, name))?;
    keys::provide(home, &mut plans, arguments.consensus, arguments.pq)?;
    Demo::start(&plans, home, signals)?.serve(&plans)
}

/// Rejects the directory of a demo with other nodes or ports. It stores the members' addresses, so
/// they would never reach each other.
fn check_directory(home: &Path, plans: &[Plan]) -> anyhow::Result<()> {
    let Some(ports) = other_ports(plans) else { return Ok(()) };
    let home = home.display();
    let nodes = ports.len();
    match ports.first() {
        Some(first) => bail!(
            "--data-dir {home} holds the cluster of a demo with --nodes {nodes} --port {}: start it with these, or use another directory",
            first.saturating_sub(1)
        ),
        None => bail!("--data-dir {home} holds a cluster that no demo created"),
    }
}

/// The peer ports stored in this cluster's directories, if they differ from the planned ones.
pub fn other_ports(plans: &[Plan]) -> Option<Vec<u16>> {
    let mut asked: Vec<u16> =
        plans.iter().filter(|plan| plan.is_member).map(Plan::peer_port).collect();
    asked.shared_sort();
    plans.iter().filter_map(Plan::remembered_ports).find(|ports| *ports != asked)
}

/// Reports a port that is in use before any node starts.
pub fn check_free(port: u16, name: &str) -> anyhow::Result<()> {
    TcpListener::bind(("127.0.0.1", port)).map(drop).with_context(|| {
        format!(
            "port {port} for {name} is in use, perhaps by another demo or etcd; choose another with --port"
        )
    })
}

/// Whether a demo has started this process.
pub fn is_node() -> bool {
    std::env::var_os(TIED).is_some()
}

/// Whether this process is a node of a story that a viewer follows in the console.
pub fn is_watched_node() -> bool {
    is_node() && std::env::var_os(WATCHED).is_some()
}

/// In a demo's node: notifies the demo that this process has bound all its ports.
pub fn notify_parent() {
    if is_node() {
        // `stop_with_parent` handles a demo that has exited.
        let _ = output::line(LISTENING);
    }
}

/// In a demo's node: exits the process when the demo exits.
///
/// # Errors
/// The thread cannot be started.
pub(crate) fn stop_with_parent() -> io::Result<()> {
    if !is_node() {
        return Ok(());
    }
    let wait = || {
        // The demo never writes to the pipe, so the read returns only when the demo has exited.
        let _ = io::stdin().lock().read_to_end(&mut Vec::new());
        tracing::error!("the demo that started this node is gone");
        std::process::exit(1);
    };
    thread::Builder::new().name("demo-watch".to_owned()).spawn(wait).map(drop)
}

/// Each node's ports for clients and peers.
pub fn ports(first: u16, count: u16) -> anyhow::Result<Vec<(u16, u16)>> {
    let port = |step: u16| {
        let client = first.checked_add(step.checked_mul(PORT_STEP)?)?;
        client.checked_add(1).map(|peer| (client, peer))
    };
    let ports = (0..count).map(port).collect::<Option<Vec<_>>>();
    ports.with_context(|| format!("--port {first}: there are no ports for {count} nodes"))
}

/// The running nodes.
#[derive(Debug)]
pub struct Demo {
    nodes: Vec<Node>,
    signals: Signals,
    /// The user has requested a restart of the dead nodes.
    restarts: bool,
}

impl Demo {
    /// Starts a node for each plan.
    pub fn start(plans: &[Plan], home: &Path, signals: Signals) -> anyhow::Result<Self> {
        std::fs::create_dir_all(home)
            .with_context(|| format!("make the directory {}", home.display()))?;
        let mut demo = Self { nodes: Vec::new(), signals, restarts: false };
        for plan in plans {
            demo.nodes.push(Node::start(plan, plans)?);
        }
        Ok(demo)
    }

    /// Waits until the cluster serves, then supervises it.
    fn serve(mut self, plans: &[Plan]) -> anyhow::Result<()> {
        if !self.wait_ready(plans.iter().filter(|plan| plan.has_store).count())? {
            return Ok(());
        }
        self.supervise(plans)
    }

    /// Announces that the cluster is ready, and supervises it until the demo stops.
    pub fn supervise(mut self, plans: &[Plan]) -> anyhow::Result<()> {
        self.announce(plans)?;
        while !self.is_stop_requested() {
            self.report_dead()?;
            if std::mem::take(&mut self.restarts) {
                self.restart_dead(plans)?.into_iter().try_for_each(output::line)?;
            }
            if self.nodes.is_empty() {
                bail!("no node is left");
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Waits until the cluster serves with `stores` stores. Returns `false` if stopped by a signal.
    pub fn wait_ready(&mut self, stores: usize) -> anyhow::Result<bool> {
        let began = Instant::now();
        let probes = probe::Probes::new(stores)?;
        loop {
            if self.is_stop_requested() {
                return Ok(false);
            }
            self.check_alive()?;
            let serves =
                |node: &Node| node.listens() && probes.serves(node.endpoint(), node.serves_any_key);
            let waiting: Vec<&str> =
                self.nodes.iter().filter(|node| !serves(node)).map(Node::endpoint).collect();
            if waiting.is_empty() {
                return Ok(true);
            }
            if began.elapsed() > READY_WAIT_MAX {
                bail!("{} did not serve within {READY_WAIT_MAX:?}", waiting.join(", "));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Fails if a node has ended.
    pub fn check_alive(&mut self) -> anyhow::Result<()> {
        self.nodes.iter_mut().find_map(Node::ended).map_or(Ok(()), |dead| bail!("{dead}"))
    }

    /// Ends the node `name` with SIGKILL.
    pub fn kill(&mut self, name: &str) {
        for mut node in self.nodes.extract_if(.., |node| node.name == name) {
            node.signal(Signal::KILL);
            node.wait_stopped();
        }
    }

    /// Handles pending signals, and returns whether the demo must stop.
    pub fn is_stop_requested(&mut self) -> bool {
        for task in self.signals.take() {
            match task {
                Task::Stop => return true,
                Task::Restart => self.restarts = true,
                Task::KeepRecordings => {
                    self.nodes.iter_mut().for_each(|node| node.signal(Signal::USR1));
                }
            }
        }
        false
    }

    fn announce(&self, plans: &[Plan]) -> io::Result<()> {
        for node in &self.nodes {
            output::line(node)?;
        }
        let endpoints: Vec<_> = plans
            .iter()
            .filter(|plan| plan.is_member && plan.site.is_none())
            .map(Plan::endpoint)
            .collect();
        if let Some(first) = endpoints.first() {
            let has_stores = plans.iter().any(|plan| plan.has_store);
            let mut hints =
                extensions().iter().filter_map(|it| it.announce_demo(first, has_stores));
            hints.try_for_each(output::line)?;
        }
        output::line(format_args!("ready endpoints={}", endpoints.join(",")))
    }

    fn report_dead(&mut self) -> io::Result<()> {
        let mut dead = Vec::new();
        self.nodes.retain_mut(|node| match node.ended() {
            Some(text) => {
                dead.push(text);
                false
            }
            None => true,
        });
        if !dead.is_empty() && !self.nodes.is_empty() {
            dead.push(format!("to restart: kill -USR2 {}", std::process::id()));
        }
        dead.into_iter().try_for_each(output::line)
    }

    /// Starts the nodes that have ended, and returns a line for each.
    pub fn restart_dead(&mut self, plans: &[Plan]) -> anyhow::Result<Vec<String>> {
        let mut lines = Vec::new();
        for plan in plans {
            if self.nodes.iter().all(|node| node.endpoint() != plan.endpoint()) {
                let node = Node::start(plan, plans)?;
                lines.push(format!("restarted {node}"));
                self.nodes.push(node);
            }
        }
        Ok(lines)
    }
}

impl Drop for Demo {
    /// Signals all nodes to stop, then waits for each.
    fn drop(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.signal(Signal::TERM));
        self.nodes.iter_mut().for_each(Node::wait_stopped);
    }
}
