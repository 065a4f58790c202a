//! One node of a demo: a child process, its directory and its log file.

use std::{
    fmt,
    fs::OpenOptions,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::Context;
use quorate_cli_common::datadir::member_dir;
use quorate_sorted::SharedSort;
use rustix::process::{Pid, Signal, kill_process};

use super::{LISTENING, POLL_INTERVAL, TIED, WATCHED};

/// A node that has not stopped after this long is killed.
const STOP_WAIT_MAX: Duration = Duration::from_secs(10);

/// The token of every demo's cluster.
pub(super) const CLUSTER_TOKEN: &str = "quorate-demo";

/// The configuration of a node.
#[derive(Debug)]
pub struct Plan {
    /// The value of `--name`.
    pub name: String,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// Its log file.
    pub log: PathBuf,
    client_port: u16,
    peer_port: u16,
    /// It runs with `--tikv`.
    pub has_store: bool,
    /// Otherwise it is a store that joins the members.
    pub(super) is_member: bool,
    /// The site that it belongs to, which is a cluster of its own.
    pub site: Option<String>,
    /// Flags in addition to the common ones.
    pub more_arguments: Vec<String>,
    /// The arguments of its process, if that is not `quorate server`.
    pub command: Option<Vec<String>>,
    /// A viewer follows a story in its console.
    pub is_watched: bool,
}

impl Plan {
    /// Plans a node under `home` for each pair of client and peer port. The first are members.
    pub fn all(home: &Path, ports: &[(u16, u16)], members: usize, has_store: bool) -> Vec<Self> {
        let plan = |(number, &(client_port, peer_port)): (usize, &(u16, u16))| {
            let is_member = number <= members;
            let name = format!("{}{number}", if is_member { "node" } else { "store" });
            Self { has_store, is_member, ..Self::member(home, name, client_port, peer_port) }
        };
        (1..).zip(ports).map(plan).collect()
    }

    /// A member without a store.
    pub fn member(home: &Path, name: String, client_port: u16, peer_port: u16) -> Self {
        Self {
            data_dir: home.join(&name),
            log: home.join(format!("{name}.log")),
            name,
            client_port,
            peer_port,
            has_store: false,
            is_member: true,
            site: None,
            more_arguments: Vec::new(),
            command: None,
            is_watched: false,
        }
    }

    /// The port at which it serves clients.
    pub fn client_port(&self) -> u16 {
        self.client_port
    }

    /// Its ports, each with the node's name.
    pub fn ports(&self) -> [(u16, &str); 2] {
        [(self.client_port, &self.name), (self.peer_port, &self.name)]
    }

    /// Its client address.
    pub fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    /// The port that it advertises to peers.
    pub fn peer_port(&self) -> u16 {
        self.peer_port
    }

    /// The sorted peer ports of its cluster's members, as stored in its directory
    /// (`docs/formats/identity.md`); `None` for an unused directory. A damaged directory is
    /// reported when the node starts.
    pub(super) fn remembered_ports(&self) -> Option<Vec<u16>> {
        let text = std::fs::read_to_string(member_dir::find(&self.data_dir, "identity")).ok()?;
        let members = text.lines().filter_map(|line| line.strip_prefix("peer "));
        let port = |member: &str| member.split(' ').nth(1)?.rsplit(':').next()?.parse().ok();
        let mut ports: Vec<u16> = members.filter_map(port).collect();
        ports.shared_sort();
        Some(ports)
    }

    fn client_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.client_port)
    }

    fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.peer_port)
    }

    /// The flags of its server.
    pub(crate) fn arguments(&self, all: &[Self]) -> Vec<String> {
        let members = all.iter().filter(|plan| plan.is_member && plan.site == self.site);
        let (cluster_flag, members): (_, Vec<_>) = if self.is_member {
            (
                "initial-cluster",
                members.map(|plan| format!("{}={}", plan.name, plan.peer_url())).collect(),
            )
        } else {
            ("tikv-join", members.map(Self::peer_url).collect())
        };
        [
            ("name", self.name.clone()),
            ("data-dir", self.data_dir.display().to_string()),
            ("listen-client-urls", self.client_url()),
            ("advertise-client-urls", self.client_url()),
            ("listen-peer-urls", self.peer_url()),
            ("initial-advertise-peer-urls", self.peer_url()),
            (cluster_flag, members.join(",")),
            ("initial-cluster-token", CLUSTER_TOKEN.to_owned()),
        ]
        .into_iter()
        .chain(self.has_store.then(|| ("tikv", "true".to_owned())))
        .map(|(flag, value)| format!("--{flag}={value}"))
        .collect()
    }
}

/// A running node.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) name: String,
    endpoint: String,
    log: PathBuf,
    child: Child,
    is_member: bool,
    /// It is a member of the main cluster, not a joined store or a site's member.
    pub(super) serves_any_key: bool,
    /// Its process has confirmed that it has bound its ports.
    listens: Arc<AtomicBool>,
}

impl Node {
    /// Starts the server of `plan` in a cluster of `all`.
    ///
    /// # Errors
    /// The log cannot be opened, or the process or its output thread cannot be started.
    pub(super) fn start(plan: &Plan, all: &[Plan]) -> anyhow::Result<Self> {
        let place = || format!("open the log {}", plan.log.display());
        let log =
            OpenOptions::new().create(true).append(true).open(&plan.log).with_context(place)?;
        let mut command = Command::new(std::env::current_exe()?);
        match &plan.command {
            Some(words) => command.args(words),
            None => command.arg("server").args(plan.arguments(all)).args(&plan.more_arguments),
        };
        for (name, _) in std::env::vars_os() {
            // The user's `ETCD_*` variables are not meant for the demo's nodes.
            if name.to_string_lossy().starts_with("ETCD_") {
                command.env_remove(name);
            }
        }
        command.envs(plan.is_watched.then_some((WATCHED, "1")));
        command.env(TIED, "1").stdin(Stdio::piped());
        command.stdout(Stdio::piped()).stderr(log);
        let mut child = own_group(&mut command).spawn().context("start a node")?;
        let listens = Arc::new(AtomicBool::new(false));
        let confirmed = Arc::clone(&listens);
        if let Some(stdout) = child.stdout.take() {
            thread::Builder::new()
                .name("node-output".to_owned())
                .spawn(move || read_output(stdout, &confirmed))
                .context("start a thread")?;
        }
        let name = plan.name.clone();
        let endpoint = plan.endpoint();
        let log = plan.log.clone();
        let is_member = plan.is_member;
        let serves_any_key = plan.is_member && plan.site.is_none();
        Ok(Self { name, endpoint, log, child, is_member, serves_any_key, listens })
    }

    /// Its client address.
    pub(super) fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Whether this node has bound its ports, so that replies on them come from it.
    pub(super) fn listens(&self) -> bool {
        self.listens.load(SeqCst)
    }

    /// A report of its exit, if it has exited.
    pub(super) fn ended(&mut self) -> Option<String> {
        let how = match self.child.try_wait() {
            Ok(None) => return None,
            Ok(Some(status)) => status.to_string(),
            Err(error) => error.to_string(),
        };
        let name = &self.name;
        let process = self.child.id();
        let log = self.log.display();
        let last = self.last_line();
        Some(format!("{name} (process {process}) ended: {how}; its log is {log} and ends: {last}"))
    }

    /// The last line of its log, which may be deleted before the user can read it.
    fn last_line(&self) -> String {
        let log = std::fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(&log).lines().last().unwrap_or_default().to_owned()
    }

    /// Sends it a signal.
    pub(super) fn signal(&mut self, signal: Signal) {
        let process = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        if let Some(process) = process.filter(|_| matches!(self.child.try_wait(), Ok(None))) {
            // One that has just ended needs no signal.
            let _ = kill_process(process, signal);
        }
    }

    /// Waits until it has stopped, and kills it when that takes too long.
    pub(super) fn wait_stopped(&mut self) {
        let began = Instant::now();
        while matches!(self.child.try_wait(), Ok(None)) {
            if began.elapsed() > STOP_WAIT_MAX {
                let _ = self.child.kill();
                let _ = self.child.wait();
                return;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        let process = self.child.id();
        let log = self.log.display();
        write!(f, "{name} process={process} log={log}")?;
        if self.is_member { Ok(()) } else { write!(f, " address={}", self.endpoint) }
    }
}

/// Reads a node's standard output until it closes.
fn read_output(stdout: ChildStdout, listens: &AtomicBool) {
    for line in BufReader::new(stdout).lines().map_while(Result::ok) {
        if line == LISTENING {
            listens.store(true, SeqCst);
        }
    }
}

/// Starts the node in its own process group, so that Ctrl-C reaches only the demo, which then stops
/// the nodes.
fn own_group(command: &mut Command) -> &mut Command {
    use std::os::unix::process::CommandExt;
    command.process_group(0)
}
