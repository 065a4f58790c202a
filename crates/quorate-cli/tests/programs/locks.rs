//! A command under `ctl lock` has ended, with all its children, before the next holder begins.

use std::{fs, io::BufRead, os::unix::process::CommandExt, path::Path};

use quorate_test_support::wait_until;
use rustix::process::{Pid, Signal, getpgid, kill_process_group};

use crate::process::{Program, cluster, ctl, ctl_at_last, kill, lines_until, quorate};

/// Prints the id of its supervisor. A grandchild in a session of its own, whose parent has ended,
/// then runs `$1` and prints its id.
const JOB: &str = r#"echo $PPID; (setsid sh -c "$1"'; echo $$; for i in $(seq 600); do sleep 1; done' &); exec sleep 600"#;
const IGNORES_TERM: &str = "trap '' TERM";

struct Holder {
    member: Program,
    endpoint: String,
    ctl: Program,
    supervisor: u32,
    worker: u32,
    home: tempfile::TempDir,
}

fn next_id(program: &mut Program) -> u32 {
    (&mut program.stdout).lines().next().unwrap().unwrap().parse().unwrap()
}

fn member() -> (Program, String, tempfile::TempDir) {
    let home = tempfile::tempdir().unwrap();
    let (mut members, endpoint) = cluster(home.path(), &["m0"], |_| String::new());
    ctl_at_last(&endpoint, &["put", "up", "1"]);
    (members.remove(0), endpoint, home)
}

fn is_running(process: u32) -> bool {
    Path::new(&format!("/proc/{process}")).exists()
}

impl Holder {
    fn start(verb: &str, worker_setup: &str) -> Self {
        let (member, endpoint, home) = member();
        let mut command = quorate();
        command.current_dir(&home).process_group(0);
        command.args(["ctl", "--endpoints", &endpoint]).args(verb.split(' '));
        let mut ctl = Program::spawn(command.args(["--exec", "sh", "-c", JOB, "sh", worker_setup]));
        let supervisor = next_id(&mut ctl);
        let worker = next_id(&mut ctl);
        Self { member, endpoint, ctl, supervisor, worker, home }
    }

    /// Takes the lock, and checks under it that the first holder's worker is gone.
    fn assert_successor_is_alone(&self) {
        let path = format!("/proc/{}", self.worker);
        ctl(&self.endpoint, &["lock", "job", "--exec", "test", "!", "-e", &path]).unwrap();
    }
}

#[test]
fn signal_reaches_every_child_and_the_lock_waits_for_them() {
    let cleans_up = "trap 'echo cleaning; until [ -e go ]; do sleep 0.05; done; exit' TERM";
    let mut holder = Holder::start("elect job me --ttl 600", cleans_up);
    holder.ctl.tell_to_stop();
    lines_until(&mut holder.ctl.stdout, "cleaning");
    assert!(ctl(&holder.endpoint, &["get", "job/", "--prefix"]).unwrap().ends_with("me\n"));
    fs::write(holder.home.path().join("go"), "").unwrap();
    holder.assert_successor_is_alone();
}

#[test]
fn job_of_a_killed_ctl_is_asked_to_end_at_once() {
    let holder = Holder::start("lock job --ttl 600", ":");
    holder.ctl.signal(Signal::KILL);
    wait_until("the worker's end", || !is_running(holder.worker));
}

#[test]
fn job_ends_before_the_lease_of_a_killed_process_group() {
    let holder = Holder::start("lock job --ttl 10", IGNORES_TERM);
    let stat = fs::read_to_string(format!("/proc/{}/stat", holder.supervisor)).unwrap();
    let group = Pid::from_raw(stat.split(' ').nth(3).unwrap().parse().unwrap()).unwrap();
    let supervisor = Pid::from_raw(holder.supervisor.try_into().unwrap());
    wait_until("the supervisor's own group", || getpgid(supervisor).unwrap() != group);
    kill_process_group(group, Signal::KILL).unwrap();
    holder.assert_successor_is_alone();
}

#[test]
fn job_ends_before_the_lease_of_a_stopped_ctl() {
    let holder = Holder::start("lock job --ttl 10", IGNORES_TERM);
    holder.ctl.signal(Signal::STOP);
    holder.assert_successor_is_alone();
}

#[test]
fn job_ends_if_its_supervisor_is_killed() {
    let holder = Holder::start("lock job --ttl 600", IGNORES_TERM);
    kill(holder.supervisor, Signal::KILL);
    holder.assert_successor_is_alone();
    assert!(holder.ctl.ended().1.contains("supervisor ended by signal: 9"));
}

#[test]
fn job_is_asked_to_end_while_the_cluster_is_silent() {
    let mut holder = Holder::start("lock job --ttl 10", "trap 'echo asked' TERM");
    holder.member.signal(Signal::STOP);
    lines_until(&mut holder.ctl.stdout, "asked");
    wait_until("the worker's end", || !is_running(holder.worker));
    holder.member.signal(Signal::CONT);
    let (status, said) = holder.ctl.ended();
    assert!(status.code() == Some(1) && said.contains("was not renewed"), "{status}: {said}");
}

#[test]
fn job_is_killed_when_its_key_is_deleted() {
    let holder = Holder::start("lock job --ttl 6000", IGNORES_TERM);
    ctl(&holder.endpoint, &["del", "job/", "--prefix"]).unwrap();
    wait_until("the worker's end", || !is_running(holder.worker));
    assert!(holder.ctl.ended().1.contains("the lock is lost"));
}

#[test]
fn lock_outlasts_the_command_while_a_child_runs() {
    let (_member, endpoint, home) = member();
    let job = "until [ -e go ]; do sleep 0.05; done & exit 3";
    let line = ["ctl", "--endpoints", &endpoint, "lock", "job", "--exec", "sh", "-c", job];
    let mut holder = Program::spawn(quorate().current_dir(&home).args(line));
    lines_until(&mut holder.stderr, "the lock is held until");
    let queue = || ctl(&endpoint, &["get", "job/", "--prefix"]).unwrap();
    assert_ne!(queue(), "");
    fs::write(home.path().join("go"), "").unwrap();
    assert_eq!(holder.ended().0.code(), Some(3));
    assert_eq!(queue(), "");
}

#[test]
fn full_log_pipe_does_not_let_a_child_outlive_the_lock() {
    let (_member, endpoint, home) = member();
    // The command fills standard error, which the test never reads, and leaves a child.
    let job = "(dd if=/dev/zero of=/proc/self/fd/3 oflag=nonblock 3>&2 2>/dev/null)
        sleep 600 & echo $!; echo $$";
    let line = ["ctl", "--endpoints", &endpoint, "lock", "job", "--exec", "sh", "-c", job];
    let mut holder = Program::spawn(quorate().current_dir(&home).args(line));
    let child = next_id(&mut holder);
    let command = next_id(&mut holder);
    wait_until("the command's end", || !is_running(command));
    holder.signal(Signal::KILL);
    wait_until("the child's end", || !is_running(child));
}

#[test]
fn children_from_before_ctl_are_left_alone() {
    let (_member, endpoint, _home) = member();
    let script = r#"sleep 600 >&- 2>&- & echo $!
        exec "$0" ctl --endpoints "$1" --dial-timeout 60s --command-timeout 60s lock job true"#;
    let mut shell = std::process::Command::new("sh");
    let output = shell.args(["-c", script, env!("CARGO_BIN_EXE_quorate"), &endpoint]).output();
    let output = output.unwrap();
    let earlier = String::from_utf8(output.stdout).unwrap().trim().parse().unwrap();
    assert!(output.status.success() && is_running(earlier));
    kill(earlier, Signal::KILL);
}
