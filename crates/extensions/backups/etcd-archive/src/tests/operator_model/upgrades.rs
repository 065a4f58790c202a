//! Clusters of release 0.4.0 in one repository, with upgrades in any order and empty bootstraps.
//!
//! The model knows whose data each backup holds. A plain restore of any restore point
//! gives the data of the cluster that its configuration describes, or is refused.

use std::collections::{BTreeMap, BTreeSet};

use quorate_etcd_kv::Timeline;
use quorate_random::SplitMix64;
use quorate_test_support::cases;

use super::ACTS;
use crate::{
    ClusterLabel, Goal, Parent, Point,
    lineage::{Backup, Inventory, Owner, Record, Standing},
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Act {
    #[default]
    Wait,
    Upgrade,
    UpgradeOther,
    ReplaceMember,
    StartStaging,
    RenameStaging,
    /// The disks are lost, and a supervisor starts an empty cluster with the same flags.
    BootstrapAnew,
    /// The hosts are lost, and an upgraded empty cluster with the same token starts on others.
    BootstrapElsewhere,
    Restore,
    Claim,
}

const ALL_ACTS: [Act; 10] = {
    use Act::*;
    [
        Wait,
        Upgrade,
        UpgradeOther,
        ReplaceMember,
        StartStaging,
        RenameStaging,
        BootstrapAnew,
        BootstrapElsewhere,
        Restore,
        Claim,
    ]
};
const STAGING: &str = "b";

#[derive(Clone, Default)]
struct Cluster {
    /// A restore passes it on, and a bootstrap draws another.
    data: u64,
    owner: Owner,
    directories: Vec<u64>,
    /// `None` on release 0.4.0.
    timeline: Option<Timeline>,
    parent: Option<Parent>,
    history: Option<String>,
    /// The `backup save` of release 0.4.0 records no token.
    saves_by_hand: bool,
    is_running: bool,
    revision: i64,
    newest: String,
}

struct Model {
    random: SplitMix64,
    now_ms: u64,
    clusters: Vec<Cluster>,
    production: usize,
    inventory: Inventory,
    /// The data of each backup, by its name.
    data: BTreeMap<String, u64>,
    /// Each token under which a backup was ever written, and that backup's data.
    written: BTreeSet<(String, u64)>,
    acts: Vec<Act>,
}

impl Model {
    fn start(&mut self, token: &str, peer: &str, is_upgraded: bool) -> usize {
        let peer_urls = vec![peer.to_owned()];
        let label = ClusterLabel { token: token.to_owned(), names: Vec::new(), peer_urls };
        let cluster_id = crc32c::crc32c(format!("{token} {peer}").as_bytes()).into();
        self.clusters.push(Cluster {
            data: self.random.draw(),
            owner: Owner { label, cluster_id },
            directories: vec![self.random.draw(), self.random.draw()],
            history: self.random.one_in(2).then(|| self.random.draw().to_string()),
            saves_by_hand: self.random.one_in(2),
            is_running: true,
            revision: 1,
            ..Cluster::default()
        });
        let at = self.clusters.len() - 1;
        if is_upgraded {
            self.upgrade(at, None);
        }
        at
    }

    fn upgrade(&mut self, at: usize, restored: Option<Timeline>) {
        let Cluster { owner, timeline, is_running, .. } = &mut self.clusters[at];
        if *is_running && timeline.is_none() {
            let begun =
                Timeline::begin(restored, owner.cluster_id, &owner.label.token, self.random.draw());
            *timeline = Some(Timeline { begun_ms: self.now_ms, ..begun });
        }
    }

    fn stop_all_at(&mut self, label: &ClusterLabel) {
        let alike =
            self.clusters.iter_mut().filter(|it| it.owner.label.peer_urls == label.peer_urls);
        alike.for_each(|it| it.is_running = false);
    }

    fn act(&mut self, act: Act) {
        let own = self.clusters[self.production].clone();
        let label = &own.owner.label;
        let staging = self.clusters.iter().position(|it| it.owner.label.peer_urls == [STAGING]);
        let is_upgraded = self.random.one_in(2);
        match act {
            Act::Wait => {}
            Act::Upgrade => self.upgrade(self.production, None),
            Act::UpgradeOther => {
                let other = self.random.index(self.clusters.len());
                self.upgrade(other, None);
            }
            Act::ReplaceMember => {
                let member = self.random.index(own.directories.len());
                self.clusters[self.production].directories[member] = self.random.draw();
            }
            Act::StartStaging => {
                let token = self.random.one_of(["", "staging"]);
                if staging.is_none() {
                    self.start(token, STAGING, is_upgraded);
                }
            }
            Act::RenameStaging => {
                let staging = staging.map(|at| &mut self.clusters[at]);
                if let Some(Cluster { owner, timeline: Some(timeline), .. }) = staging {
                    owner.label.token = "staging".to_owned();
                    timeline.token = "staging".to_owned();
                }
            }
            Act::BootstrapAnew => {
                self.stop_all_at(label);
                self.start(&label.token, &label.peer_urls[0], is_upgraded);
            }
            Act::BootstrapElsewhere => {
                self.stop_all_at(label);
                self.start(&label.token, &format!("host-{}", self.now_ms), true);
            }
            Act::Restore => {
                self.stop_all_at(label);
                let source = self.inventory.get(&own.newest).unwrap().clone();
                let ledger = &self.inventory.ledger;
                let parent = source.timeline.and_then(|id| ledger.timeline(id));
                let revision = source.end.revision;
                let restored = Timeline {
                    source: source.name.clone(),
                    parent_revision: revision,
                    ..ledger.restored(parent, Some(&label.token))
                };
                self.production = self.start(&label.token, &label.peer_urls[0], false);
                self.upgrade(self.production, Some(restored));
                let cluster = &mut self.clusters[self.production];
                cluster.data = own.data;
                cluster.revision = revision + 1000;
                cluster.parent = Some(Parent { history: source.name, revision, is_restore: true });
            }
            Act::Claim => {
                if let Some(timeline) = own.timeline.as_ref().filter(|_| own.is_running) {
                    let claim = self.inventory.claim_of(timeline);
                    self.inventory.ledger.extend(claim);
                    assert!(!self.objects(&own), "{:?}", self.acts);
                }
            }
        }
    }

    /// Every running cluster saves a backup, and records what its members do.
    fn run_clusters(&mut self) {
        let Self { inventory, random, .. } = self;
        for cluster in self.clusters.iter_mut().filter(|it| it.is_running) {
            self.now_ms += 1;
            cluster.revision += random.one_of([0, 1, 5]);
            if let Some(timeline) = &cluster.timeline {
                inventory.ledger.extend([Record::of(timeline.clone())]);
                let adoptions = inventory.adoptions(timeline, &cluster.directories);
                inventory.ledger.extend(adoptions);
            }
            let end =
                Point { index: self.now_ms, revision: cluster.revision, time_ms: self.now_ms };
            let copy = random.one_in(3) || cluster.history.is_none();
            let copy = copy.then(|| random.draw().to_string());
            for name in copy.iter().chain(&cluster.history) {
                let known = inventory.backups.extract_if(.., |it| it.name == *name).next();
                let is_history = cluster.history.as_ref() == Some(name);
                // A history shows the directories at its beginning and at its end.
                let mut writers = cluster.directories.clone();
                writers.extend(known.iter().flat_map(|it| &it.writers).rev().take(2));
                let mut label = cluster.owner.label.clone();
                if cluster.saves_by_hand && cluster.timeline.is_none() && !is_history {
                    label.token.clear();
                }
                self.written.insert((label.token.clone(), cluster.data));
                inventory.backups.push(Backup {
                    name: name.clone(),
                    is_history,
                    timeline: cluster.timeline.as_ref().map(|it| it.id),
                    cluster_id: Some(cluster.owner.cluster_id),
                    label,
                    writers,
                    names_directories: true,
                    ranges: vec![[known.map_or(end, |it| it.ranges[0][0]), end]],
                    end,
                    complete_until_ms: end.time_ms,
                    parent: cluster.parent.clone().filter(|_| is_history),
                    ..Backup::default()
                });
                self.data.insert(name.clone(), cluster.data);
                cluster.newest.clone_from(name);
            }
        }
        let running = self.clusters.iter().filter(|it| it.is_running);
        for timeline in running.filter_map(|it| it.timeline.as_ref()) {
            let disputes = inventory.ledger.disputes(timeline);
            inventory.ledger.extend(disputes);
        }
    }

    /// Whether the doctor of an upgraded cluster reports a rival.
    fn objects(&self, cluster: &Cluster) -> bool {
        let timeline = cluster.timeline.as_ref().unwrap();
        self.inventory.ledger.standing(timeline) != Standing::Production
            || self.inventory.legacy_rival(timeline, cluster.revision).is_some()
    }

    fn check(&self, seed: u64) {
        let own = &self.clusters[self.production];
        let context = || format!("seed {seed}, {:?}", self.acts);
        // An operator may restore onto the hosts of the newest cluster with production's token.
        let elsewhere =
            self.clusters.iter().rfind(|it| it.owner.label.peer_urls[0].starts_with("host"));
        let owners = [Some(&own.owner), elsewhere.map(|it| &it.owner)];
        let ends = self.inventory.backups.iter().map(|it| it.end);
        let points = ends.flat_map(|it| [Goal::Revision(it.revision), Goal::Time(it.time_ms)]);
        for goal in points.chain([Goal::Latest]) {
            for owner in owners.iter().copied().flatten() {
                if let Ok(backup) = self.inventory.choose(Some(owner), goal) {
                    assert_eq!(self.data[&backup.name], own.data, "{goal:?}, {}", context());
                }
            }
        }
        if own.is_running && own.timeline.is_some() {
            let latest = self.inventory.choose(Some(&own.owner), Goal::Latest);
            let is_newest = latest.is_ok_and(|it| it.end.revision == own.revision);
            assert!(is_newest || self.objects(own), "{}", context());
        }
        let may_be_own = |token: &str| token.is_empty() || token == own.owner.label.token;
        let is_alone =
            self.written.iter().all(|(token, data)| *data == own.data || !may_be_own(token));
        // Once every member has been replaced, no backup may show the link any more.
        let replaced = self.acts.iter().filter(|it| **it == Act::ReplaceMember).count();
        if is_alone && replaced < own.directories.len() && own.timeline.is_some() {
            assert!(!self.objects(own), "{}", context());
        }
    }
}

#[test]
fn timeline_stands_only_for_the_earlier_backups_of_its_own_cluster() {
    for seed in 0..cases(100, 5_000) {
        let mut model = Model {
            random: SplitMix64::mixed(seed),
            now_ms: 1,
            clusters: Vec::new(),
            production: 0,
            inventory: Inventory::default(),
            data: BTreeMap::new(),
            written: BTreeSet::new(),
            acts: Vec::new(),
        };
        let token = model.random.one_of(["", "prod"]);
        model.start(token, "a", false);
        model.run_clusters();
        for _ in 0..ACTS {
            let act = model.random.one_of(ALL_ACTS);
            model.acts.push(act);
            model.act(act);
            model.run_clusters();
            model.check(seed);
        }
    }
}
