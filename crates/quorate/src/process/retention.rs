//! Deletes the files in `set-aside/` when their time is over.
//!
//! The time is that for which the member has run, by its monotonic clock, so a wall clock that
//! jumps deletes nothing. The file `retention` carries it over a restart. A file that is stale,
//! damaged or missing only delays a deletion.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::SeqCst},
};

use anyhow::Context;
use quorate_host::nanoseconds;
use quorate_raft::{GroupId, Mono};
use quorate_vfs::{Open, write_durably};

use super::{Group, Process};
use crate::{
    codec::{Decoder, Encoder, unseal},
    fatal::catch,
    replicated::Records,
    snapshot::{remove_durably, set_aside},
};

const FILE: &str = "retention";
const VERSION: u8 = 1;
/// The ages are stored in steps of this part of their limit. A restart loses less than two steps.
const STEPS: u64 = 32;
/// The shortest and the longest step.
const STEP_NS: (u64, u64) = (100_000_000, 60_000_000_000);

/// The ages of the groups that have files in `set-aside/`.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// Since when each has aged in this run, and its age before that, in nanoseconds.
    groups: BTreeMap<GroupId, (Mono, u64)>,
    /// The ages in the file.
    stored: BTreeMap<GroupId, u64>,
    is_storing: bool,
}

impl Retention {
    /// Begins a group's time anew.
    pub(super) fn insert(&mut self, group: GroupId, now: Mono) {
        self.groups.insert(group, (now, 0));
    }

    pub(super) fn has(&self, group: GroupId) -> bool {
        self.groups.contains_key(&group)
    }

    /// The ages above zero, in whole steps.
    fn ages(&self, now: Mono, step_ns: u64) -> BTreeMap<GroupId, u64> {
        let age = |(since, before): (Mono, u64)| before + now.since(since) / step_ns * step_ns;
        self.groups.iter().map(|(id, it)| (*id, age(*it))).filter(|(_, age)| *age > 0).collect()
    }
}

/// Each group's age, and the hash of the names of the files that have it.
type Stored = BTreeMap<GroupId, (u64, u64)>;

fn encode(stored: &Stored) -> Vec<u8> {
    Encoder::collect(|to| {
        to.u8(VERSION)
            .list(stored, |to, (id, (age, names))| to.u64(id.0).u64(*age).u64(*names))
            .seal()
    })
}

fn decode(bytes: &[u8]) -> Option<Stored> {
    Decoder::whole(unseal(bytes)?.strip_prefix(&[VERSION])?, |from| {
        from.list(|from| Some((GroupId(from.u64()?), (from.u64()?, from.u64()?))))
    })
}

impl Process {
    /// Lists the groups that earlier runs have set aside. An age counts only for the files that it
    /// was stored for: a crash or an earlier release may have added a copy.
    pub(crate) fn find_set_aside(&self) -> anyhow::Result<()> {
        let now = self.host.clock.now();
        let stored = self.read_ages().unwrap_or_default();
        let mut retention = self.set_aside.lock();
        for (id, names) in set_aside::tidy(&self.host)? {
            let age = stored.get(&id).filter(|it| it.1 == names).map_or(0, |it| it.0);
            retention.groups.insert(id, (now, age));
        }
        retention.stored = stored.into_iter().map(|(id, (age, _))| (id, age)).collect();
        Ok(())
    }

    fn read_ages(&self) -> Option<Stored> {
        let file = self.host.vfs.open(&self.config.data_dir.join(FILE), Open::Read).ok()?;
        let mut bytes = vec![0; file.size_bytes().ok()?.try_into().ok()?];
        file.read_exact_at(&mut bytes, 0).ok()?;
        decode(&bytes)
    }

    /// Stores the ages in a job, if they have changed by a step.
    fn store_ages(self: &Arc<Self>, now: Mono) {
        let limit_ns = nanoseconds(self.config.groups.keeps_set_aside);
        let step_ns = (limit_ns / STEPS).clamp(STEP_NS.0, STEP_NS.1);
        // On a common grid, so that many groups need one write for each step.
        let now = Mono(now.0 / step_ns * step_ns);
        let mut retention = self.set_aside.lock();
        if retention.is_storing || retention.ages(now, step_ns) == retention.stored {
            return;
        }
        retention.is_storing = true;
        drop(retention);
        self.in_job("retention", move |this| {
            // The names come first: a group's time begins anew before its next copy appears.
            let names = set_aside::hashes(&this.host);
            let ages = this.set_aside.lock().ages(now, step_ns);
            if let Err(error) = names.and_then(|names| this.write_ages(&ages, &names)) {
                let error = format!("{error:#}");
                tracing::warn!(error, "a restart would keep the set-aside files for longer");
            }
            let mut retention = this.set_aside.lock();
            retention.stored = ages;
            retention.is_storing = false;
        });
    }

    fn write_ages(
        &self,
        ages: &BTreeMap<GroupId, u64>,
        names: &BTreeMap<GroupId, u64>,
    ) -> anyhow::Result<()> {
        let stored: Stored =
            ages.iter().filter_map(|(id, age)| Some((*id, (*age, *names.get(id)?)))).collect();
        let path = self.config.data_dir.join(FILE);
        let written = if stored.is_empty() {
            remove_durably(&*self.host.vfs, &path)
        } else {
            write_durably(&*self.host.vfs, &path, &encode(&stored))
        };
        written.with_context(|| format!("write {}", path.display()))
    }

    /// Deletes the files that have been set aside for long enough.
    pub(super) fn expire_set_aside(self: &Arc<Self>, now: Mono) {
        if self.first.replica.status.applied() < self.first.log_end.load(SeqCst) {
            return;
        }
        if !self.set_aside.lock().groups.is_empty() {
            self.expire(now);
        }
        self.store_ages(now);
    }

    fn expire(self: &Arc<Self>, now: Mono) {
        let records = self.records_or_seed();
        let expires = |id: &GroupId, age: &mut (Mono, u64)| {
            // The file may be the last copy of a lost group, or the one that a recovery relies on.
            if records.is_lost(id.0) || self.relies_on_copy(&records, *id) {
                *age = (now, 0);
                return false;
            }
            now.since(age.0).saturating_add(age.1)
                >= nanoseconds(self.config.groups.keeps_set_aside)
        };
        let over: Vec<_> = self.set_aside.lock().groups.extract_if(.., expires).collect();
        for (id, _) in over {
            self.in_job("delete-group", move |this| {
                let deleted = catch(|| {
                    let _alone = this.deleting.lock();
                    let is_renewed = this.set_aside.lock().has(id);
                    if is_renewed || this.relies_on_copy(&this.records_or_seed(), id) {
                        this.set_aside.lock().insert(id, now);
                        return Ok(());
                    }
                    // A later replica may have taken its place.
                    if this.group(id).is_none() {
                        this.delete_ended_state(id, true)?;
                    }
                    Ok(set_aside::delete(&this.host, id)?)
                });
                if let Err(error) = deleted {
                    let error = format!("{error:#}");
                    tracing::warn!(
                        group = id.0,
                        error,
                        "a group stays set aside until the next start"
                    );
                }
            });
        }
    }

    fn relies_on_copy(&self, records: &Records, id: GroupId) -> bool {
        let is_ending =
            |group: Arc<Group>| group.is_copying() || self.end_of(records, &group).is_some();
        records.holds.contains_key(&id.0)
            || self.is_trying(id)
            || self.group(id).is_some_and(is_ending)
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, time::Duration};

    use super::*;
    use crate::test_cluster::TestCluster;

    /// A member that has just removed group 7, and keeps its copy for a minute.
    fn with_copy() -> TestCluster {
        let mut cluster = TestCluster::new(1);
        let member = cluster.member(1);
        cluster.create(7);
        cluster.run(member.remove_group(7)).unwrap();
        cluster
    }

    fn has_file(cluster: &TestCluster, name: &str) -> bool {
        cluster.disk(1).content(&Path::new("data").join(name)).is_some()
    }

    #[test]
    fn copy_ages_across_crashes() {
        let mut cluster = with_copy();
        for _ in 0..3 {
            cluster.pass(Duration::from_secs(19));
            assert!(has_file(&cluster, "set-aside/group-7"));
            cluster.start(1);
        }
        cluster.pass(Duration::from_secs(19));
        assert!(!has_file(&cluster, "set-aside/group-7") && !has_file(&cluster, FILE));
    }

    #[test]
    fn stored_age_does_not_count_for_a_later_copy() {
        let mut cluster = with_copy();
        cluster.pass(Duration::from_secs(50));
        cluster.disk(1).put(Path::new("data/set-aside/group-7.1"), b"");
        cluster.start(1);
        cluster.pass(Duration::from_secs(50));
        assert!(has_file(&cluster, "set-aside/group-7.1"));
    }

    #[test]
    fn file_matches_its_fixture_and_damage_voids_it() {
        let fixture = include_bytes!("../../testdata/retention-1");
        let stored = Stored::from([(GroupId(7), (60, 9))]);
        assert_eq!((&*encode(&stored), decode(fixture)), (&fixture[..], Some(stored)));
        assert_eq!(decode(&fixture[..fixture.len() - 1]), None);
    }
}
