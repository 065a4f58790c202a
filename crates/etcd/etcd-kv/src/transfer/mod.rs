//! Export ([`Dump`]) and import ([`Loader`]) of the key space as the rows of etcd's database.
//!
//! A dump depends only on the replicated state: compacted versions are left out, purged or not.
//! Members are left out too, since loading a dump starts a new cluster.
//!
//! A lease is exported with its whole time to live. An etcd without lease checkpoints never clears
//! a stored remaining TTL, and would forever renew the lease by no more than that.
//!
//! Source: etcd `server/storage/schema`, `server/lease/lessor.go`. Byte for byte:
//! `docs/formats/backup.md`.

pub(crate) mod state_check;

use std::{
    collections::VecDeque,
    ops::{Bound, ControlFlow},
};

use bytes::{Buf, Bytes};
use prost::Message;
use quorate_engine::{Durability, Engine, Staged, Table};
use quorate_etcd_proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};

use crate::{
    Applied, Budget, Error, Reader, Store,
    auth::AuthStore,
    check,
    cluster::alarm,
    lease,
    mvcc::{
        hash::{etcd_key, push_etcd_key},
        index,
        read_view::{decode_pair, split},
    },
    schema::{
        self, AUTH, AUTH_ROLE, AUTH_USER, IDX, KeyMeta, LEASE, LEASE_KEY, META, REV, Rev,
        STATE_KEY, State,
    },
};

/// A loader commits when it has gathered this much.
const LOADER_BYTES_MAX: usize = 4 << 20;
/// The highest revision or version that is loaded, so that later increments never overflow.
pub const LOADED_REVISION_MAX: i64 = 1 << 62;

/// A bucket of etcd's database that holds replicated data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bucket {
    /// Raised alarms.
    Alarm,
    /// Whether authentication is on, and its revision.
    Auth,
    /// Roles by name.
    AuthRoles,
    /// Users by name.
    AuthUsers,
    /// History by revision.
    Key,
    /// Leases by id.
    Lease,
}

impl Bucket {
    /// All of them.
    pub const ALL: [Self; 6] =
        [Self::Alarm, Self::Auth, Self::AuthRoles, Self::AuthUsers, Self::Key, Self::Lease];

    /// etcd's name for it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Alarm => "alarm",
            Self::Auth => "auth",
            Self::AuthRoles => "authRoles",
            Self::AuthUsers => "authUsers",
            Self::Key => "key",
            Self::Lease => "lease",
        }
    }

    /// The buckets of the tables that are declared as part of a backup.
    fn carried() -> impl Iterator<Item = Self> {
        let tables = || {
            let kinds = schema::REPLICATED.iter().filter(|it| it.backup.is_transferred());
            kinds.map(|it| it.table)
        };
        // The rows of `meta` go into the buckets that describe the cluster.
        let has_bucket = |table| table == META || Self::ALL.iter().any(|it| it.table() == table);
        assert!(tables().all(has_bucket), "a backup has no bucket for a table that it must carry");
        Self::ALL.into_iter().filter(move |bucket| tables().any(|it| it == bucket.table()))
    }

    const fn table(self) -> Table {
        match self {
            Self::Alarm => schema::ALARM,
            Self::Auth => AUTH,
            Self::AuthRoles => AUTH_ROLE,
            Self::AuthUsers => AUTH_USER,
            Self::Key => REV,
            Self::Lease => LEASE,
        }
    }
}

/// etcd's `leasepb.Lease`, without the remaining TTL, and with an owner that etcd ignores.
#[derive(Clone, PartialEq, Message)]
struct LeaseRow {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    ttl: i64,
    #[prost(uint32, tag = "100")]
    owner: u32,
}

/// A main revision as etcd's database encodes it.
pub fn revision_bytes(main: i64) -> Vec<u8> {
    etcd_key(Rev { main, sub: 0 }, false)
}

/// The key of a deletion in [`Bucket::Key`].
pub fn deletion_bytes(main: i64, sub: u32) -> Vec<u8> {
    etcd_key(Rev { main, sub }, true)
}

/// The main revision in a key of [`Bucket::Key`], and whether the change is a deletion.
///
/// # Errors
/// [`Error::Malformed`].
pub fn parse_revision(key: &[u8]) -> Result<(i64, bool), Error> {
    parse_etcd_key(key).map(|(rev, tombstone)| (rev.main, tombstone))
}

pub(crate) fn parse_etcd_key(key: &[u8]) -> Result<(Rev, bool), Error> {
    let parse = |mut rest: &[u8]| {
        let main = rest.try_get_i64().ok()?;
        rest = rest.strip_prefix(b"_")?;
        let sub = u32::try_from(rest.try_get_i64().ok()?).ok()?;
        let tombstone = rest == [schema::TOMBSTONE_MARK];
        let is_sound = (0..=LOADED_REVISION_MAX).contains(&main) && (tombstone || rest.is_empty());
        is_sound.then_some((Rev { main, sub }, tombstone))
    };
    parse(key).ok_or_else(|| schema::malformed(REV, "revision", key))
}

/// A callback that receives a row: its bucket, key and value.
pub type VisitRow<'a> = dyn FnMut(Bucket, &[u8], &[u8]) + 'a;

/// The rows of one state, slice by slice; those of a bucket by ascending key.
#[derive(Debug)]
pub struct Dump {
    reader: Reader,
    left: VecDeque<Stretch>,
    passed_bytes: u64,
}

/// A key range in a bucket's table.
#[derive(Debug)]
struct Stretch {
    bucket: Bucket,
    low: Bound<Vec<u8>>,
    high: Bound<Vec<u8>>,
}

impl Dump {
    /// Begins with the first row.
    pub fn new(reader: Reader) -> Self {
        let whole = |bucket| Stretch { bucket, low: Bound::Unbounded, high: Bound::Unbounded };
        let others = Bucket::carried().filter(|bucket| *bucket != Bucket::Lease).map(whole);
        // etcd orders ids as unsigned numbers.
        let zero = schema::lease_key(0).to_vec();
        let leases = [
            Stretch { low: Bound::Included(zero.clone()), ..whole(Bucket::Lease) },
            Stretch { high: Bound::Excluded(zero), ..whole(Bucket::Lease) },
        ];
        Self { reader, left: others.chain(leases).collect(), passed_bytes: 0 }
    }

    /// Approximately how many of the bytes [in use](Store::size) are dumped so far.
    pub fn passed_bytes(&self) -> u64 {
        self.passed_bytes
    }

    /// Continues within `budget`. Returns whether all rows were visited.
    ///
    /// # Errors
    /// [`Error::Engine`], [`Error::Malformed`]. It must not be called again after an error.
    pub fn advance(
        &mut self,
        budget: &mut Budget,
        visit: &mut VisitRow<'_>,
    ) -> Result<bool, Error> {
        while let Some(stretch) = self.left.pop_front() {
            if stretch.bucket == Bucket::Alarm {
                self.alarms(visit)?;
            } else if let Some(last) = self.scan(&stretch, budget, visit)? {
                self.left.push_front(Stretch { low: Bound::Excluded(last), ..stretch });
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Sorts the alarms in memory: there are few, and etcd orders them differently.
    fn alarms(&self, visit: &mut VisitRow<'_>) -> Result<(), Error> {
        let alarms = alarm::all(&**self.reader.view())?;
        let mut keys: Vec<_> = alarms.iter().map(Message::encode_to_vec).collect();
        keys.sort_unstable();
        for key in keys {
            visit(Bucket::Alarm, &key, &[]);
        }
        Ok(())
    }

    /// Returns the key at which the budget ran out, if it did.
    fn scan(
        &mut self,
        Stretch { bucket, low, high }: &Stretch,
        budget: &mut Budget,
        visit: &mut VisitRow<'_>,
    ) -> Result<Option<Vec<u8>>, Error> {
        let range = (low.as_ref().map(Vec::as_slice), high.as_ref().map(Vec::as_slice));
        let mut last = Ok(None);
        let mut passed_bytes = 0;
        let mut scratch = Vec::new();
        self.reader.view().scan_once(bucket.table(), range, &mut |key, value| {
            budget.spend_steps(1);
            budget.spend_bytes(value.len());
            passed_bytes += if *bucket == Bucket::Key {
                schema::change_bytes(key, value)
            } else {
                (key.len() + value.len()) as u64
            };
            let visited = self.row(*bucket, key, value, &mut scratch, visit);
            last = visited.map(|()| budget.is_spent().then(|| key.to_vec()));
            if matches!(last, Ok(None)) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        self.passed_bytes += passed_bytes;
        last
    }

    fn row(
        &self,
        bucket: Bucket,
        key: &[u8],
        value: &[u8],
        scratch: &mut Vec<u8>,
        visit: &mut VisitRow<'_>,
    ) -> Result<(), Error> {
        if bucket == Bucket::Key {
            let (rev, tombstone) = schema::parse_rev_key(key)?;
            if self.outlives_purge(rev, key, value)? {
                scratch.clear();
                push_etcd_key(rev, tombstone, scratch);
                visit(bucket, scratch, value);
            }
        } else if bucket == Bucket::Lease {
            let (id, record) = lease::parse(key, value)?;
            let row = LeaseRow { id, ttl: record.ttl, owner: record.owner };
            visit(bucket, &id.to_be_bytes(), &row.encode_to_vec());
        } else {
            visit(bucket, key, value);
        }
        Ok(())
    }

    fn outlives_purge(&self, rev: Rev, key: &[u8], value: &[u8]) -> Result<bool, Error> {
        let compacted = self.reader.compact_revision();
        if rev.main >= compacted || self.reader.is_purged() {
            return Ok(true);
        }
        let newest =
            index::newest(&**self.reader.view(), &decode_pair(key, value)?.key, compacted)?;
        Ok(newest.is_some_and(|newest| newest.rev == rev && !newest.tombstone))
    }
}

/// Fills a key space that is not served yet. After an error the engine holds partial data and is
/// unusable.
#[derive(Debug)]
pub struct Loader {
    engine: Box<dyn Engine>,
    staged: Staged,
    state: State,
    merged: u64,
}

impl Loader {
    /// Continues from the contents of `engine`: nothing, or what a loader left.
    ///
    /// # Errors
    /// [`Error::Engine`], [`Error::Malformed`].
    pub fn open(engine: Box<dyn Engine>) -> Result<Self, Error> {
        let view = engine.view()?;
        let state = view.get(META, STATE_KEY)?.map(|bytes| State::decode(&bytes)).transpose()?;
        Ok(Self { engine, staged: Staged::new(view), state: state.unwrap_or_default(), merged: 0 })
    }

    /// Loads a row. The rows of a bucket must come by ascending key.
    ///
    /// # Errors
    /// [`Error::Malformed`] for a row that etcd never writes; [`Error::Engine`].
    pub fn put(&mut self, bucket: Bucket, key: &[u8], value: &[u8]) -> Result<(), Error> {
        match bucket {
            Bucket::Key => self.change(key, value)?,
            Bucket::Lease => load_lease(&mut self.staged, key, value, true)?,
            Bucket::Alarm => self.alarm(key)?,
            Bucket::Auth | Bucket::AuthRoles | Bucket::AuthUsers => {
                self.staged.put(bucket.table(), key, value);
            }
        }
        if self.staged.bytes() >= LOADER_BYTES_MAX { self.commit() } else { Ok(()) }
    }

    /// Loads a row of the bucket `meta` if it is one of [`Reader::protections`].
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn inherit(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        if schema::INHERITED_ROWS.covers(META, key) {
            self.staged.put(META, key, value);
        }
        if self.staged.bytes() >= LOADER_BYTES_MAX { self.commit() } else { Ok(()) }
    }

    /// Removes all inherited protections.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn drop_protections(&mut self) -> Result<(), Error> {
        for key in schema::INHERITED_ROWS.read(&self.staged)?.into_keys() {
            self.staged.delete(META, key);
        }
        Ok(())
    }

    /// Marks history below `revision` as compacted. The current revision becomes at least this one,
    /// whose changes may have been removed as well.
    pub fn compact(&mut self, revision: i64) {
        self.state.compact_revision = self.state.compact_revision.max(revision);
        self.state.revision = self.state.revision.max(revision);
    }

    /// Skips `revisions` and compacts there, so that a client that saw a later state than this one
    /// is forced to start over. As in etcd, an empty pair marks the revision; clients do not see
    /// it, but `HashKV` counts it.
    ///
    /// # Errors
    /// [`Error::Malformed`] beyond [`LOADED_REVISION_MAX`]; [`Error::Engine`].
    pub fn bump(&mut self, revisions: std::num::NonZeroU64) -> Result<(), Error> {
        let revision = self.state.revision.saturating_add_unsigned(revisions.get());
        self.change(&revision_bytes(revision), &[])?;
        self.compact(revision);
        // Tokens issued after the backup carry auth revisions that would otherwise be reused.
        let mut auth = AuthStore::load(&self.staged)?;
        auth.skip_revisions(&mut self.staged, revisions.get());
        Ok(())
    }

    /// Turns authentication on, if it is off. A missing user `root` is added without a password.
    ///
    /// # Errors
    /// [`Error::Engine`], [`Error::Malformed`]. The inner error is the refusal of that user.
    pub fn enable_auth(&mut self) -> Result<Result<(), crate::auth::AuthError>, Error> {
        let mut auth = AuthStore::load(&self.staged)?;
        while let Some(change) = auth.next_to_enable() {
            if let Err(refusal) = auth.apply(&mut self.staged, change) {
                return Ok(Err(refusal));
            }
        }
        Ok(Ok(()))
    }

    /// Makes these changes to users and roles, in their order.
    ///
    /// # Errors
    /// [`Error::Engine`], [`Error::Malformed`]. The inner error is the first refusal.
    pub fn change_auth(
        &mut self,
        changes: Vec<crate::auth::AuthChange>,
    ) -> Result<Result<(), crate::auth::AuthError>, Error> {
        if changes.contains(&crate::auth::AuthChange::TikvAuth(false)) {
            self.load_setting(&crate::auth::tikv_opt_out(0))?;
        }
        let mut auth = AuthStore::load(&self.staged)?;
        // The level is raised after the data is loaded.
        auth.note_level(crate::COMMAND_VERSION);
        let apply = |change| auth.apply(&mut self.staged, auth.proposed_form(change));
        Ok(changes.into_iter().try_for_each(apply))
    }

    /// Deletes the user `name`, if there is one.
    ///
    /// # Errors
    /// [`Error::Engine`], [`Error::Malformed`]. The inner error is the refusal to delete `root`.
    pub fn drop_user(&mut self, name: &str) -> Result<Result<(), crate::auth::AuthError>, Error> {
        let mut auth = AuthStore::load(&self.staged)?;
        let change = crate::auth::AuthChange::UserRetire(name.to_owned());
        Ok(match auth.apply(&mut self.staged, change) {
            Ok(()) | Err(crate::auth::AuthError::UserNotFound) => Ok(()),
            Err(refusal) => Err(refusal),
        })
    }

    /// Clears the NOSPACE alarms, and returns how many there were.
    ///
    /// # Errors
    /// [`Error::Engine`], [`Error::Malformed`].
    pub fn clear_space_alarms(&mut self) -> Result<usize, Error> {
        let mut raised = alarm::all(&self.staged)?;
        raised.retain(|raised| raised.alarm() == pb::AlarmType::Nospace);
        for &pb::AlarmMember { member_id, alarm } in &raised {
            let action = AlarmAction::Deactivate.into();
            alarm::apply(&mut self.staged, pb::AlarmRequest { action, member_id, alarm })?;
        }
        Ok(raised.len())
    }

    /// Leaves the timeline that the new cluster is to begin.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn leave_timeline(&mut self, timeline: &crate::Timeline) -> Result<(), Error> {
        let name = crate::cluster::timeline::RESTORED_SETTING.to_owned();
        let value = timeline.encode_to_vec().into();
        let change = crate::SettingChange { name, version: 0, value };
        crate::cluster::settings::apply(&mut self.staged, &change).map(drop)
    }

    /// Loads one of [`Reader::returning_settings`]. Any other is ignored.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn load_setting(&mut self, saved: &crate::SettingChange) -> Result<(), Error> {
        crate::cluster::settings::load(&mut self.staged, saved).map(drop)
    }

    /// Makes the loaded settings those of a new cluster at this feature level. Returns the names of
    /// those that it cannot have.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn keep_settings(&mut self, level: u8) -> Result<Vec<&'static str>, Error> {
        crate::cluster::settings::begin_cluster(&mut self.staged, level)
    }

    /// Leaves the steps that the new cluster must take before it serves clients.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn leave_unfinished(&mut self, restore: crate::UnfinishedRestore) -> Result<(), Error> {
        restore.leave(&mut self.staged)
    }

    /// Records a member of the new cluster, as [`Command::MemberInfo`](crate::Command::MemberInfo)
    /// does.
    ///
    /// # Errors
    /// [`Error::Engine`], [`Error::Malformed`].
    pub fn note_member(&mut self, info: &crate::MemberInfo) -> Result<(), Error> {
        crate::cluster::member_info::note(&mut self.staged, info).map(drop)
    }

    /// Raises the feature level of the loaded state.
    ///
    /// # Errors
    /// [`Error::SchemaVersion`] for a level that this build lacks; [`Error::Engine`].
    pub fn raise_level(&mut self, level: u8) -> Result<(), Error> {
        if level > crate::COMMAND_VERSION {
            let supported = crate::COMMAND_VERSION.into();
            return Err(Error::SchemaVersion { found: level.into(), supported });
        }
        crate::cluster::feature_level::raise(&mut self.staged, level)
    }

    /// The number of changes left out because the same transaction changed their key again, which
    /// etcd sometimes allows.
    pub fn merged(&self) -> u64 {
        self.merged
    }

    /// Makes it durable as the state after the entry `applied`.
    ///
    /// # Errors
    /// Those of [`Store::open`].
    pub fn finish(mut self, applied: Applied) -> Result<Store, Error> {
        self.staged.put(META, STATE_KEY, State { applied, ..self.state }.encode());
        self.commit()?;
        let mut store = Store::open(self.engine)?;
        store.checkpoint()?;
        Ok(store)
    }

    fn change(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let (rev, is_merged) = load_change(&mut self.staged, key, value)?;
        self.merged += u64::from(is_merged);
        self.state.revision = self.state.revision.max(rev.main);
        Ok(())
    }

    fn alarm(&mut self, key: &[u8]) -> Result<(), Error> {
        let pb::AlarmMember { member_id, alarm } =
            Message::decode(key).map_err(|_| schema::malformed(schema::ALARM, "key", key))?;
        let request = pb::AlarmRequest { action: AlarmAction::Activate.into(), member_id, alarm };
        alarm::apply(&mut self.staged, request).map(drop)
    }

    /// Commits durably, so that the engine can reuse the space that earlier commits freed.
    fn commit(&mut self) -> Result<(), Error> {
        let staged = std::mem::replace(&mut self.staged, Staged::new(self.engine.view()?));
        self.engine.commit(staged.into_batch(), Durability::Durable)?;
        self.staged = Staged::new(self.engine.view()?);
        Ok(())
    }
}

/// Appends a row of [`Bucket::Key`] to the history. Returns its revision, and whether it replaces a
/// change of the same key in that revision.
pub(crate) fn load_change(
    staged: &mut Staged,
    key: &[u8],
    value: &[u8],
) -> Result<(Rev, bool), Error> {
    let (rev, tombstone) = parse_etcd_key(key)?;
    let pair = decode_pair(key, value)?;
    let is_sound =
        pair.mod_revision == rev.main && (0..=LOADED_REVISION_MAX).contains(&pair.version);
    if rev.main == 0 || !(is_sound || tombstone || value.is_empty()) {
        return Err(schema::malformed(REV, "pair", key));
    }
    let old = index::newest(staged, &pair.key, i64::MAX)?;
    let is_merged = old.is_some_and(|old| supersede(staged, &pair.key, old, rev));
    let create_revision = pair.create_revision;
    let version = pair.version;
    let lease = pair.lease;
    let meta =
        KeyMeta { rev, create_revision, version, lease, tombstone, pair_bytes: pair.encoded_len() };
    if lease != 0 && !tombstone {
        staged.put(LEASE_KEY, schema::attachment_key(lease, &pair.key), Bytes::new());
    }
    staged.put(REV, meta.rev_key(), value);
    staged.put(IDX, schema::index_key(schema::index_prefix(&pair.key), rev.main), meta.encode());
    Ok((rev, is_merged))
}

fn supersede(staged: &mut Staged, key: &[u8], old: KeyMeta, by: Rev) -> bool {
    if old.lease != 0 {
        staged.delete(LEASE_KEY, schema::attachment_key(old.lease, key));
    }
    // The index has room for one change of a key in a revision.
    if old.rev.main == by.main {
        staged.delete(REV, old.rev_key());
    }
    old.rev.main == by.main
}

/// Grants the lease in a row of [`Bucket::Lease`].
pub(crate) fn load_lease(
    staged: &mut Staged,
    key: &[u8],
    value: &[u8],
    keeps_owner: bool,
) -> Result<(), Error> {
    let malformed = || schema::malformed(LEASE, "lease", key);
    let LeaseRow { id, ttl, owner } = LeaseRow::decode(value).map_err(|_| malformed())?;
    let request = pb::LeaseGrantRequest { ttl, id };
    check::lease_grant(&request).map_err(|_| malformed())?;
    let owner = if keeps_owner { owner } else { 0 };
    split(lease::grant(staged, request, owner))?.map(drop).map_err(|_| malformed())
}

#[cfg(test)]
mod tests {
    use quorate_engine::MemoryEngine;
    use quorate_etcd_proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn a_loader_commits_whenever_it_holds_enough() {
        let mut loader = Loader::open(Box::new(MemoryEngine::new())).unwrap();
        let value = vec![7; LOADER_BYTES_MAX / 4];
        let held = [2, 3, 4, 5, 6].map(|mod_revision| {
            let pair = KeyValue {
                key: "k".into(),
                value: value.clone().into(),
                mod_revision,
                version: 1,
                ..KeyValue::default()
            };
            loader.put(Bucket::Key, &revision_bytes(mod_revision), &pair.encode_to_vec()).unwrap();
            loader.staged.bytes() / value.len()
        });
        assert_eq!(held, [1, 2, 3, 0, 1]);
    }
}
