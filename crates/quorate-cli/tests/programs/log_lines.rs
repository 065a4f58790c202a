//! Every line that members log through elections and membership changes is readable by people,
//! and one about a request says whose it was.

use std::{fs, path::Path};

use rustix::process::Signal;
use serde_json::{Map, Value};

use crate::process::{
    Program, cluster, cluster_flag, ctl, ctl_at_last, free_ports, port_flags, quorate, text,
    wait_logged,
};

/// Checks the lines of one log. `members` are hexadecimal ids, each with all its valid names.
pub(crate) fn check_lines(log: &str, members: &[(String, Vec<String>)]) {
    for line in log.lines() {
        let fields: Map<String, Value> = serde_json::from_str(line).unwrap();
        let texts = || fields.iter().filter_map(|(key, value)| Some((key, value.as_str()?)));
        for (key, text) in texts() {
            assert!(!text.is_empty() && !is_rust(text), "{key} in {line}");
        }
        for (id, names) in members {
            let decimal = u64::from_str_radix(id, 16).unwrap().to_string();
            for (key, text) in texts() {
                let beside = |field: &str| fields.get(field).and_then(Value::as_str).unwrap_or("");
                let is_named = |name: &String| {
                    beside(&format!("{}-name", key.trim_end_matches("-id"))) == name
                        || beside("names").contains(&format!("{id}={name}"))
                };
                assert!(!text.contains(id) || names.iter().any(is_named), "{key} in {line}");
                assert!(!text.contains(&decimal), "a decimal id in {line}");
            }
        }
    }
}

/// Whether `text` contains the `{:?}` output of an option, a tuple, a struct or a list of strings.
fn is_rust(text: &str) -> bool {
    let is_called = |(before, _): (&str, &str)| before.ends_with(char::is_alphanumeric);
    let mut parts = text.match_indices('(').map(|(at, _)| text.split_at(at));
    text == "None"
        || parts.any(is_called)
        || [" { ", "[\"", "{\""].iter().any(|it| text.contains(it))
}

/// A member and its log.
struct Member {
    name: String,
    port: u16,
    log: std::path::PathBuf,
}

impl Member {
    fn new(home: &Path, number: usize) -> Self {
        let name = format!("n{number}");
        Self { log: home.join(format!("{name}.log")), name, port: free_ports() }
    }

    fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port + 1)
    }

    fn start(&self, cluster: &[Self], state: &str) -> Program {
        let all = cluster_flag(cluster.iter().map(|one| (&one.name, one.port)));
        let log = text(&self.log);
        fs::File::options().create(true).append(true).open(log).unwrap();
        Program::start_line(&format!(
            "server --name={} --data-dir={log}.data --log-level=debug --log-outputs={log} {} {all} \
             --initial-cluster-state={state} --strict-reconfig-check=false",
            self.name,
            port_flags(self.port)
        ))
    }

    fn ctl(&self, line: &str) -> String {
        // A membership change that has timed out could not be repeated.
        let line = format!("--dial-timeout=1m --command-timeout=1m {line}");
        ctl_at_last(&self.endpoint(), &line.split(' ').collect::<Vec<_>>())
    }

    /// Its id, and that of the leader.
    fn ids(&self) -> [String; 2] {
        self.ctl("put a b");
        let status: Value = serde_json::from_str(&self.ctl("endpoint status -w json")).unwrap();
        let status = &status[0]["Status"];
        [&status["header"]["member_id"], &status["leader"]]
            .map(|id| format!("{:x}", id.as_u64().unwrap_or(0)))
    }
}

#[test]
fn through_elections_and_changes_of_members_no_line_has_rust_or_a_bare_id() {
    let home = tempfile::tempdir().unwrap();
    let all: Vec<_> = (0..4).map(|number| Member::new(home.path(), number)).collect();
    let first = &all[..3];
    let joiner = &all[3];
    let mut running: Vec<_> = first.iter().map(|one| one.start(first, "new")).collect();
    let mut ids: Vec<_> = first.iter().map(|one| one.ids()[0].clone()).collect();

    let [_, leader] = first[0].ids();
    let leader = ids.iter().position(|id| *id == leader).unwrap_or(0);
    running.remove(leader).end(Signal::KILL);
    let stays = &first[(leader + 1) % 3];
    stays.ctl("put a b");
    running.insert(leader, first[leader].start(first, "existing"));
    first[leader].ctl("put a b");

    let added = stays.ctl(&format!("member add n3 --learner --peer-urls={}", joiner.peer_url()));
    ids.push(added.split_whitespace().nth(1).unwrap().to_owned());
    // Each member tries to reach it, and needs a moment to learn its name.
    for one in first {
        wait_logged(&one.log, &format!(r#""peer-name":"{}""#, joiner.peer_url()));
    }
    running.push(joiner.start(&all, "existing"));
    stays.ctl(&format!("member promote {}", ids[3]));
    // A line gets its names before it waits for the file, so a line without names may follow one
    // with them. No line waits through a promotion.
    let mut early_bytes = vec![0; all.len()];
    for (bytes, one) in early_bytes.iter_mut().zip(first) {
        *bytes = fs::read(&one.log).unwrap().iter().rposition(|it| *it == b'\n').unwrap() + 1;
    }
    assert!(running.pop().unwrap().end(Signal::TERM).success());
    running.push(joiner.start(&all, "existing"));
    joiner.ctl("put a b");
    stays.ctl(&format!("member remove {}", ids[leader]));
    running.remove(leader).ended();
    stays.ctl("defrag");
    for program in running {
        assert!(program.end(Signal::TERM).success());
    }

    let names = all.iter().map(|one| vec![one.name.clone(), one.peer_url()]);
    let members: Vec<_> = ids.iter().cloned().zip(names).collect();
    let logs: Vec<_> = all.iter().map(|one| fs::read_to_string(&one.log).unwrap()).collect();
    for (log, early_bytes) in logs.iter().zip(early_bytes) {
        let (early, late) = log.split_at(early_bytes);
        check_lines(early, &members[..3]);
        check_lines(late, &members);
    }
    let removed = format!("{}=n{leader}", ids[leader]);
    for wanted in ["lost connection to peer", "member promote", "was removed from its", &removed] {
        assert!(logs.concat().contains(wanted), "no {wanted:?}");
    }
}

#[test]
fn lines_about_requests_name_user_address_and_key_and_no_secret() {
    let home = tempfile::tempdir().unwrap();
    let flags = "--bcrypt-cost=4 --log-level=debug --warning-unary-request-duration=1ns \
                 --warning-apply-duration=1ns --max-request-bytes=2000";
    let (_members, endpoint) = cluster(home.path(), &["a"], |_| flags.to_owned());
    let run = |line: &str| ctl(&endpoint, &line.split(' ').collect::<Vec<_>>());
    ctl_at_last(&endpoint, &["user", "add", "root:secret"]);
    for line in ["user grant-role root root", "user add ann:secret", "auth enable"] {
        run(line).unwrap();
    }
    run("--user=root:secret put slow\n secret").unwrap();
    run("--user=root:secret role add app").unwrap();
    run(&format!("--user=root:secret put large {}", "secret".repeat(500))).unwrap_err();
    for line in ["put write secret", "get read --prefix", "watch watched", "user list"] {
        run(&format!("--user=ann:secret {line}")).unwrap_err();
    }
    for line in ["role grant-permission app readwrite own", "user grant-role ann app"] {
        run(&format!("--user=root:secret {line}")).unwrap();
    }
    let mut txn = quorate();
    let input = home.path().join("txn");
    fs::write(&input, "\nput own secret\nput foreign secret\n\n\n").unwrap();
    txn.args(["ctl", "--endpoints", &endpoint, "--user=ann:secret", "txn"]);
    assert!(!txn.stdin(fs::File::open(input).unwrap()).output().unwrap().status.success());
    run("--user=ann:other-secret get key").unwrap_err();
    let path = home.path().join("a.log");
    wait_logged(&path, "log in as ann");
    let log = fs::read_to_string(path).unwrap();
    assert!(!log.contains("secret"), "{log}");
    let lines: Vec<Value> = log.lines().flat_map(serde_json::from_str).collect();
    for (message, user, field, text) in [
        ("request stats", Some("root"), "key", r"slow\n"),
        ("apply request took too long", Some("root"), "key", r"slow\n"),
        ("request refused", Some("ann"), "key", "foreign"),
        ("request refused", Some("root"), "key", "large"),
        ("request refused", Some("ann"), "key", "write"),
        ("request refused", Some("ann"), "range-end", "reae"),
        ("request refused", Some("ann"), "key", "watched"),
        ("audit", Some("root"), "subject", "role add app"),
        ("audit: refused", Some("ann"), "method", "UserList"),
        ("audit: refused", None, "subject", "log in as ann"),
    ] {
        let line = lines.iter().find(|line| line["msg"] == message && line[field] == text);
        let line = line.unwrap_or_else(|| panic!("no {message:?} with {text:?} in {log}"));
        assert_eq!(line["user"].as_str(), user, "{line}");
        assert!(line["remote"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
    }
}

/// etcd's `TestAuthority` waits for this line.
#[test]
fn http2_debugging_logs_a_valid_authority() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let line = format!(
        "server --log-outputs=log --listen-client-urls=http://127.0.0.1:{port} \
         --advertise-client-urls=http://127.0.0.1:{port} --listen-peer-urls=http://127.0.0.1:{}",
        port + 1
    );
    let mut server = quorate();
    server.current_dir(&home).env("GODEBUG", "http2debug=2").args(line.split(' '));
    let _server = Program::spawn(&mut server);
    ctl_at_last(&format!("127.0.0.1:{port}"), &["get", "key"]);
    let wanted = format!(r#"header field ":authority" = "127.0.0.1:{port}""#);
    wait_logged(&home.path().join("log"), &wanted);
}
