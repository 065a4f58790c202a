//! Starts programs, reads their output, and stops them.

use std::{
    io::{BufRead, BufReader, Read},
    net::{TcpListener, TcpStream},
    path::Path,
    process::{Child, ChildStderr, ChildStdout, Command, ExitStatus, Output, Stdio},
    sync::atomic::{AtomicU16, Ordering::SeqCst},
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};

/// The timeout for everything that must happen.
pub(crate) const PATIENCE: Duration = Duration::from_mins(1);

/// The program that is tested.
pub(crate) fn quorate() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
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
pub(crate) fn ctl_at_last(endpoint: &str, arguments: &[&str]) -> String {
    let began = Instant::now();
    loop {
        match ctl(endpoint, arguments) {
            Ok(text) => return text,
            Err(problem) => assert!(began.elapsed() < PATIENCE, "{arguments:?}: {problem}"),
        }
    }
}

/// Waits until the port is closed.
pub(crate) fn wait_closed(port: u16) {
    let began = Instant::now();
    while TcpStream::connect(("127.0.0.1", port)).is_ok() {
        assert!(began.elapsed() < PATIENCE, "port {port} is still served");
    }
}

/// Waits until a log holds `wanted`.
pub(crate) fn wait_logged(log: &Path, wanted: &str) {
    let began = Instant::now();
    while !std::fs::read_to_string(log).unwrap().contains(wanted) {
        assert!(began.elapsed() < PATIENCE, "no {wanted:?} in {}", log.display());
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

/// Starts members with these names. Returns them and the last one's endpoint. `flags` gets each
/// name.
pub(crate) fn cluster(
    home: &Path,
    names: &[&str],
    flags: impl Fn(&str) -> String,
) -> (Vec<Program>, String) {
    let members: Vec<_> = names.iter().map(|name| (*name, free_ports())).collect();
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let all: Vec<_> =
        members.iter().map(|(name, port)| format!("{name}={}", url(port + 1))).collect();
    let start = |&(name, port): &(&str, u16)| {
        let (client, peer, all, flags) = (url(port), url(port + 1), all.join(","), flags(name));
        let line = format!(
            "server --name={name} --log-outputs={name}.log --initial-cluster={all} \
             --listen-client-urls={client} --advertise-client-urls={client} \
             --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} {flags}"
        );
        Program::spawn(quorate().current_dir(home).args(line.split_whitespace()))
    };
    (members.iter().map(start).collect(), url(members.last().unwrap().1))
}

/// A path as text.
pub(crate) fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}
