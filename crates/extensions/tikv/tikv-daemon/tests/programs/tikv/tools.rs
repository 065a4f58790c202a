//! An operator who comes from TiKV: its files, the routes of its tools, and `ctl`.

use std::fs;

use quorate_test_support::wait_until;
use rustix::process::Signal;
use serde_json::Value;

use super::Members;
use crate::{
    listeners::{connect, exchange},
    process::{Program, ctl_at_last, free_ports, local_url, quorate},
};

const CONFIG: &str = r#"
    tick-interval = "100ms"
    quota-backend-bytes = "1GiB"
    log.level = "INFO"
    storage.reserve-space = "0MB"
    raftstore.capacity = "10GB"
    replication.max-replicas = 2
    schedule.max-store-down-time = "90m"
    server = { grpc-concurrency = 1, labels = { zone = "a" }, snap-io-max-bytes-per-sec = "8MB" }
"#;

/// The status and the body.
fn ask(members: &Members, request: &str, body: &str) -> (u16, Value) {
    let response = exchange(connect(&members.endpoints()[0]), request, body);
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.parse().unwrap_or_default())
}

/// The body, once placement is available.
fn served(members: &Members, request: &str, body: &str) -> Value {
    let mut answer = (0, Value::Null);
    wait_until(request, || {
        answer = ask(members, request, body);
        answer.0 != 503
    });
    assert_eq!(answer.0, 200, "{request}: {}", answer.1);
    answer.1
}

#[test]
fn cluster_from_tikvs_files_is_restarted_and_scaled_in_as_its_tools_do() {
    let members = &Members::new(3);
    let file = members.home.path().join("tikv.toml");
    fs::write(&file, CONFIG).unwrap();
    let printed = quorate().arg("import").arg(file).output().unwrap().stdout;
    let printed = String::from_utf8(printed).unwrap().replace("\\\n", "");
    let line = |start| printed.lines().find_map(|line| line.strip_prefix(start)).unwrap();
    let start = |number| members.start(number, line("quorate server "));
    let mut programs: Vec<_> = (0..3).map(start).collect();
    assert!(members.ctl(line("quorate ctl ")).contains("tikv-snapshot-rate, value 8388608"));
    wait_until("three stores", || members.list("store").len() == 3);

    let get = |route: &str| served(members, &format!("GET /pd/api/v1/{route}"), "");
    for probe in ["GET /pd/ping", "GET /pd/health", "GET /pd/api/v2/ready", "GET /status"] {
        served(members, probe, "");
    }
    assert_eq!(get("config/schedule")["max-store-down-time"], "1h30m");
    assert_eq!(get("cluster")["id"], get("members")["header"]["cluster_id"]);
    assert_eq!(get("labels")[0]["value"], "a");
    wait_until("the capacity", || get("store/1")["status"]["available"] != "0B");

    let id = members.store_of(2);
    members.ctl("raw put key value");
    members.ctl("region move 2 m1 m2 --force");
    members.ctl("region transfer-leader 2 m2");
    assert_eq!(members.ctl("store evict m2"), format!("{id}, evicted true, leaders 0\n"));
    assert!(programs.remove(2).end(Signal::TERM).success());
    programs.push(start(2));
    assert!(members.ctl("store list --names").contains("(evicted), name m2"));
    assert!(members.ctl("store list").lines().all(|line| line.split(", ").count() == 5));
    assert_eq!(get("schedulers")[3], "evict-leader-scheduler");
    assert!(members.ctl("store unevict m2").contains("evicted false"));
    members.ctl("region transfer-leader 2 m2");
    let scheduler = format!(r#"{{"name":"evict-leader-scheduler","store_id":{id}}}"#);
    served(members, "POST /pd/api/v1/schedulers", &scheduler);
    wait_until("no leaders", || get(&format!("store/{id}"))["status"]["leader_count"] == 0);

    let delete = |id| ask(members, &format!("DELETE /pd/api/v1/store/{id}"), "").0;
    assert_eq!(get("stores?state=2")["count"], 0);
    wait_until("the drain is accepted", || [200, 410].contains(&delete(id)));
    wait_until("a second drain is refused", || delete(members.store_of(1)) == 400);
    wait_until("a tombstone", || get("stores?state=2")["count"] == 1);
    wait_until("it is removed", || {
        ask(members, "DELETE /pd/api/v1/stores/remove-tombstone", "").0 == 200
    });
    assert_eq!(get("stores?state=0&state=1&state=2")["count"], 2);
    assert_eq!(members.ctl("raw get key"), "key\nvalue\n");
}

#[test]
fn command_for_a_file_that_relies_on_defaults_starts() {
    let files = [
        "name = 'one'\nadvertise-client-urls = ''\nadvertise-peer-urls = ''\n\
         client-urls = 'http://CLIENT'\npeer-urls = 'http://PEER'\n\
         initial-cluster = 'one=http://PEER'\ntick-interval = '300ms'",
        "server.addr = 'CLIENT'\ninitial-cluster = 'pd=http://PEER'\nlog.level = 'off'\n\
         election-interval = '10ms'\nschedule.max-store-down-time = '1s'\n\
         auto-compaction-mode = 'revision'\nauto-compaction-retention = '1h'\n\
         server.labels = { engine = 'tikv', Zone = 'a', zone = 'b', rack = 'a b' }",
    ];
    for file in files {
        let home = tempfile::tempdir().unwrap();
        let port = free_ports();
        let [client, peer] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
        let path = home.path().join("pd.toml");
        fs::write(&path, file.replace("CLIENT", &client).replace("PEER", &peer)).unwrap();
        let printed = quorate().arg("import").arg(path).output().unwrap().stdout;
        let printed = String::from_utf8(printed).unwrap().replace("\\\n", "");
        let line = printed.lines().find_map(|line| line.strip_prefix("quorate ")).unwrap();
        let _member = Program::start_in(home.path(), &format!("{line} --log-outputs=log"));
        ctl_at_last(&local_url(port), &["put", "k", "v"]);
    }
}
