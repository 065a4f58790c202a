//! Clones on copied block devices, and the starts by which the members notice them.

use quorate_random::SplitMix64;

use super::{Cluster, Model, Repository};
use crate::lineage::{MemberStart, Record};

impl Cluster {
    fn restart(&mut self, random: &mut SplitMix64) {
        self.start = (self.start.0 + 1, random.draw());
    }

    /// Its members leave their starts, and it leaves a timeline that is split.
    pub(super) fn look_for_twins(&mut self, repository: &mut Repository, random: &mut SplitMix64) {
        let own = self.timeline().clone();
        for &(member, _) in &self.members {
            let start = MemberStart {
                member,
                serial: self.start.0,
                nonce: self.start.1,
                overlap: 1,
                earlier: Vec::new(),
            };
            let recorded = repository.starts.iter().filter(|(id, _)| *id == own.id);
            let twin = start.twin(&recorded.map(|(_, it)| it.clone()).collect::<Vec<_>>());
            repository.ledger.extend([Record { twin, ..Record::of(own.clone()) }]);
            repository.starts.push((own.id, start));
        }
        if repository.ledger.is_split(own.id) {
            let (member, directory) = self.members[0];
            let facts = self.facts(member, directory);
            self.state.fork(&facts, random.draw());
            self.record(random);
        }
    }
}

impl Model {
    pub(super) fn clone_blocks(&mut self) {
        let own = self.production;
        let mut clone = self.clusters[own].clone();
        clone.restart(&mut self.random);
        self.clusters.push(clone);
        if self.random.one_in(2) {
            self.clusters[own].is_running = false;
            self.run_clusters();
            self.clusters[own].is_running = true;
            self.clusters[own].restart(&mut self.random);
        }
    }
}
