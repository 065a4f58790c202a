//! The invariants that hold after every act.
//!
//! | Property | Meaning |
//! |---|---|
//! | history | every member has every acknowledged write |
//! | monotonicity | no level, revision, timestamp or id goes back |
//! | usage | every member and the standby have each quota, and its usage equals a recount |
//! | protection | authentication, an archive, a standby and a site's uplink stay in force, until the operator ends that very one |

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use anyhow::{Context, Result, bail, ensure};
use quorate_etcd_api::{Front, backend::Backend, handle::kv};
use quorate_etcd_archive::{Catalog, histories};
use quorate_etcd_kv::Reader;
use quorate_etcd_proto::{
    etcdserverpb::{PutRequest, RangeRequest},
    inspect::Quota,
};

use super::{Deployment, flags::ARCHIVE, offers::ToldWrite};
use crate::core::world::{Judge, Violation, hold};

/// The prefix that the site owns.
pub(super) const SITE_PREFIX: &str = "shop/";
/// The most keys that clients write between two acts.
const WRITES_MAX: u64 = 5;

/// A number that never goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Counter {
    FeatureLevel,
    Revision,
    AuthRevision,
    Timestamp,
    KeyspaceId,
}

/// All that the clusters have acknowledged.
#[derive(Debug, Default)]
pub(super) struct Expected {
    /// The value of each key is its name.
    keys: BTreeSet<String>,
    /// The keyspaces that hold a key.
    pub(super) keyspaces: BTreeSet<u32>,
    pub(super) floors: BTreeMap<Counter, u64>,
    pub(super) has_auth: bool,
    /// By prefix. They outlast a restore at a level at which they do not count.
    pub(super) quotas: BTreeMap<&'static str, Quota>,
}

impl Expected {
    pub(super) fn floor(&self, counter: Counter) -> u64 {
        self.floors.get(&counter).copied().unwrap_or(0)
    }

    /// Notes the level that the operator has chosen, or left to its default.
    pub(super) fn expect_level(&mut self, level: u8) {
        self.floors.insert(Counter::FeatureLevel, level.into());
    }

    /// Notes that the operator goes on from a backup of etcd's keys alone.
    pub(super) fn forget_regions(&mut self) {
        self.keyspaces.clear();
        self.floors.remove(&Counter::Timestamp);
        self.floors.remove(&Counter::KeyspaceId);
    }

    /// Checks a current reading of a counter.
    fn observe(&mut self, counter: Counter, value: u64) -> Result<(), Violation> {
        let floor = self.floors.insert(counter, value).unwrap_or(0);
        hold(value >= floor, Judge::Monotonicity, || {
            format!("{counter:?} goes from {floor} back to {value}")
        })
    }

    /// Checks a value that was just allocated, and so must be new.
    pub(super) fn allocate(&mut self, counter: Counter, value: u64) -> Result<(), Violation> {
        hold(value != self.floor(counter), Judge::Monotonicity, || {
            format!("{counter:?} {value} is given out twice")
        })?;
        self.observe(counter, value)
    }

    /// Checks that a copy of the key space has all writes, and is as protected as the original.
    fn check_copy(&self, state: &Reader) -> Result<()> {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let pairs = state.range(&all)?.kvs;
        for key in &self.keys {
            ensure!(pairs.iter().any(|it| it.key == *key && it.value == *key), "it lacks {key:?}");
        }
        ensure!(!self.has_auth || state.access(None).is_err(), "it admits anonymous callers");
        Ok(())
    }
}

/// Writes a key, and returns the revision.
pub(super) async fn put(front: &Front, key: &str) -> Result<i64> {
    let key = bytes::Bytes::from(key.to_owned());
    let request = PutRequest { value: key.clone(), key, ..PutRequest::default() };
    Ok(kv::put(front, request).await?.header.context("the reply has no header")?.revision)
}

impl Deployment {
    /// Writes to every API, and checks all invariants.
    pub(super) fn check(&mut self) -> Result<()> {
        if self.sets_quotas {
            // The writes that follow show that a copy has these changes.
            self.change_quotas()?;
        }
        self.write()?;
        for member in self.members.clone() {
            let state = self.current_state(member)?;
            let checked = self.expected.check_copy(&state);
            checked
                .map_err(|error| Violation::new(Judge::History, format!("m{member}: {error}")))?;
            self.expected.observe(Counter::FeatureLevel, state.feature_level()?.into())?;
            self.expected.observe(Counter::AuthRevision, state.auth().revision())?;
        }
        if self.flags.has_regions {
            self.check_regions()?;
        }
        if let Some(site) = self.site {
            self.check_uplink(site)?;
        }
        if let Some(standby) = self.standby {
            self.eventually(Judge::Protection, "keep the standby current", |this| {
                let state = this.datacenter.process(standby)?.handle().reader();
                let record = state.standby()?.context("it has not begun")?;
                ensure!(record.is_loaded() && record.halt.is_empty(), "{record:?}");
                this.expected.check_copy(&state)
            })?;
        }
        if self.sets_quotas {
            self.check_quotas()?;
        }
        if self.flags.has_archive {
            self.current_archive()?;
        }
        Ok(())
    }

    pub(super) fn write(&mut self) -> Result<()> {
        for _ in 0..self.rng.within(1, WRITES_MAX) {
            let key = format!("k{}", self.expected.keys.len());
            let after = self.expected.floor(Counter::Revision).cast_signed();
            let begun_ns = self.datacenter.now();
            let revision = self.call("write", async |front| put(front, &key).await)?;
            self.expected.allocate(Counter::Revision, revision.unsigned_abs())?;
            self.expected.keys.insert(key.clone());
            let told_ns = self.datacenter.now();
            self.told.writes.push(ToldWrite { key, after, revision, begun_ns, told_ns });
        }
        Ok(())
    }

    /// A member's state, as a linearizable read sees it.
    pub(super) fn current_state(&mut self, member: usize) -> Result<Reader> {
        self.eventually(Judge::Liveness, "read", |this| {
            let handle = this.datacenter.process(member)?.handle().clone();
            ensure!(handle.serves(), "m{member} is catching up");
            this.datacenter.wait(handle.read_barrier())??;
            Ok(handle.reader())
        })
    }

    /// Checks that a write at the site reaches its parent.
    fn check_uplink(&mut self, site: usize) -> Result<()> {
        let key = format!("{SITE_PREFIX}{}", self.expected.keys.len());
        self.eventually(Judge::Liveness, "write at the site", |this| {
            let front = Arc::clone(&this.datacenter.process(site)?.front);
            this.datacenter.wait(front.ready())??;
            this.datacenter.wait(put(&front, &key))?
        })?;
        self.expected.keys.insert(key);
        self.eventually(Judge::Protection, "deliver the site's writes", |this| {
            let state = this.any_process()?.handle().reader();
            this.expected.check_copy(&state)
        })
    }

    /// Waits for the history that can be restored up to the last acknowledged write.
    pub(super) fn current_archive(&mut self) -> Result<Catalog> {
        let target = self.datacenter.network.archive(ARCHIVE);
        let revision = self.expected.floor(Counter::Revision).cast_signed();
        self.eventually(Judge::Protection, "keep the archive current", |_| {
            for history in histories(&*target)?.iter().rev() {
                let catalog = Catalog::read(&*target, history)?;
                let end = catalog.stretches().pop();
                if end.is_some_and(|end| end.is_restorable && end.to.revision >= revision) {
                    return Ok(catalog);
                }
            }
            bail!("revision {revision} cannot be restored")
        })
    }
}
