//! Runs the examples as their module comments describe.

use std::{
    env, fs, io,
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::OnceLock,
};

/// Builds the examples with these tests' profile, which takes a moment unless all tests are run,
/// and returns a command for one of them.
pub(super) fn example(name: &str) -> Command {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    let directory = BUILT.get_or_init(|| {
        let tests = env::current_exe().unwrap();
        // The tests are in `PROFILE/build/PACKAGE/HASH/out`.
        let profile = tests.ancestors().nth(5).unwrap();
        let mut cargo = Command::new(env!("CARGO"));
        // Another choice of packages gives dependencies other features, and would build them again.
        let packages = env::var("QUORATE_TEST_PACKAGES");
        cargo.args(["build", "--quiet", "--examples"]);
        cargo.args(packages.as_deref().unwrap_or("--package=quorate").split(' '));
        // `cargo xtask test` sets this for the tests' timings, and build scripts run again if it
        // changes.
        cargo.env_remove("RUSTC_BOOTSTRAP").arg("--target-dir");
        cargo.arg(profile.parent().unwrap());
        let name = profile.file_name().unwrap();
        if name != "debug" {
            cargo.arg("--profile").arg(name);
        }
        cargo.args(cfg!(feature = "mutants").then_some("--features=mutants"));
        assert!(cargo.status().unwrap().success());
        profile.join("examples")
    });
    Command::new(directory.join(name))
}

fn printed(name: &str) -> String {
    let output = example(name).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_counter_counts_on_without_a_member_and_with_it_again() {
    let printed = printed("counter");
    assert!(printed.contains("member 1 is gone, and member 3 reads 42"), "{printed}");
    assert!(printed.contains("member 1 is back, and reads 40"), "{printed}");
}

#[test]
fn a_late_holder_of_a_lock_is_refused_by_its_token() {
    let printed = printed("lock");
    assert!(printed.contains("ben gets None while ann has it"), "{printed}");
    assert!(printed.contains("ben's page: printed"), "{printed}");
    assert!(printed.contains("ann's late page: refused"), "{printed}");
}

#[test]
fn subscriber_of_the_feed_notices_a_rollback() {
    let right = "apples = 3\npears = 5\nthe history has changed: begin anew from {\"apples\": 3}\n\
        plums = 8\n";
    assert_eq!(printed("feed"), right);
}

/// One process of an example; it dies with the test.
pub(super) struct Process(Child);

impl Process {
    fn start(id: u64, directory: &Path, words: &[&str]) -> Self {
        Self::serving(example("kv").arg(id.to_string()).arg(directory).args(words))
    }

    pub(super) fn serving(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert!(line.contains("serves"), "{line:?}");
        Self(child)
    }

    pub(super) fn kill(&mut self) -> io::Result<()> {
        self.0.kill()?;
        self.0.wait().map(drop)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may be dead already.
        let _ = self.kill();
    }
}

fn ask(id: u64, command: &str) -> String {
    let mut client = example("kv");
    client.args(["ask", &format!("127.0.0.1:{}", 7200 + id)]).args(command.split(' '));
    String::from_utf8(client.output().unwrap().stdout).unwrap().trim_end().to_owned()
}

#[test]
fn the_store_keeps_what_it_acknowledged_when_any_process_is_killed() {
    let directory = tempfile::tempdir().unwrap();
    let mut processes: Vec<_> =
        (1..=3).map(|id| Process::start(id, directory.path(), &["found"])).collect();
    for killed in 1..=3 {
        let other = killed % 3 + 1;
        assert_eq!(ask(killed, &format!("set k{killed} v")), "ok");
        processes[usize::try_from(killed).unwrap() - 1].kill().unwrap();
        assert_eq!(ask(other, &format!("get k{killed}")), r#"Some("v")"#);
        assert_eq!(ask(other, &format!("set-if-not-exists k{killed} w")), "no");
        assert_eq!(ask(other, &format!("set-if-not-exists n{killed} w")), "ok");
        processes[usize::try_from(killed).unwrap() - 1] =
            Process::start(killed, directory.path(), &[]);
    }
    assert_eq!(ask(2, "delete-if-equals k1 w"), "no");
    assert_eq!(ask(2, "delete-if-equals k1 v"), "ok");
    assert_eq!(ask(1, "delete k2"), "ok");
    assert_eq!(ask(3, "get k2"), "None");
    assert_eq!(ask(1, "scan k"), r#"[("k3", "v"), ("n1", "w"), ("n2", "w"), ("n3", "w")]"#);
}

/// Clients keep appending while each member in turn is killed, one loses its disk, one joins and
/// one leaves. The members with even numbers keep their logs in `SQLite`.
#[test]
fn the_service_applies_each_acknowledged_command_once_under_kill_9() {
    let directory = tempfile::tempdir().unwrap();
    let service = |arguments: &[&str]| {
        let mut command = example("service");
        command.arg(directory.path()).args(arguments);
        command
    };
    let host = super::address(1).replace(":2380", "");
    assert!(service(&["init", &host, "28700"]).status().unwrap().success());
    assert!(!service(&["init", &host, "28700"]).output().unwrap().status.success());
    let run = |verb, id: usize| {
        let log = id.is_multiple_of(2).then_some("sqlite-log");
        Process::serving(service(&[verb, &id.to_string()]).args(log))
    };
    let serve = |id| run("serve", id);
    let mut members = Vec::from([1, 2, 3].map(|id| run("found", id)));
    let mut clients = ["ann", "ben", "cem"].map(|name| {
        let mut command = service(&["append"]);
        let mut client = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        (name, BufReader::new(client.stdout.take().unwrap()).lines(), Process(client))
    });
    let mut acknowledged = Vec::new();
    for (round, id) in [1, 2, 3, 1, 2, 4, 2].into_iter().enumerate() {
        for (name, _, client) in &mut clients {
            let lines: Vec<_> =
                (0..60).map(|number| format!("{name}-{round}-{number}\n")).collect();
            client.0.stdin.as_mut().unwrap().write_all(lines.concat().as_bytes()).unwrap();
        }
        let mut hear = |count| {
            for (_, lines, _) in &mut clients {
                acknowledged.extend(lines.take(count).map(Result::unwrap));
            }
        };
        hear(5);
        members[id - 1].kill().unwrap();
        hear(55);
        if round == 4 {
            fs::remove_dir_all(directory.path().join("2")).unwrap();
            assert!(service(&["replace", "2"]).status().unwrap().success());
        }
        members[id - 1] = serve(id);
        if round == 2 {
            assert!(service(&["add", "4"]).status().unwrap().success());
            members.push(serve(4));
        } else if round == 5 {
            assert!(service(&["remove", "1"]).status().unwrap().success());
        }
        assert!(service(&["await-voters"]).status().unwrap().success());
    }
    assert_eq!(acknowledged.len(), 7 * 3 * 60);
    acknowledged.sort_by_key(|line| line.split_once(' ').unwrap().0.parse::<u64>().unwrap());
    let listed = String::from_utf8(service(&["list"]).output().unwrap().stdout).unwrap();
    assert_eq!(listed.lines().collect::<Vec<_>>(), acknowledged);
    assert_eq!(service(&["delete", "ann-0-0"]).output().unwrap().stdout, b"1\n");
    let hashes: std::collections::BTreeMap<u64, u64> =
        serde_json::from_slice(&service(&["compare"]).output().unwrap().stdout).unwrap();
    assert!(hashes.len() > 1 && hashes.values().min() == hashes.values().max(), "{hashes:?}");
}

#[test]
fn state_on_disk_outlives_its_member_and_passes_its_simulation() {
    let right = "visit 1\nvisit 2\nthree simulated clusters keep their promises\n";
    assert_eq!(printed("on_disk"), right);
}
