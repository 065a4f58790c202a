//! An operator's acts in a drawn order, against the decisions of `lineage` and of the expiry.
//!
//! The model knows which cluster is production, and which of its backups is the newest. After every
//! act a plain restore gives that backup, or is refused after a doctor has objected. It never gives
//! another. The one act that no design can detect is not drawn: a cluster that looks like
//! production's successor starts while production is down.
//!
//! A restore is drawn in both ways: on every host, and on one member that the others join
//! (`joining`). No outdated copy of `init`'s directory may pass (`descriptions`), and a successor
//! with a new token must cause a warning.

mod descriptions;
mod joining;
mod twins;
mod upgrades;

use quorate_description::{Declaration, SavedRecord};
use quorate_etcd_kv::{Timeline, TimelineId};
use quorate_random::SplitMix64;
use quorate_test_support::cases;

use crate::{
    ClusterLabel, DirectoryIncarnation, Goal, Point,
    copies::FullCopy,
    copy_expiry::expired_among,
    lineage::{
        Backup, Inventory, Ledger, MemberFacts, MemberStart, Owner, Record, Standing, TimelineState,
    },
};

const ACTS: usize = 12;
const HOUR_MS: u64 = 3_600_000;
const PRODUCTION_TOKENS: [&str; 2] = ["prod", "etcd-cluster"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Act {
    #[default]
    Wait,
    Grow,
    Replace,
    MoveDisk,
    ForceNewCluster,
    Lose,
    /// The disks are lost, and a supervisor starts an empty cluster with the same flags.
    BootstrapAnew,
    Restore,
    /// One member is restored, and the others join it.
    RestoreOnce,
    /// Production is restored with a configuration that has another token.
    RestoreWithNewToken,
    ChangeDescription,
    RestoreEarlier,
    RestoreFromMirror,
    Drill,
    DrillWithoutFlag,
    Clone,
    /// Production stops or runs on, a copy of its block devices starts, and production returns.
    CloneBlocks,
    OldClusterReturns,
    StopOthers,
    Mirror,
    ShareRepository,
    RefreshStaging,
    /// The restore does not know the token of staging.
    RefreshStagingByFlags,
    /// Production is restored, and then starts with another token.
    RestoreAndLoseToken,
    /// Staging runs with the token of production for a while.
    MistypeToken,
    ChangeRepository,
    JumpClock,
    Expire,
    Claim,
}

const ALL_ACTS: [Act; 29] = {
    use Act::*;
    [
        Wait,
        Grow,
        Replace,
        MoveDisk,
        ForceNewCluster,
        Lose,
        BootstrapAnew,
        Restore,
        RestoreOnce,
        RestoreWithNewToken,
        ChangeDescription,
        RestoreEarlier,
        RestoreFromMirror,
        Drill,
        DrillWithoutFlag,
        Clone,
        CloneBlocks,
        OldClusterReturns,
        StopOthers,
        Mirror,
        ShareRepository,
        RefreshStaging,
        RefreshStagingByFlags,
        RestoreAndLoseToken,
        MistypeToken,
        ChangeRepository,
        JumpClock,
        Expire,
        Claim,
    ]
};

#[derive(Clone, Debug, Default)]
struct Repository {
    ledger: Ledger,
    copies: Vec<FullCopy>,
    histories: Vec<(Backup, Timeline)>,
    descriptions: Vec<SavedRecord>,
    starts: Vec<(TimelineId, MemberStart)>,
    /// A doctor has reported a rival of production's token here since the last claim.
    has_objection: bool,
}

#[derive(Clone, Debug, Default)]
struct Cluster {
    state: TimelineState,
    restored: Option<Timeline>,
    members: Vec<(u64, DirectoryIncarnation)>,
    /// The members that do not vote yet. Those that have started are in `members` too.
    learners: Vec<u64>,
    /// The description in force, if it has production's token.
    description: Option<Declaration>,
    id: u64,
    token: &'static str,
    repository: usize,
    archives: bool,
    is_running: bool,
    /// The serial number and the nonce of its members' last start.
    start: (u64, u64),
    /// The position of its log, and its clock.
    now: Point,
    /// The name and the position of its newest backup.
    saved: Option<(String, Point)>,
}

#[derive(Clone)]
struct Model {
    seed: u64,
    random: SplitMix64,
    clusters: Vec<Cluster>,
    production: usize,
    repositories: Vec<Repository>,
    mirror: Repository,
    /// The directory of `init`, and the copies that lack its last change.
    directory: Declaration,
    outdated: Vec<Declaration>,
    acts: Vec<Act>,
}

impl Repository {
    fn inventory(&self) -> Inventory {
        let mut inventory = Inventory { ledger: self.ledger.clone(), ..Inventory::default() };
        self.copies.iter().for_each(|copy| inventory.add_copy(copy));
        inventory.backups.extend(self.histories.iter().map(|(history, _)| history.clone()));
        inventory
    }
}

impl Cluster {
    fn timeline(&self) -> &Timeline {
        self.state.timeline.as_ref().unwrap()
    }

    fn facts(&self, member: u64, directory: DirectoryIncarnation) -> MemberFacts {
        let started = self.members.iter().map(|(id, _)| *id);
        let voters: Vec<_> = started.filter(|id| !self.learners.contains(id)).collect();
        let members = [voters.as_slice(), &self.learners].concat();
        MemberFacts {
            member,
            cluster_id: self.id,
            token: self.token.to_owned(),
            now_ms: self.now.time_ms,
            revision: self.now.revision,
            directory: Some(DirectoryIncarnation { is_alone: voters.len() == 1, ..directory }),
            voters,
            members,
            restored: self.restored.clone(),
        }
    }

    /// The members propose their changes in any order, until none has one.
    fn record(&mut self, random: &mut SplitMix64) {
        loop {
            let changes = self.members.iter().filter_map(|&(member, directory)| {
                Some(self.state.next(&self.facts(member, directory), random.draw()))
                    .filter(|next| *next != self.state)
            });
            let changes: Vec<_> = changes.collect();
            let Some(next) = random.pick(changes) else { break };
            self.state = next;
        }
        assert!(self.members.iter().all(|(member, _)| !self.state.is_in_doubt(*member)));
    }

    fn save(&mut self, repository: &mut Repository, random: &mut SplitMix64) {
        // A change of users moves the log index, and not the revision.
        self.now.index += 1;
        self.now.revision += i64::from(random.one_in(2));
        self.now.time_ms += HOUR_MS;
        let timeline = self.timeline().clone();
        let mut name = format!("{:x}", random.draw());
        if self.archives && !random.one_in(4) {
            let histories = &mut repository.histories;
            let known = histories.extract_if(.., |(_, it)| it.id == timeline.id).next();
            let first = known.as_ref().map_or(self.now, |(history, _)| history.ranges[0][0]);
            name = known.map_or(name, |(history, _)| history.name);
            let history = Backup {
                name: name.clone(),
                is_history: true,
                timeline: Some(timeline.id),
                ranges: vec![[first, self.now]],
                end: self.now,
                ..Backup::default()
            };
            histories.push((history, timeline));
        } else {
            repository.copies.push(FullCopy {
                name: name.clone(),
                cluster_id: self.id,
                revision: self.now.revision,
                index: self.now.index,
                ended_ms: self.now.time_ms,
                timeline: Some(timeline),
                ..FullCopy::default()
            });
        }
        self.saved = Some((name, self.now));
    }
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut model = Self {
            seed,
            random: SplitMix64::mixed(seed),
            clusters: Vec::new(),
            production: 0,
            repositories: vec![Repository::default()],
            mirror: Repository::default(),
            directory: descriptions::first(),
            outdated: Vec::new(),
            acts: Vec::new(),
        };
        let token = model.random.one_of(PRODUCTION_TOKENS);
        model.start(token, 0, None, 1);
        model.clusters[0].description = Some(model.directory.clone());
        model.run_clusters();
        model
    }

    fn new_member(&mut self) -> (u64, DirectoryIncarnation) {
        let [member, id, creation_stamp] = [(); 3].map(|()| self.random.draw());
        (member, DirectoryIncarnation { id, creation_stamp, host: 0, address: 0, is_alone: false })
    }

    /// Equal flags give equal ids, so all clusters have the same.
    fn start(
        &mut self,
        token: &'static str,
        repository: usize,
        restored: Option<Timeline>,
        revision: i64,
    ) -> usize {
        let members = (0..self.random.one_of([1, 2, 3])).map(|_| self.new_member()).collect();
        self.clusters.push(Cluster {
            restored,
            members,
            id: 1,
            token,
            repository,
            archives: self.random.one_in(2),
            is_running: true,
            now: Point { index: 1, revision, time_ms: self.random.between(1000, 2000) * HOUR_MS },
            ..Cluster::default()
        });
        self.clusters.len() - 1
    }

    /// Restores a backup of `source` with a configuration that has `token` and `repository`.
    fn restore(
        &mut self,
        source: &Repository,
        backup: &Backup,
        token: &'static str,
        repository: usize,
    ) -> usize {
        let mut ledger = source.ledger.clone();
        ledger.extend(self.repositories[repository].ledger.records().iter().cloned());
        let parent = ledger.timeline(backup.timeline.unwrap());
        let timeline = Timeline {
            parent_revision: backup.end.revision,
            ..ledger.restored(parent, Some(Timeline::recorded_token(token)))
        };
        let bump = self.random.one_of([0, 1000]);
        let new = self.start(token, repository, Some(timeline), backup.end.revision + bump);
        self.clusters[new].description =
            PRODUCTION_TOKENS.contains(&token).then(|| self.directory.clone());
        new
    }

    /// The backup that the operator names if a plain restore is refused.
    fn newest_of_production(&self) -> Backup {
        let production = &self.clusters[self.production];
        let inventory = self.repositories[production.repository].inventory();
        let (name, _) = production.saved.as_ref().unwrap();
        inventory.get(name).unwrap_or_else(|| panic!("it has expired: {:?}", self.acts)).clone()
    }

    fn act(&mut self, act: Act) {
        let own = self.production;
        let Cluster { token, repository, is_running, .. } = self.clusters[own];
        let source = self.repositories[repository].clone();
        let newest = self.newest_of_production();
        let some_member = self.random.index(self.clusters[own].members.len());
        let new_member = self.new_member();
        match act {
            Act::Grow if is_running => self.clusters[own].members.push(new_member),
            Act::Replace if is_running && self.clusters[own].members.len() > 2 => {
                self.clusters[own].members[some_member] = new_member;
            }
            Act::MoveDisk if is_running => {
                let before = self.clusters[own].timeline().id;
                let cluster = &mut self.clusters[own];
                cluster.members[some_member].1.creation_stamp = self.random.draw();
                cluster.record(&mut self.random);
                let is_alone = cluster.members.len() == 1;
                assert_eq!(cluster.timeline().id != before, is_alone, "{:?}", self.acts);
            }
            Act::ForceNewCluster if is_running => {
                let cluster = &mut self.clusters[own];
                cluster.members = vec![cluster.members[some_member]];
                cluster.id = self.random.draw();
                // The survivor lacks the newest writes.
                cluster.now.index = 1;
            }
            Act::Lose => self.clusters[own].is_running = false,
            Act::BootstrapAnew => {
                self.clusters[own].is_running = false;
                let rival = self.start(token, repository, None, 1);
                self.clusters[rival].description = Some(self.some_directory());
            }
            Act::ChangeDescription if is_running => self.change_description(),
            Act::RestoreOnce if self.may_restore(&source, &newest) => self.restore_once(),
            Act::RestoreWithNewToken => self.clone().check_new_token(),
            Act::Restore | Act::RestoreEarlier | Act::RestoreFromMirror => {
                let source =
                    if act == Act::RestoreFromMirror { self.mirror.clone() } else { source };
                let inventory = source.inventory();
                let named = self.random.pick(inventory.of_cluster(Some(&owner(token))));
                let Some(backup) = (if act == Act::Restore { Some(&newest) } else { named }) else {
                    return;
                };
                if !self.may_restore(&source, backup) {
                    return;
                }
                self.clusters[own].is_running = false;
                self.production = self.restore(&source, backup, token, repository);
            }
            Act::Drill => {
                let drill = self.restore(&source, &newest, token, repository);
                let drill = &mut self.clusters[drill];
                drill.restored = drill.restored.take().map(Timeline::into_drill);
            }
            Act::DrillWithoutFlag if is_running => {
                _ = self.restore(&source, &newest, token, repository);
            }
            Act::Clone => {
                let mut clone = self.random.pick(self.clusters.iter()).unwrap().clone();
                let is_visible = self.is_known_or_seen(&clone);
                clone.members.iter_mut().for_each(|(_, it)| it.creation_stamp = self.random.draw());
                clone.is_running = is_visible;
                self.clusters.extend(is_visible.then_some(clone));
            }
            Act::CloneBlocks if is_running => self.clone_blocks(),
            Act::OldClusterReturns => {
                let old = self.random.index(self.clusters.len());
                self.clusters[old].is_running |= self.is_known_or_seen(&self.clusters[old]);
            }
            Act::StopOthers => {
                let others = self.clusters.iter_mut().enumerate().filter(|(at, _)| *at != own);
                others.for_each(|(_, cluster)| cluster.is_running = false);
            }
            Act::Mirror => self.mirror = source,
            Act::ShareRepository => _ = self.start("staging", repository, None, 1),
            Act::RefreshStaging => _ = self.restore(&source, &newest, "staging", repository),
            Act::RefreshStagingByFlags if is_running => {
                let staging = self.restore(&source, &newest, token, repository);
                self.clusters[staging].token = "staging";
            }
            Act::RestoreAndLoseToken => {
                let mut trial = self.clone();
                trial.clusters[own].is_running = false;
                let successor = trial.restore(&source, &newest, token, repository);
                trial.clusters[successor].token = "another";
                trial.run_clusters();
                let inventory = trial.repositories[repository].inventory();
                let chosen = inventory.choose(Some(&owner(token)), Goal::Latest);
                let standing = inventory.ledger.standing(self.clusters[own].timeline());
                assert!(chosen.is_err() || standing == Standing::Overruled, "{:?}", self.acts);
                let lost = inventory.ledger.lost_token(trial.clusters[successor].timeline());
                assert!(lost.is_some() || standing != Standing::Production, "{:?}", self.acts);
            }
            Act::MistypeToken if is_running => {
                let staging = self.start("staging", repository, None, 1);
                for token in ["staging", token] {
                    self.clusters[staging].token = token;
                    self.run_clusters();
                }
                self.clusters[staging].token = "staging";
                self.clusters[staging].record(&mut self.random);
                let place = &mut self.repositories[repository];
                let claim = place.ledger.claim(self.clusters[staging].timeline(), 0);
                place.ledger.extend([claim]);
            }
            Act::ChangeRepository if is_running => {
                let known = self.random.pick(self.repositories.iter()).unwrap().clone();
                let next = [Repository::default(), source, known, self.mirror.clone()];
                self.repositories.extend(self.random.pick(next));
                self.clusters[own].repository = self.random.index(self.repositories.len());
            }
            Act::JumpClock => {
                let cluster = self.random.index(self.clusters.len());
                self.clusters[cluster].now.time_ms = self.random.between(1, 100_000) * HOUR_MS;
            }
            Act::Expire => {
                let now_ms = self.random.between(1, 200_000) * HOUR_MS;
                let copies = &mut self.repositories[repository].copies;
                let expired = expired_among(copies, HOUR_MS, now_ms, |_| Ok(true)).unwrap();
                copies.retain(|copy| !expired.contains(&copy.name));
            }
            Act::Claim if is_running => {
                let place = &mut self.repositories[repository];
                let claim = place.ledger.claim(self.clusters[own].timeline(), 0);
                place.ledger.extend([claim]);
                place.has_objection = false;
                self.run_clusters();
                assert!(!self.repositories[repository].has_objection, "{:?}", self.acts);
            }
            Act::Wait
            | Act::ChangeDescription
            | Act::RestoreOnce
            | Act::Grow
            | Act::Replace
            | Act::MoveDisk
            | Act::ForceNewCluster
            | Act::DrillWithoutFlag
            | Act::MistypeToken
            | Act::RefreshStagingByFlags
            | Act::ChangeRepository
            | Act::CloneBlocks
            | Act::Claim => {}
        }
    }

    /// Production gets a new token in one restore, and perhaps has another. A restore with the
    /// former token must not pass over it in silence, whatever the clocks show.
    fn check_new_token(mut self) {
        let own = self.production;
        let Cluster { token, repository, .. } = self.clusters[own];
        let former = self.newest_of_production();
        for _ in 0..self.random.between(1, 2) {
            let source = self.repositories[repository].clone();
            let newest = self.newest_of_production();
            self.clusters[self.production].is_running = false;
            self.production = self.restore(&source, &newest, "renamed", repository);
            self.run_clusters();
        }
        let inventory = self.repositories[repository].inventory();
        let chosen = inventory.choose(Some(&owner(token)), Goal::Latest);
        if let Some(chosen) = chosen.ok().filter(|it| it.timeline == former.timeline) {
            let successor = self.newest_of_production();
            let is_named = inventory.successors(chosen).iter().any(|it| it.name == successor.name);
            assert!(is_named, "{:?}", self.acts);
        }
    }

    /// Whether production can see the cluster start, or their repository knows of it already.
    fn is_known_or_seen(&self, cluster: &Cluster) -> bool {
        let production = &self.clusters[self.production];
        let ledger = &self.repositories[production.repository].ledger;
        production.is_running || ledger.timeline(cluster.timeline().id).is_some()
    }

    /// Every running cluster saves a backup, and then looks for rivals as its members do.
    fn run_clusters(&mut self) {
        let production_token = self.clusters[self.production].token;
        for cluster in self.clusters.iter_mut().filter(|it| it.is_running) {
            cluster.record(&mut self.random);
        }
        let writes = |it: &Cluster| it.is_running && !it.timeline().is_drill;
        for _ in 0..3 {
            for cluster in self.clusters.iter_mut().filter(|it| writes(it)) {
                cluster
                    .look_for_twins(&mut self.repositories[cluster.repository], &mut self.random);
            }
        }
        for cluster in self.clusters.iter_mut().filter(|it| writes(it)) {
            let repository = &mut self.repositories[cluster.repository];
            repository.ledger.extend([Record::of(cluster.timeline().clone())]);
            cluster.save(repository, &mut self.random);
            descriptions::record(cluster, repository);
        }
        for _ in 0..2 {
            for cluster in self.clusters.iter().filter(|it| writes(it)) {
                let repository = &mut self.repositories[cluster.repository];
                let standing = repository.ledger.standing(cluster.timeline());
                repository.has_objection |=
                    cluster.token == production_token && matches!(standing, Standing::Disputed(_));
                let disputes = repository.ledger.disputes(cluster.timeline());
                repository.ledger.extend(disputes);
            }
        }
    }

    /// Returns whether the plain restore succeeds.
    fn check(&self) -> bool {
        let seed = self.seed;
        let production = &self.clusters[self.production];
        let repository = &self.repositories[production.repository];
        let standing = repository.ledger.standing(production.timeline());
        let inventory = repository.inventory();
        let chosen = inventory.choose(Some(&owner(production.token)), Goal::Latest);
        let context = || format!("seed {seed}, {:?}: {chosen:?}, {standing:?}", self.acts);
        self.check_descriptions(repository, &self.newest_of_production());
        match chosen {
            Ok(backup) => {
                let is_newest = production.saved == Some((backup.name.clone(), backup.end));
                // Only a claim of another cluster overrules, and production's doctor reports that.
                assert!(is_newest || standing == Standing::Overruled, "{}", context());
            }
            Err(_) => assert!(repository.has_objection, "{}", context()),
        }
        let is_quiet = production.is_running && standing == Standing::Production;
        assert!(chosen.is_ok() || !is_quiet, "{}", context());
        chosen.is_ok()
    }
}

fn owner(token: &str) -> Owner {
    Owner {
        label: ClusterLabel {
            token: Timeline::recorded_token(token).to_owned(),
            ..ClusterLabel::default()
        },
        cluster_id: 1,
    }
}

/// Acts after which no doctor may object.
fn is_by_the_book(act: Act, model: &Model) -> bool {
    let is_alone = model.clusters[model.production].members.len() == 1;
    let is_mishap = matches!(
        act,
        Act::BootstrapAnew
            | Act::MistypeToken
            | Act::RefreshStagingByFlags
            | Act::DrillWithoutFlag
            | Act::Clone
            | Act::CloneBlocks
            | Act::OldClusterReturns
    );
    !(is_mishap || (act == Act::MoveDisk && is_alone) || act == Act::ChangeRepository)
}

fn live(seed: u64) {
    let mut model = Model::new(seed);
    let mut is_orderly = true;
    for _ in 0..ACTS {
        let act = model.random.one_of(ALL_ACTS);
        is_orderly &= is_by_the_book(act, &model);
        model.acts.push(act);
        model.act(act);
        model.run_clusters();
        let restores = model.check();
        assert!(restores || !is_orderly, "seed {seed}, {:?}", model.acts);
        if is_orderly && !model.acts.contains(&Act::RefreshStaging) {
            let repository = &model.repositories[model.clusters[model.production].repository];
            let inventory = repository.inventory();
            let successors = inventory.successors(&model.newest_of_production());
            assert!(successors.is_empty(), "seed {seed} warns in vain, {:?}", model.acts);
        }
    }
}

#[test]
fn plain_restore_gives_the_newest_backup_of_production_or_a_doctor_has_objected() {
    for seed in 0..cases(300, 20_000) {
        live(seed);
    }
}
