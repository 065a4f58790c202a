//! The directory of `init` and its copies, against the descriptions that a repository records.

use quorate_description::{Declaration, Record, SavedRecord};

use super::{Cluster, Model, Repository};
use crate::lineage::Backup;

pub(super) fn first() -> Declaration {
    declaration(vec!["first".to_owned()])
}

fn declaration(changes: Vec<String>) -> Declaration {
    let change = changes.last().unwrap().clone();
    let record = Record { serial: changes.len() as u64, change, ..Record::default() };
    Declaration::new(record, changes)
}

/// The id of a change lists the ids before it, so a record shows the way that led to it.
fn edited(directory: &Declaration, random: u64) -> Declaration {
    let last = format!("{}/{random:x}", directory.record.change);
    let earlier = last.match_indices('/').map(|(at, _)| last[..at].to_owned());
    declaration(earlier.chain([last.clone()]).collect())
}

/// Puts a running cluster's description into its repository, as its members do.
pub(super) fn record(cluster: &Cluster, repository: &mut Repository) {
    let lineage = cluster.timeline().id.lineage;
    let own = cluster.description.iter();
    let saved = own.map(|it| SavedRecord { lineage, record: it.record.summary() });
    let new: Vec<_> = saved.filter(|it| !repository.descriptions.contains(it)).collect();
    repository.descriptions.extend(new);
}

impl Model {
    pub(super) fn change_description(&mut self) {
        let next = edited(&self.directory, self.random.draw());
        self.clusters[self.production].description = Some(next.clone());
        self.outdated.push(std::mem::replace(&mut self.directory, next));
    }

    /// The directory that bootstraps a rival: the current one, or a copy that may be edited.
    pub(super) fn some_directory(&mut self) -> Declaration {
        let Some(mut copy) = self.random.pick(self.outdated.iter()).cloned() else {
            return self.directory.clone();
        };
        for _ in 0..self.random.between(0, 2) {
            copy = edited(&copy, self.random.draw());
        }
        self.outdated.push(copy.clone());
        copy
    }

    pub(super) fn may_restore(&self, source: &Repository, backup: &Backup) -> bool {
        self.directory.check_saved(&source.descriptions, backup.lineage()).is_ok()
    }

    /// No outdated copy restores production's backups. Only a rival whose copy was edited past the
    /// current directory makes the operator supersede it.
    pub(super) fn check_descriptions(&self, repository: &Repository, newest: &Backup) {
        let context = format!("seed {}, {:?}", self.seed, self.acts);
        for copy in &self.outdated {
            let outcome = copy.check_saved(&repository.descriptions, newest.lineage());
            assert!(outcome.is_err(), "{} passes, {context}", copy.record.change);
        }
        let serial = self.directory.record.serial;
        let is_passed = repository.descriptions.iter().any(|it| it.record.serial > serial);
        assert!(self.may_restore(repository, newest) || is_passed, "{context}");
    }
}
