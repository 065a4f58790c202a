//! `quorate ctl endpoint invariants` against three real members.

use quorate_test_support::Wait;
use rustix::process::Signal;

use crate::process::{
    Program, cluster_flag, ctl, ctl_at_last, free_ports, lines_until, port_flags, quorate,
    url_flags,
};

/// Three members on loopback.
struct Members {
    home: tempfile::TempDir,
    port: u16,
}

impl Members {
    fn new() -> Self {
        Self { home: tempfile::tempdir().unwrap(), port: free_ports() }
    }

    fn endpoint(&self, node: u16) -> String {
        format!("127.0.0.1:{}", self.port + 100 * node)
    }

    /// All endpoints, separated by commas.
    fn endpoints(&self) -> String {
        [0, 1, 2].map(|node| self.endpoint(node)).join(",")
    }

    /// Starts a member; it serves once a quorum runs.
    fn start(&self, node: u16) -> Program {
        self.start_with(node, "log-level=info")
    }

    /// The same, with one more flag.
    fn start_with(&self, node: u16, more: &str) -> Program {
        let port = |node| self.port + 100 * node;
        let all = cluster_flag([0, 1, 2].map(|node| (format!("node{node}"), port(node))));
        let urls = port_flags(port(node));
        let line = format!("server --name=node{node} --data-dir=node{node} {urls} {all} --{more}");
        Program::start_in(self.home.path(), &line)
    }

    fn start_all(&self) -> Vec<Program> {
        let mut programs: Vec<Program> = (0..3).map(|node| self.start(node)).collect();
        programs.iter_mut().for_each(wait_ready);
        programs
    }
}

fn wait_ready(program: &mut Program) {
    lines_until(&mut program.stderr, "ready to serve client requests");
}

const INVARIANTS: [&str; 2] = ["endpoint", "invariants"];

/// Asserts that every line but the last has `verdict`, and that the last matches `last`.
fn assert_verdicts(printed: &str, verdict: &str, last: &str) {
    let lines: Vec<&str> = printed.lines().collect();
    let (end, lines) = lines.split_last().unwrap();
    assert_eq!(*end, last, "{printed}");
    assert_eq!(lines.len(), 12, "{printed}");
    for line in lines {
        let (_, said) = line.split_once(": ").unwrap();
        assert!(said.starts_with(verdict), "{printed}");
    }
}

/// Exit code, standard output and standard error of a call.
fn check_invariants(endpoints: &str) -> (Option<i32>, String, String) {
    let output =
        quorate().args(["ctl", "--endpoints", endpoints]).args(INVARIANTS).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn all_hold_through_a_kill_and_a_restart() {
    let all_ok = "invariants=12 ok=12 broken=0 unknown=0 members=3 silent=0";
    let members = Members::new();
    let mut programs = members.start_all();
    let put = |endpoint: &str, key: &str| ctl_at_last(endpoint, &["put", key, "value"]);
    for key in ["a", "b", "c"] {
        put(&members.endpoint(0), key);
    }
    assert_verdicts(&ctl(&members.endpoints(), &INVARIANTS).unwrap(), "ok", all_ok);

    programs.remove(2).end(Signal::KILL);
    put(&members.endpoint(0), "while it was away");
    // The others continue, whether it was a follower or the leader.
    let (code, away, complaint) = check_invariants(&members.endpoints());
    assert_eq!(code, Some(7), "{away}");
    let expected = format!(": unknown: 2 of 3 members answered: {}: ", members.endpoint(2));
    assert_eq!(away.matches(&expected).count(), 6, "{away}");
    assert!(away.ends_with("ok=6 broken=0 unknown=6 members=2 silent=1\n"), "{away}");
    assert!(complaint.starts_with(&format!("no answer: {}: ", members.endpoint(2))), "{complaint}");

    programs.push(members.start(2));
    wait_ready(&mut programs[2]);
    put(&members.endpoint(2), "when it was back");
    ctl(&members.endpoint(1), &["compaction", "4"]).unwrap();
    assert_verdicts(&ctl(&members.endpoints(), &INVARIANTS).unwrap(), "ok", all_ok);
    let whole = ctl(&members.endpoint(0), &["endpoint", "invariants", "--cluster"]).unwrap();
    assert_verdicts(&whole, "ok", all_ok);
    let json = ctl(&members.endpoints(), &["endpoint", "invariants", "-w", "json"]).unwrap();
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!((json["ok"].as_u64(), json["members"].as_u64()), (Some(12), Some(3)), "{json}");
    assert_eq!(json["invariants"][0]["name"], "election safety");
}

#[test]
fn leaderless_members_are_checked() {
    let members = Members::new();
    let mut programs = members.start_all();
    ctl_at_last(&members.endpoint(0), &["put", "a", "b"]);
    programs.remove(2).end(Signal::KILL);
    programs.remove(1).end(Signal::KILL);
    let (code, one, _) = check_invariants(&members.endpoint(0));
    assert_eq!(code, Some(7), "{one}");
    let (ok, unknown): (Vec<&str>, Vec<&str>) =
        one.lines().filter(|line| line.contains(": ")).partition(|line| line.ends_with(": ok"));
    assert_eq!((ok.len(), unknown.len()), (6, 6), "{one}");
    assert!(unknown.iter().all(|line| line.contains(": unknown: not asked: ")), "{one}");
    for asked in [&INVARIANTS[..], &["endpoint", "invariants", "--cluster"]] {
        let down = members.endpoint(1);
        let output = quorate().args(["ctl", "--endpoints", &down]).args(asked).output().unwrap();
        assert_eq!(output.status.code(), Some(7), "nobody answered");
        assert_eq!(output.stdout, b"");
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(stderr.contains(&down), "{stderr}");
    }
}

/// Two halves of a cluster that never met, because one member lost its directory in between, have
/// committed different histories.
#[test]
fn divergent_histories_are_detected() {
    let members = Members::new();
    // The peer URLs are relative, so the halves have the same members and can't reach each other.
    let peer = |node: u16| format!("unix://node{node}:0");
    let all = [0, 1, 2].map(|node| format!("node{node}={}", peer(node))).join(",");
    let _apart = [("before", 0, "one"), ("after", 2, "other")].map(|(half, stays, value)| {
        let home = members.home.path().join(half);
        std::fs::create_dir(&home).unwrap();
        let mut programs = [stays, 1].map(|node| {
            let urls = url_flags(&format!("http://{}", members.endpoint(node)), &peer(node));
            Program::start_in(
                &home,
                &format!("server --name=node{node} --initial-cluster={all} {urls}"),
            )
        });
        programs.iter_mut().for_each(wait_ready);
        ctl_at_last(&members.endpoint(stays), &["put", "key", value]);
        let [stays, leaves] = programs;
        assert!(leaves.end(Signal::TERM).success());
        stays
    });
    let both = format!("{},{}", members.endpoint(0), members.endpoint(2));
    let output = quorate().args(["ctl", "--endpoints", &both]).args(INVARIANTS).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(1), "{printed}");
    let convicted = "equal applied, equal state: broken: at revision 2 the state of";
    assert!(printed.contains(convicted), "{printed}");
    assert!(printed.contains(&members.endpoint(2)), "{printed}");
}

#[test]
fn member_without_a_quorum_names_unreachable_peers() {
    let members = Members::new();
    let mut lonely = members.start(0);
    let lines = lines_until(&mut lonely.stderr, "no leader: ");
    let line: serde_json::Value = serde_json::from_str(lines.last().unwrap()).unwrap();
    let url = |node: u16| format!("http://127.0.0.1:{}", members.port + 100 * node + 1);
    let others = format!("node1 ({}), node2 ({})", url(1), url(2));
    let mut said: Vec<&str> = line["unreachable"].as_str().unwrap().split(", ").collect();
    said.sort_unstable();
    assert_eq!(said.join(", "), others, "{line}");
    assert_eq!(line.get("connected"), None, "{line}");
    assert!(line["seconds"].as_u64().is_some(), "{line}");
}

/// This covers all peer messages: elections, entries, forwarded writes and reads.
#[test]
fn a_cluster_runs_on_http_and_json() {
    let members = Members::new();
    let start = |node: u16| members.start_with(node, "peer-http-json=true");
    let mut programs: Vec<Program> = (0..3).map(start).collect();
    programs.iter_mut().for_each(wait_ready);
    for node in 0..3 {
        let value = format!("value {node}");
        ctl(&members.endpoint(node), &["put", "key", &value]).unwrap();
        let read = ctl(&members.endpoint((node + 1) % 3), &["get", "key", "--print-value-only"]);
        assert_eq!(read.unwrap().trim(), value);
    }
    let killed = programs.remove(0);
    assert!(!killed.end(Signal::KILL).success());
    ctl_at_last(&members.endpoint(1), &["put", "key", "after"]);
}

#[test]
fn each_way_between_two_members_is_measured() {
    let members = Members::new();
    let _programs = members.start_all();
    let is_measured = |printed: &str| {
        let ways: Vec<&str> = printed.lines().collect();
        ways.len() == 6 && ways.iter().all(|way| way.contains(", true, ") && !way.contains(", -, "))
    };
    let wait = Wait::begin();
    while !is_measured(&ctl_at_last(&members.endpoints(), &["endpoint", "network"])) {
        wait.pause("no answer to a ping was measured");
    }
}

#[test]
fn leadership_is_moved_to_the_member_that_is_named() {
    let members = Members::new();
    let _programs = members.start_all();
    let status = |node: u16| {
        let text = ctl(&members.endpoint(node), &["endpoint", "status", "-w", "json"]).unwrap();
        let status: serde_json::Value = serde_json::from_str(&text).unwrap();
        let status = &status[0]["Status"];
        let id = |value: &serde_json::Value| value.as_u64().unwrap();
        (id(&status["header"]["member_id"]), id(&status["leader"]))
    };
    let (follower, leader) =
        [0, 1].map(status).into_iter().find(|(member, leader)| member != leader).unwrap();
    let to = format!("{follower:x}");
    let said = ctl(&members.endpoints(), &["move-leader", &to]).unwrap();
    assert_eq!(said, format!("Leadership transferred from {leader:x} to {to}\n"));
    let asked = (0..3).find(|node| status(*node).0 == follower).unwrap();
    assert_eq!(status(asked), (follower, follower));
    let refusal = ctl(&members.endpoints(), &["move-leader", "99"]).unwrap_err();
    assert!(refusal.contains("etcdserver: bad leader transferee"), "{refusal}");
    let other = (0..3).find(|node| *node != asked).unwrap();
    let refusal = ctl(&members.endpoint(other), &["move-leader", &to]).unwrap_err();
    assert!(refusal.contains("no leader endpoint given at"), "{refusal}");
}
