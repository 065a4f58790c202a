//! A seeded model of the steps of `init --restore`.
//!
//! The subjects are the scripts that `init` prints and the planner that decides each of their lines.
//! The model interprets the scripts, and applies each plan to a host of a few fields. A seed draws
//! the old cluster's state, and then runs, repeats and stale scripts, with crashes between any two
//! actions, reboots, and writes of clients. After every event the oracle checks that:
//!
//! - no data was deleted, and no cluster began empty;
//! - at most one cluster can serve, and none stopped before a restore had succeeded;
//! - a restore of the newest state has every acknowledged write.
//!
//! At the end, a repeat without faults must finish. Raft, the disk and systemd are not modelled.

use std::{collections::BTreeMap, fs};

use quorate_random::SplitMix64;

use super::{
    CONFIGURATION,
    observation::{Files, Observation, Program, UnitState},
    plan::{Action, plan},
    request::Request,
};
use crate::init::cluster::tests::Scripts;

const SEEDS: u64 = 30;
/// The old hosts and the described ones.
const LAYOUTS: [(&str, &str); 4] =
    [("a", "a"), ("a b c", "a b c"), ("c", "a b c"), ("a b c", "b d e")];
const FILES: [&str; 7] =
    [CONFIGURATION, "backups.conf", "ca.crt", "changes", "tls.key", "tls.crt", "backup.pub"];
/// The beginnings of the lines that change nothing in the model.
const NEUTRAL: [&str; 7] = [
    "#",
    "set -e",
    ". ctl.env",
    "retry() ",
    "fi",
    "echo 'Waiting",
    "retry quorate ctl member wait",
];

/// A member's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Data {
    cluster: usize,
    /// The number of acknowledged writes that a restore of the newest state has brought.
    writes: Option<u64>,
}

#[derive(Debug, Default)]
struct Host {
    delivered: Files,
    present: Files,
    installed: Files,
    has_served: bool,
    is_enabled: bool,
    runs: bool,
    data: Option<Data>,
    /// The mark, the archive's end before the restore, and the restored member.
    staged: Option<(String, u64, Data)>,
    aside: Vec<Data>,
}

/// The end of a script before its last line.
struct Failed;

struct World<'a> {
    random: SplitMix64,
    scripts: &'a Scripts,
    described: Vec<&'a str>,
    hosts: BTreeMap<&'a str, Host>,
    /// The members of each cluster. The first is the old one.
    clusters: Vec<Vec<&'a str>>,
    /// Each directory that a host has ever had at the top.
    held: Vec<(&'a str, Data)>,
    /// The cluster that served last, and the writes that clients have seen acknowledged.
    production: usize,
    writes: u64,
    /// The file `.restore`, and the scripts that `init` has printed.
    mark: String,
    printed: Vec<String>,
    has_faults: bool,
    /// Whether the running script has staged its data.
    has_staged: bool,
}

impl<'a> World<'a> {
    fn new(seed: u64, (old, new): (&'a str, &'a str), scripts: &'a Scripts) -> Self {
        let old: Vec<_> = old.split(' ').collect();
        let mut world = Self {
            random: SplitMix64::mixed(seed),
            scripts,
            described: new.split(' ').collect(),
            hosts: BTreeMap::new(),
            clusters: vec![old.clone()],
            held: Vec::new(),
            production: 0,
            writes: 0,
            mark: String::new(),
            printed: Vec::new(),
            has_faults: true,
            has_staged: false,
        };
        let is_lost = world.random.one_in(3);
        for name in new.split(' ').chain(old.iter().copied()) {
            let folder = scripts.directory.join("hosts").join(name);
            let read = |file| (file, fs::read_to_string(folder.join(file)).unwrap());
            let mut host = Host { delivered: FILES.map(read).into(), ..Host::default() };
            host.delivered.insert("backup.key", String::new());
            // A lost host is a new machine, or has only lost its disk.
            if old.contains(&name) && (!is_lost || world.random.one_in(2)) {
                host.present.clone_from(&host.delivered);
                host.installed.clone_from(&host.delivered);
                host.has_served = true;
                host.is_enabled = true;
                host.runs = !is_lost;
                host.data = host.runs.then_some(Data { cluster: 0, writes: None });
                world.held.extend(host.data.map(|it| (name, it)));
            }
            world.hosts.insert(name, host);
        }
        world
    }

    /// Runs `init`, and returns its script.
    fn init(&mut self, script: &str) -> String {
        let mark = format!("M{}", self.printed.len());
        let own = script.replace(" M ", &format!(" {mark} ")).replace("'M ", &format!("'{mark} "));
        let own = own.replace(" M\n", &format!(" {mark}\n"));
        self.mark = if own == script { String::new() } else { mark };
        self.printed.push(own.clone());
        own
    }

    fn run(&mut self, script: &str) -> Result<(), Failed> {
        self.has_staged = false;
        let mut is_skipping = false;
        for line in script.lines().map(str::trim).filter(|it| !it.is_empty()) {
            let words: Vec<_> = line.split(' ').map(|it| it.trim_matches('\'')).collect();
            is_skipping &= line != "fi";
            // No host of the model has release 0.5.0.
            is_skipping |= line.contains("--old-release");
            if is_skipping || NEUTRAL.iter().any(|it| line.starts_with(it)) {
                continue;
            }
            self.pass_time()?;
            match *words {
                ["if", "grep", _, mark, state, ".restore;", "then"] => {
                    is_skipping = self.mark != format!("{mark} {state}");
                }
                ["grep", _, mark, ".restore", "||", ..] if self.mark != mark => return Err(Failed),
                ["grep", _, _, ".restore", "||", ..] => {}
                ["touch", "founded;", "echo", mark, state, ">.restore"] => {
                    self.mark = format!("{mark} {state}");
                }
                [":", ">.restore"] => self.mark.clear(),
                ["exit"] => break,
                ["retry", "env", ..] => {
                    self.running_data(self.described[0]).map(drop).ok_or(Failed)?;
                }
                // A retired host that cannot be stopped is the operator's duty, as the steps warn.
                ["on", name, "--stop", "||", "true"] => {
                    let has_faults = std::mem::take(&mut self.has_faults);
                    assert!(self.on(name, &["--stop"]).is_ok());
                    self.has_faults = has_faults;
                }
                ["bytes=$(on", name, "--staged-bytes)"] => self.on(name, &["--staged-bytes"])?,
                ["on", name, "--room", "\"$bytes\""] => self.on(name, &["--room", "1"])?,
                ["on", name, ref options @ ..] => self.on(name, options)?,
                _ if line.contains("ctl endpoint health") => {
                    self.is_healthy().then_some(()).ok_or(Failed)?;
                }
                _ => unreachable!("the model lacks the line {line}"),
            }
        }
        Ok(())
    }

    fn on(&mut self, name: &str, options: &[&str]) -> Result<(), Failed> {
        let name = *self.hosts.keys().find(|it| name.split('@').next() == Some(it)).unwrap();
        let host = &self.hosts[name];
        let seen = Observation {
            delivered: host.delivered.clone(),
            present: host.present.clone(),
            installed: host.installed.clone(),
            has_served: host.has_served,
            unit: if host.runs { UnitState::Serving } else { UnitState::Stopped },
            has_unit: true,
            program: Program::Current,
            staged_mark: host.staged.as_ref().map(|it| it.0.clone()),
            ..Observation::default()
        };
        let options: Vec<_> = options.iter().map(|&it| it.to_owned()).collect();
        for action in plan(&Request::parse(&options).unwrap(), &seen).map_err(|_| Failed)? {
            if self.has_faults && self.random.one_in(40) {
                self.reboot(name);
                return Err(Failed);
            }
            self.perform(name, action)?;
            self.settle();
        }
        Ok(())
    }

    fn perform(&mut self, name: &'a str, action: Action) -> Result<(), Failed> {
        let fails = self.has_faults && self.random.one_in(8);
        let host = self.hosts.get_mut(name).unwrap();
        if let Action::Put { name, text, .. } = action {
            host.present.insert(name, text);
        } else if let Action::Remember { name, text } = action {
            host.installed.insert(name, text);
        } else if let Action::SetHasServed(has_served) = action {
            host.has_served = has_served;
        } else if let Action::Enable { .. } = action {
            host.is_enabled = true;
            self.start(name);
        } else if action == Action::Disable {
            assert!(self.has_staged, "{name} stops before a restore has succeeded");
            host.is_enabled = false;
            host.runs = false;
        } else if let Action::Stage { staging, .. } = action {
            let is_current = |it: &(String, u64, Data)| it.0 == staging.mark && it.1 == self.writes;
            if !staging.keeps_current || !host.staged.as_ref().is_some_and(is_current) {
                host.staged = None;
                if fails {
                    return Err(Failed);
                }
                let is_latest = staging.arguments.flags.contains(&"--to-latest".to_owned());
                let writes = is_latest.then_some(self.writes);
                host.staged = Some((
                    staging.mark,
                    self.writes,
                    Data { cluster: self.clusters.len(), writes },
                ));
                self.clusters.push(self.described.clone());
                self.has_staged = true;
            }
        } else if let Action::SetAside(_) = action {
            assert!(!host.runs, "{name} loses its files while it runs");
            host.aside.extend(host.data.take());
        } else if let Action::MoveStagedIn(_) = action {
            host.data = Some(host.staged.take().unwrap().2);
            self.held.extend(host.data.map(|it| (name, it)));
        }
        Ok(())
    }

    /// Starts the server as the unit does.
    fn start(&mut self, name: &str) {
        let host = self.hosts.get_mut(name).unwrap();
        let is_joining =
            |it: &str| it.starts_with("initial-cluster-state:") && it.contains("existing");
        let joins = host.present[CONFIGURATION].lines().any(is_joining);
        host.runs = host.data.is_some() || joins;
        assert!(host.runs || host.has_served, "{name} bootstraps an empty cluster");
    }

    fn reboot(&mut self, name: &str) {
        let host = self.hosts.get_mut(name).unwrap();
        host.runs = false;
        if host.is_enabled {
            self.start(name);
        }
        self.settle();
    }

    /// Between two lines clients write, any host may reboot, and the script may be interrupted.
    fn pass_time(&mut self) -> Result<(), Failed> {
        self.writes += u64::from(!self.serving().is_empty() && self.random.one_in(4));
        if self.has_faults && self.random.one_in(6) {
            let name = self.random.pick(self.hosts.keys().copied()).unwrap();
            self.reboot(name);
        }
        if self.has_faults && self.random.one_in(25) { Err(Failed) } else { Ok(()) }
    }

    fn running_data(&self, name: &str) -> Option<Data> {
        self.hosts[name].data.filter(|_| self.hosts[name].runs)
    }

    /// The data of each cluster of which a majority runs.
    fn serving(&self) -> Vec<Data> {
        let of_majority = |(cluster, members): (usize, &Vec<&str>)| {
            let running = members.iter().filter_map(|it| self.running_data(it));
            let running: Vec<_> = running.filter(|it| it.cluster == cluster).collect();
            running.first().copied().filter(|_| 2 * running.len() > members.len())
        };
        self.clusters.iter().enumerate().filter_map(of_majority).collect()
    }

    fn is_healthy(&self) -> bool {
        let serving = self.serving();
        self.described.iter().all(|it| self.running_data(it).is_some_and(|it| serving == [it]))
    }

    /// Lets empty members join a restored cluster that awaits them, and asks the oracle.
    fn settle(&mut self) {
        let restored = self.running_data(self.described[0]).filter(|it| it.cluster > 0);
        for (&name, host) in &mut self.hosts {
            if let Some(data) = restored
                && host.runs
                && host.data.is_none()
                && !self.held.contains(&(name, data))
            {
                host.data = restored;
                self.held.push((name, data));
            }
            host.has_served |= host.runs && host.data.is_some();
        }
        for (name, data) in &self.held {
            let host = &self.hosts[name];
            assert!(host.data == Some(*data) || host.aside.contains(data), "{name} lost {data:?}");
        }
        // Otherwise a start of all hosts could bring up two clusters.
        let tops: Vec<_> = self.described.iter().filter_map(|it| self.hosts[it].data).collect();
        assert!(tops.iter().all(|it| *it == tops[0]), "the hosts hold two clusters");
        match *self.serving() {
            [] => {}
            [data] if data.cluster == self.production => {}
            [data] => {
                assert!(data.cluster > self.production, "a replaced cluster serves again");
                assert!(data.writes.is_none_or(|it| it == self.writes), "writes are lost");
                self.production = data.cluster;
            }
            _ => unreachable!("two clusters serve"),
        }
    }

    fn live(&mut self) {
        let Scripts { to_latest, to_earlier, start, .. } = self.scripts;
        let restore = if self.random.one_in(3) { to_earlier } else { to_latest };
        let mut script = self.init(restore);
        for _ in 0..self.random.below(6) {
            let _ = self.run(&script);
            script = match self.random.below(5) {
                0 => self.init(restore),
                // The operator gives up, and tries to start what is there.
                1 => self.init(start),
                2 => self.random.choose(&self.printed).unwrap().clone(),
                _ => script,
            };
        }
        self.has_faults = false;
        // Only steps that were taken or withdrawn may refuse a repeat.
        let last = self.printed.last().unwrap().clone();
        let script = if self.mark.is_empty() { self.init(restore) } else { last };
        assert!(self.run(&script).is_ok(), "a repeat does not finish");
        assert!(self.is_healthy() && self.production > 0);
        let clusters = self.clusters.len();
        assert!(
            self.run(&script).is_err() && self.clusters.len() == clusters,
            "the steps run twice"
        );
    }
}

/// Prints the seed if its run fails.
struct Seed(u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            quorate_cli_common::output::complain(format_args!("seed {}", self.0));
        }
    }
}

#[test]
fn restore_steps_survive_crashes_repeats_and_stale_scripts() {
    for (layout, first) in LAYOUTS.into_iter().zip((0..).map(|it| it * SEEDS)) {
        let scripts = Scripts::of(layout.0, layout.1);
        for seed in (first..first + SEEDS).map(Seed) {
            World::new(seed.0, layout, &scripts).live();
        }
    }
}
