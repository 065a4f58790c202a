mod declarations;

use quorate_engine::{Durability, MemoryEngine};
use quorate_etcd_disk::backup::{Export, Provenance};
use quorate_etcd_kv::{Applied, Command, Committed, Store, auth::AuthChange, transfer::Loader};
use quorate_etcd_proto::etcdserverpb as pb;
use quorate_random::SplitMix64;
use quorate_vfs::RealVfs;

use super::*;

struct KeySpace(Store);

impl KeySpace {
    fn new() -> Self {
        Self(Store::open(Box::new(MemoryEngine::new())).unwrap())
    }

    fn standby() -> Self {
        let mut standby = Self::new();
        assert!(standby.apply(StandbyChange::Begin("etcd".into())));
        standby
    }

    fn apply(&mut self, command: impl Into<Command>) -> bool {
        let index = self.0.applied().index + 1;
        let command = command.into().encode();
        let entry = Committed { index, term: 1, command: Some(&command), reply_bytes_max: 0 };
        self.0.apply(&[entry], Durability::Relaxed).unwrap().replies[0].is_ok()
    }

    fn put(&mut self, key: &'static str, value: &'static str) {
        let put = pb::PutRequest { key: key.into(), value: value.into(), ..<_>::default() };
        assert!(self.apply(Command::Put(put)));
    }

    fn change_at_random(&mut self, random: &mut SplitMix64) {
        let key = format!("k{}", random.below(12));
        let id = random.below(3).cast_signed();
        let revision = self.0.revision() - random.below(3).cast_signed();
        self.apply(match random.below(14) {
            0 => Command::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 60 }),
            1 => Command::LeaseRevoke(pb::LeaseRevokeRequest { id }),
            2 if revision > 0 => {
                Command::Compaction(pb::CompactionRequest { revision, physical: false })
            }
            3 => AuthChange::RoleAdd(key).into(),
            4 => AuthChange::RoleDelete(key).into(),
            5 | 6 => {
                let key = key.into();
                let range_end = random.one_of(["", "k5"]).into();
                Command::DeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false })
            }
            _ => Command::Put(pb::PutRequest { key: key.into(), lease: id, ..<_>::default() }),
        });
    }

    /// The steps that merge a backup of `source`, cut to one change each.
    fn steps_from(&self, source: &Self) -> Result<Vec<BaseStep>> {
        let file = tempfile::NamedTempFile::new()?;
        Export::new(source.0.reader(), Provenance::default()).write_to(&mut file.as_file())?;
        let database = Database::open(&RealVfs, file.path())?;
        let first = BaseStep { source_id: 1, index: database.last().index, ..BaseStep::default() };
        let mut steps = Vec::new();
        let mut send = |mut whole: BaseStep| {
            let BaseStep { source_id, index, attempt, compact_revision, is_last, .. } = whole;
            let blank = BaseStep { source_id, index, attempt, compact_revision, ..<_>::default() };
            let changes = std::mem::take(&mut whole.changes);
            steps.push(BaseStep { is_last: false, ..whole });
            steps.extend(
                changes.into_iter().map(|it| BaseStep { changes: vec![it], ..blank.clone() }),
            );
            steps.push(BaseStep { is_last, ..blank });
            Ok(())
        };
        let first = BaseStep { attempt: quorate_tasks::Runtime::system().random(), ..first };
        Steps::new(first, &database, &mut send).merge(&database, self.0.reader())?;
        Ok((0..).zip(steps).map(|(step, it)| BaseStep { step, ..it }).collect())
    }

    fn load(&mut self, steps: Vec<BaseStep>) {
        for step in steps {
            assert!(self.apply(StandbyChange::Load(step)));
        }
    }

    fn content(&self) -> impl PartialEq + fmt::Debug + use<> {
        let reader = self.0.reader();
        let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..<_>::default() };
        let attached = [1, 2].map(|id| reader.lease_keys(id).unwrap());
        let auth = (reader.auth().revision(), reader.auth().role_names());
        (
            reader.hash_kv(0).unwrap(),
            reader.range(&all).unwrap(),
            reader.leases().unwrap(),
            attached,
            auth,
        )
    }
}

#[test]
fn merged_bases_give_the_state_of_the_source_despite_abandoned_ones_and_compactions() {
    for seed in 0..40 {
        let mut random = SplitMix64::mixed(seed);
        let mut source = KeySpace::new();
        let mut standby = KeySpace::standby();
        for _ in 0..10 {
            for _ in 0..random.between(1, 25) {
                source.change_at_random(&mut random);
            }
            let mut steps = standby.steps_from(&source).unwrap();
            let is_abandoned = random.one_in(2);
            if is_abandoned {
                steps.truncate(1 + random.index(steps.len() - 1));
            }
            standby.load(steps);
            if random.one_in(2) {
                while standby.0.purge(100).unwrap() {}
            }
            let record = standby.0.reader().standby().unwrap().unwrap();
            assert_eq!((record.is_loaded(), &record.halt[..]), (!is_abandoned, ""), "seed {seed}");
            if !is_abandoned {
                assert_eq!(standby.content(), source.content(), "seed {seed}");
            }
        }
    }
}

#[test]
fn base_of_a_restored_source_is_refused() {
    let mut source = KeySpace::new();
    let mut restored = KeySpace::new();
    let mut standby = KeySpace::standby();
    source.put("k1", "same");
    source.put("k2", "lost");
    standby.load(standby.steps_from(&source).unwrap());
    let is_refused =
        |source: &KeySpace| standby.steps_from(source).is_err_and(|it| it.is::<OtherHistory>());
    restored.put("k1", "same");
    assert!(is_refused(&restored), "at an earlier index");
    for role in ["a", "b"] {
        restored.apply(AuthChange::RoleAdd(role.into()));
    }
    assert!(is_refused(&restored), "at an earlier revision");
    restored.put("k2", "other");
    restored.put("k3", "later");
    assert!(is_refused(&restored), "on another branch");
    assert!(!is_refused(&source));
}

#[test]
fn restore_that_skips_revisions_is_refused_unless_the_standby_began_after_it() {
    let mut source = KeySpace::new();
    let mut backup = KeySpace::new();
    let mut earlier = KeySpace::standby();
    let mut later = KeySpace::standby();
    backup.put("k1", "same");
    source.put("k1", "same");
    source.put("k2", "lost");
    earlier.load(earlier.steps_from(&source).unwrap());

    let mut loader = Loader::open(backup.0.into_engine()).unwrap();
    loader.bump(1000.try_into().unwrap()).unwrap();
    let mut restored = KeySpace(loader.finish(Applied { index: 9, term: 1 }).unwrap());
    assert!(earlier.steps_from(&restored).is_err_and(|it| it.is::<OtherHistory>()));

    for key in ["k3", "k4"] {
        restored.put(key, "later");
        later.load(later.steps_from(&restored).unwrap());
        assert_eq!(later.content(), restored.content());
    }
}
