//! Restores of one member that the others join, and the gates of an unfinished restore.

use std::{fs, path::Path};

use quorate_test_support::wait_until;
use quorate_tikv_client::{Dialer, DirectDialer};
use tempfile::TempDir;

use super::{cluster::Cluster, encrypted::run, populate};
use crate::{
    listeners::{connect, exchange},
    process::{
        Program, cluster_flag, ctl, ctl_at_last, free_ports, local_url, quorate, signing_flags,
        text, wait_logged,
    },
};

const UNFINISHED: &str = "the restore is unfinished";

/// The hosts `a`, `b` and `c` of a cluster that is to be restored.
struct Hosts {
    home: TempDir,
    ports: [(&'static str, u16); 3],
}

impl Hosts {
    fn new() -> Self {
        Self {
            home: tempfile::tempdir().unwrap(),
            ports: ["a", "b", "c"].map(|it| (it, free_ports())),
        }
    }

    /// With the backup `saved` of a cluster that has the key `etcd`, and regions.
    fn with_regions() -> Self {
        let hosts = Self::new();
        let source = Cluster::start(1, "");
        populate(&source);
        source.ctl_at_last("put etcd value");
        hosts.run(&format!("ctl --endpoints {} backup save saved", source.endpoints[0])).unwrap();
        hosts
    }

    fn home(&self) -> &Path {
        self.home.path()
    }

    fn run(&self, line: &str) -> Result<String, String> {
        run(self.home(), line)
    }

    fn port(&self, name: &str) -> u16 {
        self.ports.iter().find(|it| it.0 == name).unwrap().1
    }

    fn restore(&self, name: &str, flags: &str) -> Result<String, String> {
        let all = cluster_flag(self.ports);
        let peer = local_url(self.port(name) + 1);
        self.run(&format!(
            "backup restore {flags} --name {name} --data-dir {name} {all} \
             --initial-advertise-peer-urls {peer}"
        ))
    }

    fn start(&self, name: &str, flags: &str) -> Program {
        let flags = format!("{} --data-dir={name} {flags}", cluster_flag(self.ports));
        Program::server(self.home(), name, self.port(name), flags.trim())
    }

    fn join(&self, name: &str, flags: &str) -> Program {
        self.start(name, &format!("--initial-cluster-state=existing {flags}"))
    }

    fn ctl(&self, name: &str, line: &str) -> Result<String, String> {
        ctl(&local_url(self.port(name)), &line.split(' ').collect::<Vec<_>>())
    }

    fn ctl_at_last(&self, name: &str, line: &str) -> String {
        ctl_at_last(&local_url(self.port(name)), &line.split(' ').collect::<Vec<_>>())
    }

    fn http(&self, name: &str, request: &str, body: &str) -> String {
        exchange(connect(&format!("127.0.0.1:{}", self.port(name))), request, body)
    }

    fn doctor(&self, name: &str) -> String {
        let endpoint = local_url(self.port(name));
        let output = quorate().args(["ctl", "--endpoints", &endpoint, "doctor"]).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    /// The id under which `a` lists `name`.
    fn id(&self, name: &str) -> String {
        let peer = local_url(self.port(name) + 1);
        let list = self.ctl_at_last("a", "member list");
        list.lines().find(|it| it.contains(&peer)).unwrap().split(',').next().unwrap().to_owned()
    }

    /// Runs `a` alone as the cluster that is lost, until its archive `saved` has the key `etcd`.
    fn archive_a_key(&self) {
        let port = free_ports();
        let _lost = Program::server(self.home(), "lost", port, "--archive-to=saved");
        ctl_at_last(&local_url(port), &["put", "etcd", "value"]);
        let is_saved = |line: &str| line.contains("restorable") && line.ends_with(" 2");
        let listing = || self.run("backup list saved").unwrap_or_default();
        wait_until("the write is archived", || listing().lines().any(is_saved));
    }
}

#[test]
fn clients_wait_until_a_majority_has_joined_the_restored_member() {
    let hosts = Hosts::new();
    hosts.archive_a_key();
    for (flag, cause) in
        [("--consensus bft", "restore every host"), ("--feature-level 7", "level 8")]
    {
        let refusal = hosts.restore("a", &format!("saved --to-latest --others-join {flag}"));
        assert!(refusal.unwrap_err().contains(cause), "{flag}");
    }
    hosts.restore("a", "saved --to-latest --others-join").unwrap();
    let flags = "--archive-to=saved --backup-dir=loose";
    let alone = hosts.start("a", flags);
    let absent = hosts.id("c");
    // The restore has left table files, which the others can fetch.
    assert!(!fs::read_to_string(hosts.home().join("a.log")).unwrap().contains("migrating"));
    drop(alone);
    let _a = hosts.start("a", flags);
    hosts.ctl_at_last("a", "endpoint status");
    for line in ["put k v", "get etcd --consistency=s", "lease grant 9", "watch k", "user add u:p"]
    {
        assert!(hosts.ctl("a", line).unwrap_err().contains(UNFINISHED), "{line}");
    }
    assert!(hosts.ctl("a", "endpoint health").is_err());
    for (request, body) in [("GET /readyz", ""), ("GET /health", ""), ("POST /v3/kv/range", "{}")] {
        let response = hosts.http("a", request, body);
        assert!(response.contains(" 503 ") && response.contains(UNFINISHED), "{response}");
    }
    assert!(hosts.http("a", "GET /livez", "").contains(" 200 "));
    wait_until("the doctor names the absent member", || {
        hosts
            .doctor("a")
            .lines()
            .any(|it| it.contains(&absent) && it.contains("restore-unfinished"))
    });
    assert!(!hosts.run("backup list saved").unwrap().contains("superseded"));

    let _b = hosts.join("b", flags);
    assert_eq!(hosts.ctl_at_last("b", "get etcd"), "etcd\nvalue\n");
    hosts.ctl_at_last("a", "put k v");
    assert!(!hosts.doctor("a").contains("restore-unfinished"));
    let _c = hosts.join("c", flags);
    assert_eq!(hosts.ctl_at_last("c", "get k"), "k\nv\n");
    wait_until("all vote", || !hosts.ctl_at_last("a", "member list").contains("true"));
    wait_until("the new timeline is archived", || {
        hosts.run("backup list saved").is_ok_and(|it| it.contains("superseded"))
    });
}

#[test]
fn earlier_attempt_stays_out_and_removals_lower_the_majority() {
    let hosts = Hosts::new();
    hosts.archive_a_key();
    hosts.restore("b", "saved --to-latest --others-join").unwrap();
    hosts.restore("a", "saved --to-latest --others-join").unwrap();
    let _a = hosts.start("a", "");
    let earlier = hosts.join("b", "");
    wait_until("the peer is refused", || hosts.doctor("a").contains("peer-refused"));
    drop(earlier);
    hosts.ctl_at_last("a", &format!("member remove {}", hosts.id("c")));
    assert!(hosts.ctl("a", "get etcd").unwrap_err().contains("member remove"));
    hosts.ctl_at_last("a", &format!("member remove {}", hosts.id("b")));
    assert_eq!(hosts.ctl_at_last("a", "get etcd"), "etcd\nvalue\n");
}

#[test]
fn accountable_members_join_a_restored_one() {
    let hosts = Hosts::new();
    hosts.archive_a_key();
    hosts.run("pki init pki --members a,b,c").unwrap();
    let flags = |name| format!("--consensus=accountable {}", signing_flags(name));
    hosts.restore("a", "saved --to-latest --others-join --consensus accountable").unwrap();
    let _a = hosts.start("a", &flags("a"));
    hosts.ctl_at_last("a", "endpoint status");
    assert!(hosts.ctl("a", "put k v").unwrap_err().contains(UNFINISHED));
    let _others = ["b", "c"].map(|name| hosts.join(name, &flags(name)));
    assert_eq!(hosts.ctl_at_last("c", "get etcd"), "etcd\nvalue\n");
    let root = hosts.home().join("pki/root.pub");
    let receipt = hosts.home().join("receipt");
    hosts.ctl_at_last("b", &format!("audit put k v --receipt {}", text(&receipt)));
    hosts
        .run(&format!("audit verify {} --trusted-root-file {}", text(&receipt), text(&root)))
        .unwrap();
}

/// No member can be reached at the client URL that it advertises.
#[test]
fn regions_are_loaded_without_client_ports_before_any_client_is_let_in() {
    let hosts = Hosts::with_regions();
    hosts.restore("b", "saved --others-join").unwrap();
    let flags = "--tikv --advertise-client-urls=unix://nowhere:1";
    let restored = hosts.start("b", flags);
    hosts.ctl_at_last("b", "endpoint status");
    let others = ["a", "c"].map(|name| hosts.join(name, flags));
    assert_eq!(hosts.ctl_at_last("a", "get etcd"), "etcd\nvalue\n");
    assert!(!hosts.home().join("b/member/quorate/restore.regions").exists());
    for name in ["a", "c"] {
        let members = || hosts.ctl_at_last(name, "member list");
        wait_until("all vote", || !members().contains("true"));
    }
    hosts.ctl_at_last("c", "get etcd");
    drop((restored, others));
    // The majority had the regions when the first client was let in.
    let _others = ["a", "c"].map(|name| hosts.start(name, "--tikv"));
    assert_eq!(hosts.ctl_at_last("a", "raw get key"), "key\nraw\n");
}

/// Restores every host by itself, and starts all but the loader, which is returned first.
fn without_loader(hosts: &Hosts) -> (&'static str, Vec<(&'static str, Program)>) {
    let names = hosts.ports.map(|it| it.0);
    for name in names {
        hosts.restore(name, "saved").unwrap();
    }
    let has_file =
        |name: &&str| hosts.home().join(name).join("member/quorate/restore.regions").exists();
    let (loaders, others): (Vec<_>, Vec<_>) = names.into_iter().partition(has_file);
    assert_eq!(loaders.len(), 1);
    let running: Vec<_> = others
        .into_iter()
        .map(|name| (name, hosts.start(name, "--tikv --backup-dir=loose")))
        .collect();
    assert_eq!(hosts.ctl_at_last(running[0].0, "get etcd"), "etcd\nvalue\n");
    (loaders[0], running)
}

#[test]
fn lost_loader_keeps_tikvs_clients_out_until_the_regions_are_restored_by_hand() {
    let hosts = Hosts::with_regions();
    let (_, running) = without_loader(&hosts);
    let name = running[0].0;
    let port = free_ports();
    let seed = local_url(hosts.port(name) + 1);
    let _store = Program::server(hosts.home(), "store", port, &format!("--tikv-join={seed}"));
    wait_logged(&hosts.home().join("store.log"), "serving TiKV's API");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for endpoint in [hosts.port(name), port].map(local_url) {
        let channel = runtime.block_on(DirectDialer(None).dial(&endpoint)).unwrap();
        let refusal =
            runtime.block_on(channel.unary::<()>("/tikvpb.Tikv/RawGet", &())).unwrap_err();
        assert!(refusal.to_string().starts_with(&format!("status 14: {UNFINISHED}")), "{refusal}");
    }
    wait_until("ctl names the cause", || {
        hosts.ctl(name, "--command-timeout=1s raw get key").is_err_and(|it| it.contains(UNFINISHED))
    });
    for line in ["region backup save file", "backup save dir"] {
        assert!(hosts.ctl(name, line).unwrap_err().contains("quorate ctl doctor"), "{line}");
    }
    let loose = || fs::read_dir(hosts.home().join("loose")).into_iter().flatten().flatten();
    let has_backup = || loose().any(|it| it.path().extension().is_some_and(|it| it == "db"));
    assert!(!has_backup());
    let file = hosts.home().join("saved/tikv.regions");
    hosts.ctl_at_last(name, &format!("region backup restore {}", text(&file)));
    assert_eq!(ctl_at_last(&local_url(port), &["raw", "get", "key"]), "key\nraw\n");
    wait_until("the schedule saves", has_backup);
}

#[test]
fn loader_that_returns_after_the_regions_were_given_up_loads_nothing() {
    let hosts = Hosts::with_regions();
    let (loader, mut running) = without_loader(&hosts);
    let name = running[0].0;
    running.clear();
    let stopped = hosts.run(&format!("backup save stopped --allow-incomplete --data-dir {name}"));
    assert!(stopped.unwrap().contains("has not loaded the restored regions"));
    let others = hosts.ports.iter().filter(|it| it.0 != loader);
    let _running: Vec<_> = others.map(|it| hosts.start(it.0, "--tikv")).collect();
    hosts.ctl_at_last(name, "get etcd");
    let reset = "settings reset unfinished-restore";
    assert!(hosts.ctl(name, reset).unwrap_err().contains("--force"));
    hosts.ctl_at_last(name, &format!("{reset} --force"));
    assert_eq!(hosts.ctl_at_last(name, "raw get key"), "");
    let _loader = hosts.start(loader, "--tikv");
    wait_until("the file is reported", || hosts.doctor(loader).contains("has let clients in"));
    assert_eq!(hosts.ctl_at_last(name, "raw get key"), "");
}

#[test]
fn loader_says_why_it_waits_and_opens_the_gate_once_its_file_is_gone() {
    let hosts = Hosts::with_regions();
    hosts.restore("b", "saved --others-join").unwrap();
    let alone = hosts.start("b", "--tikv");
    wait_until("the doctor names the loader and its cause", || {
        let said = hosts.doctor("b");
        said.contains("member b has yet to load") && said.contains("waits for the others")
    });
    drop(alone);
    // So it is after a crash between the load and its record.
    fs::remove_file(hosts.home().join("b/member/quorate/restore.regions")).unwrap();
    let _b = hosts.start("b", "--tikv");
    hosts.ctl_at_last("b", "endpoint status");
    let _a = hosts.join("a", "--tikv");
    assert_eq!(hosts.ctl_at_last("a", "get etcd"), "etcd\nvalue\n");
}
