//! Members with `--tikv`: regions that change under load, and stores whose directories are lost.

#[path = "tikv/directories.rs"]
mod directories;
#[path = "tikv/recovery.rs"]
mod recovery;
#[path = "tikv/redundancy.rs"]
mod redundancy;
#[path = "tikv/tools.rs"]
mod tools;

use std::{
    fs,
    path::PathBuf,
    sync::{
        Condvar, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use quorate_test_support::{PATIENCE, wait_for, wait_until};
use quorate_tikv_client::{DirectDialer, TikvClient};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::process::{Program, cluster_flag, ctl, ctl_at_last, free_ports, text, wait_logged};

/// A writer without a response for this long opens a new connection.
const ANSWER_WAIT: Duration = Duration::from_secs(5);

/// The directories and ports of a cluster's members.
struct Members {
    home: TempDir,
    ports: Vec<u16>,
}

impl Members {
    fn new(count: usize) -> Self {
        Self {
            home: tempfile::tempdir().unwrap(),
            ports: (0..count).map(|_| free_ports()).collect(),
        }
    }

    fn endpoints(&self) -> Vec<String> {
        self.ports.iter().map(|port| format!("127.0.0.1:{port}")).collect()
    }

    fn store_dir(&self, number: usize) -> PathBuf {
        self.home.path().join(format!("m{number}/member/quorate/store"))
    }

    fn log(&self, number: usize) -> PathBuf {
        self.home.path().join(format!("m{number}.log"))
    }

    /// Starts a member with a new log.
    fn start(&self, number: usize, flags: &str) -> Program {
        let all = cluster_flag((0..).map(|it| format!("m{it}")).zip(self.ports.iter().copied()));
        let flags = format!("--data-dir={}/m{number} {all} {flags}", text(self.home.path()));
        Program::server(self.home.path(), &format!("m{number}"), self.ports[number], &flags)
    }

    fn start_all(&self) -> Vec<Program> {
        (0..self.ports.len()).map(|number| self.start(number, "--tikv")).collect()
    }

    /// The log of a start that must fail.
    fn refusal(&self, number: usize, flags: &str) -> String {
        assert_eq!(self.start(number, flags).ended().0.code(), Some(1));
        fs::read_to_string(self.log(number)).unwrap()
    }

    fn try_ctl(&self, line: &str) -> Result<String, String> {
        ctl(&self.endpoints().join(","), &line.split(' ').collect::<Vec<_>>())
    }

    fn ctl(&self, line: &str) -> String {
        ctl_at_last(&self.endpoints().join(","), &line.split(' ').collect::<Vec<_>>())
    }

    fn list(&self, what: &str) -> Vec<Value> {
        let listed: Value =
            serde_json::from_str(&self.ctl(&format!("{what} list -w json"))).unwrap();
        listed[format!("{what}s")].as_array().unwrap().clone()
    }

    /// The region that starts at the key `letter`.
    fn region_at(&self, letter: char) -> Option<Value> {
        let start = format!("{:02X}00000000000000F8", u32::from(letter));
        self.list("region").into_iter().find(|region| region["start_key"] == start)
    }

    /// The id of the store of a member that is running.
    fn store_of(&self, number: usize) -> u64 {
        wait_logged(&self.log(number), "serving TiKV's API");
        let claim = fs::read_to_string(self.store_dir(number).join("claim")).unwrap();
        claim.trim_end().rsplit(' ').next().unwrap().parse().unwrap()
    }
}

fn stores_of(region: &Value) -> Vec<u64> {
    let peers = region["peers"].as_array().unwrap().iter();
    let mut stores: Vec<_> = peers.map(|peer| peer["store_id"].as_u64().unwrap()).collect();
    stores.sort_unstable();
    stores
}

/// Clients that write new keys under every letter, and read earlier ones back.
#[derive(Default)]
struct Load {
    acknowledged: Mutex<usize>,
    progressed: Condvar,
    is_over: AtomicBool,
}

/// Ends the load, also when the test fails.
struct Ends<'a>(&'a Load);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, SeqCst);
    }
}

impl Load {
    /// Returns the acknowledged keys. Each is its own value.
    async fn write(&self, endpoints: &[String], writer: usize) -> Vec<String> {
        let mut keys = ('a'..='p').cycle().zip(0..).map(|(at, n)| format!("{at}/{writer}/{n}"));
        let mut written: Vec<String> = Vec::new();
        while !self.is_over.load(SeqCst) {
            let Some(client) =
                answer(TikvClient::connect(endpoints, DirectDialer(None), false)).await
            else {
                continue;
            };
            for key in keys.by_ref().take_while(|_| !self.is_over.load(SeqCst)) {
                let Some(()) = answer(client.put(key.clone().into(), key.clone().into())).await
                else {
                    break;
                };
                written.push(key);
                *self.acknowledged.lock().unwrap() += 1;
                self.progressed.notify_all();
                for key in [&written[written.len() - 1], &written[written.len() / 2]] {
                    if let Some(value) = answer(client.get(key.clone().into())).await {
                        assert_eq!(value.as_deref(), Some(key.as_bytes()), "{key}");
                    }
                }
            }
        }
        written
    }

    /// Waits until more writes are acknowledged than there are letters and writers.
    fn goes_on(&self) {
        let count = self.acknowledged.lock().unwrap();
        let wanted = *count + 40;
        let waited = self.progressed.wait_timeout_while(count, PATIENCE, |count| *count < wanted);
        let has_stalled = waited.unwrap().1.timed_out();
        assert!(!has_stalled, "writes do not go on");
    }
}

async fn answer<T, E>(request: impl Future<Output = Result<T, E>>) -> Option<T> {
    tokio::time::timeout(ANSWER_WAIT, Box::pin(request)).await.ok()?.ok()
}

#[test]
fn acknowledged_writes_survive_splits_merges_moves_and_a_kill() {
    let members = Members::new(4);
    let mut programs = members.start_all();
    wait_until("four stores", || members.list("store").len() == 4);
    let urls: Vec<_> = members.endpoints().iter().map(|at| format!("http://{at}")).collect();
    let load = &Load::default();
    let endpoints = &urls;
    let written: Vec<String> = thread::scope(|scope| {
        let ends = Ends(load);
        let writers = [0, 1].map(|writer| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            scope.spawn(move || runtime.unwrap().block_on(load.write(endpoints, writer)))
        });
        load.goes_on();
        members.ctl("region split d h l");
        load.goes_on();

        let id = members.region_at('h').unwrap()["id"].clone();
        members.ctl(&format!("region move {id} 2 3 4"));
        members.ctl(&format!("region transfer-leader {id} 4"));
        load.goes_on();

        let victim = (0..4).find(|number| members.store_of(*number) == 4).unwrap();
        programs.remove(victim).end(Signal::KILL);
        load.goes_on();
        members.ctl("region split f j");
        programs.push(members.start(victim, "--tikv"));
        assert_eq!(members.store_of(victim), 4);
        load.goes_on();

        wait_for(|| {
            let Some(source) = members.region_at('h') else { return Ok(()) };
            // The scheduler may have split the region at `f` for its load.
            let regions = members.list("region");
            let left = regions.iter().find(|it| it["end_key"] == source["start_key"]);
            let target = left.ok_or_else(|| "no region ends at h".to_owned())?;
            members.try_ctl(&format!("region merge {} {}", source["id"], target["id"])).map(drop)
        });
        assert_eq!(members.region_at('h'), None);
        load.goes_on();
        drop(ends);
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    });
    let found = members.ctl("raw scan --command-timeout=1m");
    let found: Vec<_> = found.lines().collect();
    for key in &written {
        assert!(found.chunks(2).any(|pair| pair == [key, key]), "{key} is lost");
    }
    assert!(programs.into_iter().all(|program| program.end(Signal::TERM).success()));
}

#[test]
fn member_that_lost_its_store_gets_a_new_id_and_the_regions() {
    let members = Members::new(3);
    let mut programs = members.start_all();
    members.ctl("raw put kept value");
    let ids = [0, 1, 2].map(|number| members.store_of(number));
    assert!(programs.remove(0).end(Signal::TERM).success());
    assert!(members.refusal(0, "").contains("start this member with --tikv"));

    fs::remove_dir_all(members.store_dir(0)).unwrap();
    programs.push(members.start(0, "--tikv"));
    assert_eq!(members.store_of(0), 4);
    let mut now = [ids[1], ids[2], 4];
    now.sort_unstable();
    wait_until("the regions are on the new store", || {
        members.list("region").iter().all(|region| stores_of(region) == now)
    });
    assert_eq!(members.ctl("raw get kept"), "kept\nvalue\n");
}

#[test]
fn only_store_is_not_replaced_by_an_empty_one() {
    let members = Members::new(1);
    let program = members.start(0, "--tikv");
    members.ctl("raw put kept value");
    members.ctl("raw --api-version=2 put kept other");
    let backup = members.home.path().join("backup");
    members.ctl(&format!("snapshot save {}", text(&backup)));
    wait_logged(&members.log(0), "no data of TiKV's API");
    assert!(program.end(Signal::TERM).success());

    let away = members.home.path().join("away");
    fs::rename(members.store_dir(0), &away).unwrap();
    let program = members.start(0, "--tikv");
    wait_logged(&members.log(0), "no other store has its regions");
    members.ctl("put etcd serves");
    fs::rename(&away, members.store_dir(0)).unwrap();
    wait_logged(&members.log(0), "put in place while the member ran");
    assert!(program.end(Signal::TERM).success());
    let _program = members.start(0, "--tikv");
    assert_eq!(members.ctl("raw scan"), "kept\nvalue\n");
    assert_eq!(members.ctl("raw scan --api-version=2"), "kept\nother\n");
    members.ctl("raw delete kept");
    assert_eq!(members.ctl("raw get kept -w json"), "{\"count\":0,\"kvs\":[]}\n");
}

#[test]
fn restored_cluster_has_the_newest_level_unless_a_lower_one_is_given() {
    let members = Members::new(1);
    let program = members.start(0, "");
    let home = text(members.home.path());
    let peer = members.ports[0] + 1;
    members.ctl(&format!("snapshot save {home}/backup"));
    assert!(members.try_ctl("store list").unwrap_err().contains("start it with --tikv"));
    assert!(program.end(Signal::TERM).success() && !members.store_dir(0).exists());
    fs::remove_dir_all(format!("{home}/m0")).unwrap();
    let restore = format!(
        "snapshot restore {home}/backup --data-dir={home}/m0 --name=m0 \
         --initial-cluster=m0=http://127.0.0.1:{peer} \
         --initial-advertise-peer-urls=http://127.0.0.1:{peer}"
    );
    let restore = |flags: &[&str]| {
        let words: Vec<_> = restore.split_whitespace().chain(flags.iter().copied()).collect();
        Program::start(&words).ended().0.success()
    };
    assert!(!restore(&["--feature-level=99"]));
    assert!(restore(&[]));
    let program = members.start(0, "");
    assert!(members.ctl("upgrade status").contains("feature level 9\n"));
    assert!(program.end(Signal::TERM).success());
    fs::remove_dir_all(format!("{home}/m0")).unwrap();

    assert!(restore(&["--feature-level=2"]));
    let _program = members.start(0, "--tikv");
    members.ctl("put key value");
    wait_logged(&members.log(0), "upgrade finalize 9");
    assert!(members.try_ctl("raw get key").unwrap_err().contains("feature level 2"));
    members.ctl("upgrade finalize 9");
    assert_eq!(members.ctl("raw put key value"), "OK\n");
}
