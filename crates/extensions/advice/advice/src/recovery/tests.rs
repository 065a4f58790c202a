//! Recoveries from the symptom to the verdict, with actions that take effect at once.

use super::*;
use crate::{Adviser, ClusterAction::*, Series, Vitals};

struct Scene {
    adviser: Adviser,
    cluster: ObservedCluster,
    now_ms: u64,
    /// An action that fails.
    failing: Option<ClusterAction>,
}

impl Scene {
    /// The disk of `slow` is slow.
    fn new(automatic: &str, members: u64, slow: u64) -> Self {
        let manager = RecoveryManager::new(automatic.parse().unwrap());
        let cluster = ObservedCluster::healthy(members).with(slow, Series::FsyncMean, 0.2);
        let adviser = Adviser::new(vec![Box::new(manager)], Vec::new());
        Self { adviser, cluster, now_ms: 0, failing: None }
    }

    /// Runs for `seconds` and returns the actions.
    fn run(&mut self, seconds: u64) -> Vec<ClusterAction> {
        let mut actions = Vec::new();
        for _ in 0..seconds {
            self.now_ms += 1000;
            let Some(action) = self.adviser.tick(self.now_ms, self.cluster.clone()).action else {
                continue;
            };
            actions.push(action);
            let outcome = if self.failing == Some(action) { Err("no".into()) } else { Ok(()) };
            match action {
                _ if outcome.is_err() => {}
                MoveLeader { to } => self.cluster.leader = Some(to),
                Demote { member } => self.cluster.members[member as usize - 1].is_voter = false,
                Promote { member } => self.cluster.members[member as usize - 1].is_voter = true,
                Remove { member } => self.cluster.members.retain(|it| it.id != member),
                Rebuild { .. } | Throttle { .. } => {}
            }
            self.adviser.finished(self.now_ms, &outcome);
        }
        actions
    }

    fn say(&mut self, line: &str) -> String {
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        self.adviser.command(self.now_ms, "recovery", &words).map_or_else(|why| why, |it| it.state)
    }
}

const DEFAULT: &str = "slow-disk:move-leader";

#[test]
fn leader_leaves_a_slow_disk_for_the_fastest_and_its_peers_learn_of_it() {
    let mut scene = Scene::new(DEFAULT, 3, 1);
    scene.cluster = scene.cluster.with(3, Series::FsyncMean, 0.001);
    assert_eq!(scene.run(60), [MoveLeader { to: 3 }]);
    let told = "recovery 1, move-leader for slow-disk on m1: helped";
    assert_eq!(scene.say("why 1"), told);
    let mut peer = Scene::new(DEFAULT, 3, 1);
    let mut vitals = Vitals::default();
    scene.adviser.complete(scene.now_ms, &mut vitals);
    *peer.cluster.vitals_mut(2) = vitals;
    peer.run(1);
    assert_eq!(peer.say("why 1"), told);
    let mut restarted = Scene::new(DEFAULT, 3, 1);
    assert!(restarted.adviser.restore(&scene.adviser.save()));
    assert_eq!(restarted.say("why 1"), told);
}

#[test]
fn other_remedies_wait_for_approval_and_a_demotion_is_undone() {
    let mut scene = Scene::new(DEFAULT, 5, 2);
    assert_eq!(scene.run(100), []);
    assert_eq!(scene.say("why 1"), "recovery 1, demote for slow-disk on m2: proposed");
    assert!(scene.say("approve 1 replace").contains("there is no spare"));
    assert_eq!(scene.say("approve 2"), "there is no recovery 2 in the log");
    assert!(scene.say("approve 1").ends_with("running"));
    assert_eq!(scene.run(200), [Demote { member: 2 }]);
    assert_eq!(scene.adviser.demoted(), [2]);
    assert!(scene.say("approve 1").starts_with("only a proposal"));
    scene.cluster = scene.cluster.with(2, Series::FsyncMean, 0.002);
    assert_eq!(scene.run(200), [Promote { member: 2 }]);
    assert_eq!(scene.adviser.demoted(), []);
}

#[test]
fn new_leader_approves_nothing_before_it_has_heard_what_the_last_one_began() {
    let mut scene = Scene::new(DEFAULT, 5, 2);
    scene.run(20);
    scene.cluster.leader = Some(3);
    scene.run(1);
    scene.cluster.leader = Some(1);
    for _ in 0..2 {
        scene.adviser.look(scene.cluster.clone());
        let said = scene.say("approve 1");
        assert!(said.contains("only just begun to lead"), "{said}");
    }
    scene.run(1);
    scene.adviser.look(scene.cluster.clone());
    let said = scene.say("approve 1");
    assert!(said.ends_with("running"), "{said}");
}

#[test]
fn advise_and_shadow_take_no_action_by_themselves() {
    for (mode, answer) in [(AdviceMode::Advise, "running"), (AdviceMode::Shadow, "ends that")] {
        let mut scene = Scene::new("all", 3, 1);
        scene.adviser.set_mode("recovery", mode).unwrap();
        assert_eq!(scene.run(60), []);
        assert!(scene.say("approve 1").ends_with(answer));
    }
}

#[test]
fn replacement_that_fails_half_way_is_rolled_back() {
    let mut scene = Scene::new("replace", 4, 2);
    scene.cluster.members[3].is_voter = false;
    scene.failing = Some(Remove { member: 2 });
    assert_eq!(scene.run(30), [Promote { member: 4 }, Remove { member: 2 }, Demote { member: 4 }]);
    assert!(scene.say("why 1").ends_with("failed"));
    scene.failing = None;
    assert_eq!(scene.run(200), [Promote { member: 4 }, Remove { member: 2 }]);
}

#[test]
fn replacement_that_was_switched_off_half_way_removes_nobody_later() {
    let mut scene = Scene::new("replace", 4, 2);
    scene.cluster.members[3].is_voter = false;
    assert_eq!(scene.run(8), [Promote { member: 4 }]);
    scene.adviser.set_mode("all", AdviceMode::Off).unwrap();
    scene.cluster = scene.cluster.with(2, Series::FsyncMean, 0.002);
    assert_eq!(scene.run(600), []);
    scene.adviser.set_mode("all", AdviceMode::Act).unwrap();
    assert_eq!(scene.run(60), [Demote { member: 4 }]);
    assert!(scene.say("why 1").ends_with("failed"));
}

#[test]
fn approved_recovery_does_not_begin_once_all_is_off() {
    let mut scene = Scene::new(DEFAULT, 5, 2);
    scene.run(20);
    assert!(scene.say("approve 1").ends_with("running"));
    scene.adviser.set_mode("all", AdviceMode::Off).unwrap();
    assert_eq!(scene.run(5), []);
    scene.adviser.set_mode("all", AdviceMode::Act).unwrap();
    assert_eq!(scene.run(5), []);
    assert!(scene.say("why 1").ends_with("failed"));
}

#[test]
fn writes_are_not_throttled_for_a_member_that_stands_still() {
    for (sync, commits, is_throttled) in
        [(0.002, 5.0, true), (0.002, 0.0, false), (9.0, 5.0, false)]
    {
        let mut scene = Scene::new("throttle", 3, 2);
        let cluster = ObservedCluster::healthy(3).with(2, Series::FsyncMean, sync);
        scene.cluster = cluster.with(2, Series::Commits, commits);
        for id in [1, 3] {
            let vitals = scene.cluster.vitals_mut(id);
            vitals.commit = 9;
            vitals.applied = 9;
        }
        assert_eq!(scene.run(50).contains(&Throttle { millis: 20 }), is_throttled);
    }
}

#[test]
fn remedy_that_did_not_help_loses_its_place() {
    let mut scene = Scene::new("all", 5, 2);
    let lag = |scene: &mut Scene, applied| {
        scene.cluster = ObservedCluster::healthy(5);
        for id in 1..=5 {
            let vitals = scene.cluster.vitals_mut(id);
            (vitals.commit, vitals.applied) = (9, if id == 2 { applied } else { 9 });
        }
    };
    lag(&mut scene, 0);
    assert_eq!(scene.run(50), [Throttle { millis: 20 }, Throttle { millis: 0 }]);
    lag(&mut scene, 9);
    scene.run(1000);
    lag(&mut scene, 0);
    assert_eq!(scene.run(20), [Rebuild { member: 2 }]);
}

#[test]
fn flapping_symptom_meets_the_hourly_limit_and_the_log_stays_short() {
    let mut scene = Scene::new(DEFAULT, 3, 1);
    let mut moves = 0;
    for _ in 0..59 {
        scene.cluster.leader = Some(1);
        moves += scene.run(60).len();
    }
    assert_eq!(moves, RECOVERIES_PER_HOUR_MAX);
    scene.adviser.set_mode("all", AdviceMode::Advise).unwrap();
    for took in [0.2, 0.002].repeat(log::RECOVERY_RECORDS_MAX) {
        scene.cluster = ObservedCluster::healthy(3).with(1, Series::FsyncMean, took);
        scene.run(10);
    }
    assert_eq!(scene.say("log"), format!("recoveries in the log: {}", log::RECOVERY_RECORDS_MAX));
    assert!(scene.say("why 1").ends_with("helped"));
}
