//! Stores that are not members (`--tikv-join`), and the removal of members that have stores.

use std::{fs, path::PathBuf};

use quorate_test_support::wait_until;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    listeners::{Site, borrowed, connect, exchange},
    process::{Program, ctl, ctl_at_last, free_ports, lines_until, text, wait_logged},
};

const SERVING: &str = "serving TiKV's API";

/// The directory and the ports of one process.
struct Machine {
    home: TempDir,
    port: u16,
}

impl Machine {
    fn new() -> Self {
        Self { home: tempfile::tempdir().unwrap(), port: free_ports() }
    }

    fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port + 1)
    }

    fn log(&self) -> PathBuf {
        self.home.path().join(format!("p{}.log", self.port))
    }

    /// Starts a server with a new log.
    fn start(&self, flags: &str) -> Program {
        let flags = format!("--data-dir={}/data --bcrypt-cost=4 {flags}", text(self.home.path()));
        Program::server(self.home.path(), &format!("p{}", self.port), self.port, &flags)
    }

    fn serve(&self, flags: &str) -> Program {
        let program = self.start(flags);
        wait_logged(&self.log(), SERVING);
        program
    }

    /// The flag of a store that joins through this member.
    fn join_flag(&self) -> String {
        format!("--tikv-join={}", self.peer_url())
    }

    /// The log of a start that must fail.
    fn refusal(&self, flags: &str) -> String {
        assert_eq!(self.start(flags).ended().0.code(), Some(1));
        fs::read_to_string(self.log()).unwrap()
    }

    fn try_ctl(&self, line: &str) -> Result<String, String> {
        ctl(&self.endpoint(), &line.split(' ').collect::<Vec<_>>())
    }

    fn ctl(&self, line: &str) -> String {
        ctl_at_last(&self.endpoint(), &line.split(' ').collect::<Vec<_>>())
    }

    fn get(&self, path: &str) -> String {
        exchange(connect(&self.endpoint()), &format!("GET {path}"), "")
    }

    fn json(&self, command: &str) -> Value {
        serde_json::from_str(&self.ctl(&format!("{command} -w json"))).unwrap()
    }

    /// Waits until every region has `count` voters.
    fn wait_replicas(&self, count: usize) {
        let is_voter = |peer: &&Value| peer["role"].as_u64().is_none_or(|role| role == 0);
        let is_done = |region: &Value| {
            region["peers"].as_array().unwrap().iter().filter(is_voter).count() == count
        };
        wait_until("replicas", || {
            self.json("region list")["regions"].as_array().unwrap().iter().all(is_done)
        });
    }
}

/// Starts members with these flags each.
fn start_members(machines: &[Machine], flags: &[&str]) -> Vec<Program> {
    let urls: Vec<_> =
        machines.iter().map(|it| format!("p{}={}", it.port, it.peer_url())).collect();
    let start = |(machine, flags): (&Machine, &&str)| {
        machine.start(&format!("--initial-cluster={} {flags}", urls.join(",")))
    };
    machines.iter().zip(flags).map(start).collect()
}

#[test]
fn joined_stores_get_regions_and_return_after_a_kill_at_another_address() {
    let [member, second, mut third] = [(); 3].map(|()| Machine::new());
    let _member = member.serve("--tikv");
    member.ctl("raw put kept value");
    let join = member.join_flag();
    let two = second.serve(&join);
    let three = third.serve(&join);
    second.wait_replicas(3);
    assert_eq!(second.ctl("member list").lines().count(), 1);
    let refusal = second.try_ctl("put key value").unwrap_err();
    assert!(refusal.contains("KV/Put is not served"), "{refusal}");
    assert!(second.get("/metrics").contains("\nquorate_store_id 2\n"));
    assert!(second.get("/readyz").starts_with("HTTP/1.1 200"));
    wait_until("health", || second.get("/health").contains(r#""health":"true""#));

    three.end(Signal::KILL);
    second.ctl("raw put while down");
    third.port = free_ports();
    let three = third.serve(&join);
    // From here on each write needs the store that has moved.
    assert!(two.end(Signal::TERM).success());
    third.ctl("raw put moved too");
    assert_eq!(third.ctl("raw scan"), "kept\nvalue\nmoved\ntoo\nwhile\ndown\n");
    let listed = format!("3, address {}, state Up", third.endpoint());
    wait_until("the new address", || member.ctl("store list").contains(&listed));
    assert!(three.end(Signal::TERM).success());
}

#[test]
fn store_restarts_without_the_member_that_it_joined_through() {
    let members = [(); 3].map(|()| Machine::new());
    let store = Machine::new();
    let mut programs = start_members(&members, &["", "--tikv", "--tikv"]);
    let join = members[0].join_flag();
    let program = store.serve(&join);
    store.ctl("raw put kept value");
    program.end(Signal::KILL);
    programs.remove(0).end(Signal::KILL);
    let _program = store.serve(&join);
    assert_eq!(store.ctl("raw get kept"), "kept\nvalue\n");
}

#[test]
fn drained_store_ends_and_stays_out() {
    let [member, store] = [(); 2].map(|()| Machine::new());
    let _member = member.serve("--tikv --tikv-replicas=1");
    let flags = format!("{} --tikv-replicas=1", member.join_flag());
    let program = store.serve(&flags);
    member.ctl("raw put kept value");
    for region in member.json("region list")["regions"].as_array().unwrap() {
        member.ctl(&format!("region move {} 2", region["id"]));
    }
    store.ctl("store drain 2");
    wait_logged(&store.log(), "this store is retired");
    assert!(program.ended().0.success());
    assert_eq!(member.ctl("raw get kept"), "kept\nvalue\n");
    // The members refuse it too, without its own note.
    fs::remove_file(store.home.path().join("data/joined-store/retired")).unwrap();
    for line in ["stopping", "not starting"] {
        assert!(store.start(&flags).ended().0.success());
        let log = fs::read_to_string(store.log()).unwrap();
        assert!(
            log.contains(line) && log.contains("is retired") && !log.contains(SERVING),
            "{log}"
        );
    }
}

#[test]
fn directories_of_other_kinds_and_clusters_are_refused() {
    let [member, other, store] = [(); 3].map(|()| Machine::new());
    let _member = member.serve("--tikv");
    let other_program = other.serve("--tikv");
    let join = member.join_flag();
    assert!(store.serve(&join).end(Signal::TERM).success());
    assert!(store.refusal(&other.join_flag()).contains("a store of another cluster"));
    assert!(store.refusal("--tikv").contains("start it with --tikv-join"));
    assert!(other_program.end(Signal::TERM).success());
    assert!(other.refusal(&join).contains("holds an etcd member"));
    fs::remove_dir_all(store.home.path().join("data/joined-store/store")).unwrap();
    assert!(store.refusal(&join).contains("the files of store 2 are missing"));
    fs::remove_dir_all(store.home.path().join("data")).unwrap();
    let _store = store.serve(&join);
    assert!(store.get("/metrics").contains("\nquorate_store_id 3\n"));
}

#[test]
fn stores_close_when_authentication_is_on_or_unknown() {
    let members = [(); 2].map(|()| Machine::new());
    let store = Machine::new();
    let mut programs = start_members(&members, &["--tikv --tikv-replicas=1", ""]);
    let _store = store.serve(&members[1].join_flag());
    let answers = |status: &str| store.get("/pd/api/v1/stores").starts_with(status);
    store.ctl("raw put key value");
    members[0].ctl("user add root:secret");
    members[0].ctl("auth enable");
    wait_until("refused", || answers("HTTP/1.1 403"));
    for line in ["raw get key", "member list"] {
        assert!(store.try_ctl(line).unwrap_err().contains("authentication is on"), "{line}");
    }
    members[0].ctl("--user=root:secret auth disable");
    wait_until("served", || answers("HTTP/1.1 200"));

    // The regions keep their majority, and etcd's group does not.
    programs.pop().unwrap().end(Signal::KILL);
    wait_until("closed", || answers("HTTP/1.1 503"));
    assert!(store.get("/health").contains("no member confirms"));
    wait_until("the member closes too", || members[0].get("/config").starts_with("HTTP/1.1 503"));
    assert!(members[0].get("/pd/api/v1/stores").starts_with("HTTP/1.1 200"));
}

#[test]
fn reply_to_auth_enable_waits_for_a_store_that_does_not_answer() {
    let members = [(); 2].map(|()| Machine::new());
    let store = Machine::new();
    let programs = start_members(&members, &["--tikv --tikv-replicas=1", ""]);
    let program = store.serve(&members[1].join_flag());
    store.ctl("raw put key value");
    members[0].ctl("user add root:secret");
    // With the setting on, no lease would stand in for the store's confirmation.
    members[0].ctl("settings set tikv-auth off");
    let as_root =
        |line: &str| members[0].try_ctl(&format!("--command-timeout=1m --user=root:secret {line}"));

    // The store's lease comes from the other member, and may outlast the first call's wait.
    program.signal(Signal::STOP);
    if let Err(error) = members[0].try_ctl("--command-timeout=1m auth enable") {
        assert!(error.contains("was applied") && error.contains("joined store 2"), "{error}");
        as_root("auth enable").unwrap();
    }
    for member in &programs {
        member.signal(Signal::STOP);
    }
    program.signal(Signal::CONT);
    let answer = store.get("/pd/api/v1/stores");
    assert!(["HTTP/1.1 503", "HTTP/1.1 403"].iter().any(|it| answer.starts_with(it)), "{answer}");
}

#[test]
fn running_store_confirms_changes_of_access_and_a_dead_one_fails_only_tikv_auth() {
    let [member, store] = [(); 2].map(|()| Machine::new());
    let _member = member.serve("--tikv --tikv-replicas=1");
    let program = store.serve(&member.join_flag());
    store.ctl("raw put key value");
    member.ctl("user add root:secret");
    member.ctl("user add app:secret");
    let as_root =
        |line: &str| member.try_ctl(&format!("--command-timeout=1m --user=root:secret {line}"));
    member.try_ctl("--command-timeout=1m auth enable").unwrap();
    assert!(store.get("/pd/api/v1/stores").starts_with("HTTP/1.1 403"));
    as_root("settings set tikv-auth on").unwrap();
    as_root("settings set tikv-auth off").unwrap();

    program.end(Signal::KILL);
    let error = as_root("settings set tikv-auth on").unwrap_err();
    assert!(error.contains("joined store 2") && error.contains("ignores tikv-auth"), "{error}");
    // That call has waited for most of the store's lease.
    as_root("user delete app").unwrap();
}

#[test]
fn removal_that_costs_a_region_its_majority_is_refused() {
    let machines = [(); 3].map(|()| Machine::new());
    let _programs = start_members(&machines, &["--tikv"; 3]);
    let first = &machines[0];
    first.ctl("raw put kept value");
    let listed = first.ctl("member list");
    let removal = |machine: &Machine| {
        wait_logged(&machine.log(), SERVING);
        let line = listed.lines().find(|line| line.contains(&machine.peer_url())).unwrap();
        format!("member remove {}", line.split(',').next().unwrap())
    };
    let second = removal(&machines[1]);
    let third = removal(&machines[2]);
    first.ctl(&third);
    wait_until("the refusal", || {
        let refusal = first.try_ctl(&second).unwrap_err();
        refusal.contains("would lose their majority") && refusal.contains("quorate ctl store drain")
    });
    assert_eq!(first.ctl("raw get kept"), "kept\nvalue\n");
}

#[test]
fn stores_run_from_configuration_files_and_join_only_with_a_peer_certificate() {
    let site = Site::new();
    let start = |name: &str, port: u16, more: &str| {
        let client = format!("https://127.0.0.1:{port}");
        let peer = format!("https://127.0.0.1:{}", port + 1);
        let tls = "{cert-file: @/member, key-file: @/member, trusted-ca-file: @/ca, client-cert-auth: true}";
        let file = format!(
            "name: {name}\ndata-dir: @/{name}\nbcrypt-cost: 4\nlisten-client-urls: {client}\n\
             advertise-client-urls: {client}\nlisten-peer-urls: {peer}\n\
             initial-advertise-peer-urls: {peer}\nclient-transport-security: {tls}\n\
             peer-transport-security: {tls}\n{more}\n"
        );
        let home = site.words("@").remove(0);
        let path = format!("{home}/{name}.yaml");
        fs::write(&path, file.replace('@', &home)).unwrap();
        let mut program = Program::start(&["server", "--config-file", &path]);
        lines_until(&mut program.stderr, SERVING);
        program
    };
    let member_port = free_ports();
    let store_port = free_ports();
    let _member = start("first", member_port, "tikv: true\ntikv-gc-life-time: 1m");
    let seed = format!("https://127.0.0.1:{}", member_port + 1);
    let _store = start("second", store_port, &format!("tikv-join: {seed}"));
    let certified = |port: u16, line: &str| {
        let words = site.words(&format!("--cacert @/ca --cert @/member --key @/member {line}"));
        ctl_at_last(&format!("https://127.0.0.1:{port}"), &borrowed(&words))
    };
    certified(member_port, "user add root:secret");
    certified(member_port, "auth enable");
    wait_until("regions", || certified(store_port, "region list").contains("stores 1 2,"));
    assert_eq!(certified(store_port, "raw put key value"), "OK\n");

    let stranger = Machine::new();
    let peer = stranger.peer_url().replace("http:", "https:");
    let flags = format!(
        "--tikv-join={seed} --peer-auto-tls --listen-peer-urls={peer} \
         --initial-advertise-peer-urls={peer}"
    );
    let _stranger = stranger.start(&flags);
    wait_logged(&stranger.log(), "no member confirms this store");
    assert!(stranger.get("/readyz").starts_with("HTTP/1.1 503"));
    assert_eq!(certified(member_port, "store list").lines().count(), 2);
}

#[test]
fn joined_store_sends_its_spans_to_the_collector() {
    let [member, store, collector] = [(); 3].map(|()| Machine::new());
    let _member = member.serve("--tikv");
    let _store = store.serve(&format!(
        "{} --enable-distributed-tracing --distributed-tracing-sampling-rate=1000000 \
         --distributed-tracing-address={}",
        member.join_flag(),
        collector.endpoint()
    ));
    store.ctl("raw put key value");
    // The collector does not run, so an attempt to export shows in the log.
    wait_logged(&store.log(), "spans are dropped");
}
