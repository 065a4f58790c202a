//! Starts programs, reads their output, and stops them.

use std::{
    fmt::Display,
    io::{BufRead, BufReader, Read},
    net::{TcpListener, TcpStream},
    path::Path,
    process::{Child, ChildStderr, ChildStdout, Command, ExitStatus, Output, Stdio},
    sync::atomic::{AtomicU16, Ordering::SeqCst},
};

use quorate_test_support::{Wait, wait_for};
use rustix::process::{Pid, Signal, kill_process};

/// The program that is tested.
pub(crate) fn quorate() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    // The defaults of a few seconds are too short on a busy machine. A flag overrides these.
    for variable in ["ETCDCTL_DIAL_TIMEOUT", "ETCDCTL_COMMAND_TIMEOUT", "ETCDCTL_KEEPALIVE_TIMEOUT"]
    {
        command.env(variable, "30s");
    }
    command
}

/// A running program; killed when it is dropped.
pub(crate) struct Program {
    child: Child,
    pub(crate) stdout: BufReader<ChildStdout>,
    pub(crate) stderr: BufReader<ChildStderr>,
}

impl Program {
    /// Starts `quorate` with these arguments.
    pub(crate) fn start(arguments: &[&str]) -> Self {
        Self::spawn(quorate().args(arguments))
    }

    /// Starts `quorate` with the words of `line`.
    pub(crate) fn start_line(line: &str) -> Self {
        Self::spawn(quorate().args(line.split_whitespace()))
    }

    /// The same, in the directory `home`.
    pub(crate) fn start_in(home: &Path, line: &str) -> Self {
        Self::spawn(quorate().current_dir(home).args(line.split_whitespace()))
    }

    /// Starts a server in `home`, with [`port_flags`] and an empty log `NAME.log`.
    pub(crate) fn server(home: &Path, name: &str, port: u16, flags: &str) -> Self {
        std::fs::write(home.join(format!("{name}.log")), "").unwrap();
        let urls = port_flags(port);
        Self::start_in(
            home,
            &format!("server --name={name} --log-outputs={name}.log {urls} {flags}"),
        )
    }

    /// Starts a command made by [`quorate`].
    pub(crate) fn spawn(command: &mut Command) -> Self {
        let mut child = command.spawn().unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let stderr = BufReader::new(child.stderr.take().unwrap());
        Self { child, stdout, stderr }
    }

    /// Sends a signal and waits for the exit.
    pub(crate) fn end(mut self, signal: Signal) -> ExitStatus {
        kill(self.child.id(), signal);
        self.child.wait().unwrap()
    }

    /// Its peak memory.
    pub(crate) fn peak_bytes(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let mut words = status.split_whitespace().skip_while(|word| *word != "VmHWM:");
        words.nth(1).unwrap().parse::<u64>().unwrap() << 10
    }

    /// Sends a signal.
    pub(crate) fn signal(&self, signal: Signal) {
        kill(self.child.id(), signal);
    }

    /// Asks it to stop; its output can still be read.
    pub(crate) fn tell_to_stop(&self) {
        kill(self.child.id(), Signal::TERM);
    }

    /// Waits until it exits by itself. Returns its status and standard error.
    pub(crate) fn ended(mut self) -> (ExitStatus, String) {
        let mut text = String::new();
        self.stderr.read_to_string(&mut text).unwrap();
        (self.child.wait().unwrap(), text)
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // The kill fails harmlessly if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Reads lines until one contains `wanted`, and returns all of them.
pub(crate) fn lines_until(output: &mut impl BufRead, wanted: &str) -> Vec<String> {
    let mut lines = Vec::new();
    loop {
        let mut line = String::new();
        assert!(output.read_line(&mut line).unwrap() > 0, "no {wanted:?} in {lines:#?}");
        let found = line.contains(wanted);
        lines.push(line.trim_end().to_owned());
        if found {
            return lines;
        }
    }
}

/// Sends a signal to a process.
pub(crate) fn kill(process: u32, signal: Signal) {
    let process = i32::try_from(process).ok().and_then(Pid::from_raw).unwrap();
    kill_process(process, signal).unwrap();
}

/// Runs `quorate ctl`, and returns its output or its error.
pub(crate) fn ctl(endpoint: &str, arguments: &[&str]) -> Result<String, String> {
    let Output { status, stdout, stderr } =
        quorate().args(["ctl", "--endpoints", endpoint]).args(arguments).output().unwrap();
    if status.success() {
        Ok(String::from_utf8(stdout).unwrap())
    } else {
        Err(format!("{status}: {}", String::from_utf8_lossy(&stderr)))
    }
}

/// Repeats `quorate ctl` until it succeeds: a cluster that has lost its leader needs a moment.
#[track_caller]
pub(crate) fn ctl_at_last(endpoint: &str, arguments: &[&str]) -> String {
    wait_for(|| ctl(endpoint, arguments).map_err(|problem| format!("{arguments:?}: {problem}")))
}

/// Waits until the port is closed.
pub(crate) fn wait_closed(port: u16) {
    let wait = Wait::begin();
    while TcpStream::connect(("127.0.0.1", port)).is_ok() {
        wait.pause(format_args!("port {port} is still served"));
    }
}

/// Waits until a log holds `wanted`.
#[track_caller]
pub(crate) fn wait_logged(log: &Path, wanted: &str) {
    let wait = Wait::begin();
    while !std::fs::read_to_string(log).unwrap().contains(wanted) {
        wait.pause(format_args!("no {wanted:?} in {}", log.display()));
    }
}

/// A free port, such that those 100 and 200 above it, and the one after each, are free too.
pub(crate) fn free_ports() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Each run starts at a different port, below the ephemeral range. A port is not reused soon,
    // because the test that got it may not be listening yet.
    let start = u16::try_from(std::process::id() % 40).unwrap() * 300;
    loop {
        let step = NEXT.fetch_add(1, SeqCst);
        let port = 20_000 + (start + step / 50 % 40 * 300 + step % 50 * 2) % 12_000;
        let needed = [0, 1, 100, 101, 200, 201].map(|more| port + more);
        if needed.iter().all(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()) {
            return port;
        }
    }
}

/// The URL of a loopback port.
pub(crate) fn local_url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

/// The flags of a server that listens at these URLs, and advertises them.
pub(crate) fn url_flags(client: &str, peer: &str) -> String {
    format!(
        "--listen-client-urls={client} --advertise-client-urls={client} \
         --listen-peer-urls={peer} --initial-advertise-peer-urls={peer}"
    )
}

/// The flags of a server with clients at `port`, and peers at the next port.
pub(crate) fn port_flags(port: u16) -> String {
    url_flags(&local_url(port), &local_url(port + 1))
}

/// The flag that lists these members, each with its name and the port given to [`port_flags`].
pub(crate) fn cluster_flag(members: impl IntoIterator<Item = (impl Display, u16)>) -> String {
    let listed = members.into_iter().map(|(name, port)| format!("{name}={}", local_url(port + 1)));
    format!("--initial-cluster={}", listed.collect::<Vec<_>>().join(","))
}

/// The flags for a member's signing key, as `quorate pki init pki` issues it.
pub(crate) fn signing_flags(name: &str) -> String {
    format!(
        "--trusted-root-file=pki/root.pub --signing-key-file=pki/members/{name}/signing.key \
         --signing-cert-file=pki/members/{name}/signing.crt"
    )
}

/// Starts members with these names. Returns them and the last one's endpoint. `flags` gets each
/// name.
pub(crate) fn cluster(
    home: &Path,
    names: &[&str],
    flags: impl Fn(&str) -> String,
) -> (Vec<Program>, String) {
    let members: Vec<_> = names.iter().map(|name| (*name, free_ports())).collect();
    let all = cluster_flag(members.iter().copied());
    let start = |&(name, port): &(&str, u16)| {
        Program::server(home, name, port, &format!("{all} {}", flags(name)))
    };
    (members.iter().map(start).collect(), local_url(members.last().unwrap().1))
}

/// A path as text.
pub(crate) fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}
