//! The restore of one member that the others join, with a crash at any of its steps.
//!
//! The new cluster has a random id, and writes nothing to the repository until a majority of its
//! hosts vote. So until then, a plain restore must give what it gave before the first step, and the
//! operator may go on, begin again, or return to the old cluster.

use quorate_etcd_kv::TimelineId;

use super::{Cluster, Model};

/// The attempts that may crash, before one that does not.
const CRASHES_MAX: usize = 3;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The first host restores beside its old data, while the old cluster may serve.
    Restore,
    StopOld,
    /// The first host swaps the directories, and starts as the only voter.
    Start,
    /// The learner with this id starts with an empty directory.
    Join(u64),
    Promote(u64),
}

impl Model {
    pub(super) fn restore_once(&mut self) {
        let was_running = self.clusters[self.production].is_running;
        for attempt in 0..=CRASHES_MAX {
            if let Some(new) = self.attempt(attempt < CRASHES_MAX) {
                self.clusters.push(new);
                self.production = self.clusters.len() - 1;
                return;
            }
            if self.random.one_in(2) {
                self.clusters[self.production].is_running = was_running;
                return;
            }
        }
    }

    /// Returns the cluster whose restore has finished, or `None` if a crash has lost it.
    fn attempt(&mut self, may_crash: bool) -> Option<Cluster> {
        let own = self.production;
        let Cluster { token, repository, .. } = self.clusters[own];
        let source = self.repositories[repository].clone();
        let newest = self.newest_of_production();
        let at = self.restore(&source, &newest, token, repository);
        let mut new = self.clusters.remove(at);
        new.id = self.random.draw();
        let others = new.members.split_off(1);
        new.learners = others.iter().map(|(id, _)| *id).collect();
        let joins = others.iter().flat_map(|(id, _)| [Step::Join(*id), Step::Promote(*id)]);
        let mut begun: Option<TimelineId> = None;
        for step in [Step::Restore, Step::StopOld, Step::Start].into_iter().chain(joins) {
            match step {
                Step::Restore => {}
                Step::StopOld => self.clusters[own].is_running = false,
                Step::Start => {
                    new.record(&mut self.random);
                    begun = Some(new.timeline().id);
                }
                Step::Join(id) => new.members.extend(others.iter().find(|it| it.0 == id)),
                Step::Promote(id) => new.learners.retain(|it| *it != id),
            }
            // A majority votes, and the remaining host joins a cluster that serves.
            if begun.is_some() && others.len() + 1 > 2 * new.learners.len() {
                break;
            }
            let has_crashed = may_crash && self.random.one_in(4);
            if has_crashed && self.random.one_in(2) {
                return None;
            }
            if begun.is_some() {
                // After a crash that the disks survive, the members look at their directories again.
                new.record(&mut self.random);
                assert_eq!(Some(new.timeline().id), begun, "{step:?} forks, {:?}", self.acts);
            }
            self.run_clusters();
            self.check();
        }
        new.record(&mut self.random);
        assert_eq!(Some(new.timeline().id), begun, "{:?}", self.acts);
        new.members.extend(others.iter().filter(|it| new.learners.contains(&it.0)));
        new.learners.clear();
        Some(new)
    }
}
