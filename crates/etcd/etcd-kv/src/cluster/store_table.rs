//! The store table: which member has which store of regions, and which stores joined by themselves.
//!
//! It is one row of `meta`, so snapshots between members carry it, while revisions, watches, hashes
//! and backups do not see it. Every change is idempotent, since a member repeats a proposal whose
//! outcome it does not learn.

use bytes::Bytes;
use prost::Message as _;
use quorate_engine::{Staged, View};

use super::member_info;
use crate::{
    Error, FEATURE_LEVEL_RECOVERY, FEATURE_LEVEL_STORES,
    schema::{self, META},
};

const KEY: &[u8] = schema::STORES_ROW.prefix;

/// The maximum number of stores that are not members. Every store has connections and threads for
/// every other.
pub const JOINED_STORES_MAX: usize = 64;

/// The maximum number of retired stores whose last start is remembered. The lowest ids are
/// forgotten first.
const RETIRED_STARTS_MAX: usize = 256;

/// The stores of a cluster.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct StoreTable {
    /// The cluster's id when the stores were bootstrapped. TiKV's clients see it.
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    /// A random number that distinguishes these stores from those of another bootstrap, such as the
    /// one before a restore, which may have the same cluster id.
    #[prost(uint64, tag = "2")]
    pub nonce: u64,
    /// The stores that begin with the first regions. Some may be retired by now.
    #[prost(uint32, repeated, tag = "3")]
    pub initial_members: Vec<u32>,
    /// The highest id allocated. A lower one that is not in `stores` is retired.
    #[prost(uint32, tag = "4")]
    pub last_id: u32,
    /// The stores that are not retired, by ascending id. A member has one at most.
    #[prost(message, repeated, tag = "5")]
    pub stores: Vec<StoreRow>,
    /// The stores in `stores` that are not members.
    #[prost(message, repeated, tag = "6")]
    pub joined: Vec<JoinedStore>,
    /// The last start of each store, retired ones too, by ascending id. From feature level 5 on.
    #[prost(message, repeated, tag = "7")]
    pub starts: Vec<StoreStart>,
}

/// A start of a store. Its directory has the same number, unless that is an old copy.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct StoreStart {
    /// The store's id.
    #[prost(uint32, tag = "1")]
    pub store: u32,
    /// Higher than that of any earlier start.
    #[prost(uint64, tag = "2")]
    pub number: u64,
}

impl StoreStart {
    /// The mark of a store that was drained, or given up by a recovery. It makes every copy of the
    /// store's files an old one, so that the store does not return.
    pub fn written_off(store: u32) -> Self {
        Self { store, number: u64::MAX }
    }
}

/// The transfer of a store to the member that has its files.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct StoreAdoption {
    /// The store's id.
    #[prost(uint32, tag = "1")]
    pub store: u32,
    /// The member that gets it.
    #[prost(uint64, tag = "2")]
    pub member: u64,
    /// The member that has it now; 0 if it is retired. A late repetition thus has no effect.
    #[prost(uint64, tag = "3")]
    pub from: u64,
}

/// A store that is not a member.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct JoinedStore {
    /// Its id; 0 in a command.
    #[prost(uint32, tag = "1")]
    pub id: u32,
    /// The random number generated for its directory before it joined.
    #[prost(uint64, tag = "2")]
    pub directory: u64,
    /// The URL at which the other stores reach it.
    #[prost(string, tag = "3")]
    pub peer_url: String,
}

/// One store.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct StoreRow {
    /// Its id, from 1.
    #[prost(uint32, tag = "1")]
    pub id: u32,
    /// The member that runs it; 0 for a [`JoinedStore`].
    #[prost(uint64, tag = "2")]
    pub member: u64,
    /// Its directory was created. A store votes only after this is committed.
    #[prost(bool, tag = "3")]
    pub is_created: bool,
}

/// A command for the store table.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct StoreCommand {
    /// The change to apply.
    #[prost(oneof = "StoreChange", tags = "1, 2, 3, 4, 5, 6, 7")]
    pub change: Option<StoreChange>,
}

/// A change of the store table.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum StoreChange {
    /// Creates the table, unless it exists.
    #[prost(message, tag = "1")]
    Found(StoreFounding),
    /// Gives this member a store, unless it has one or was removed.
    #[prost(uint64, tag = "2")]
    Register(u64),
    /// Records that this store's directory exists.
    #[prost(uint32, tag = "3")]
    Created(u32),
    /// Retires this store, which is lost or drained, unless no other store was created.
    #[prost(uint32, tag = "4")]
    Lost(u32),
    /// Gives this directory a store, unless the table is full. One that has a store gets this URL.
    #[prost(message, tag = "5")]
    Join(JoinedStore),
    /// Gives a store to a member that was not removed, and retires the one that it had.
    #[prost(message, tag = "6")]
    Adopt(StoreAdoption),
    /// Records a store's start, unless a later one is known.
    #[prost(message, tag = "7")]
    Started(StoreStart),
}

impl StoreCommand {
    /// The first feature level that has this command.
    pub(crate) fn version(&self) -> u8 {
        let is_later = matches!(self.change, Some(StoreChange::Adopt(_) | StoreChange::Started(_)));
        if is_later { FEATURE_LEVEL_RECOVERY } else { FEATURE_LEVEL_STORES }
    }
}

/// The initial contents of a store table.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct StoreFounding {
    /// See [`StoreTable::cluster_id`].
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    /// See [`StoreTable::nonce`].
    #[prost(uint64, tag = "2")]
    pub nonce: u64,
    /// The members that get the initial stores.
    #[prost(uint64, repeated, tag = "3")]
    pub members: Vec<u64>,
}

impl StoreTable {
    /// The store of `member`.
    pub fn of_member(&self, member: u64) -> Option<&StoreRow> {
        self.stores.iter().find(|row| row.member == member)
    }

    /// The store with this id, unless it is retired.
    pub fn store(&self, id: u32) -> Option<&StoreRow> {
        self.stores.iter().find(|row| row.id == id)
    }

    /// Whether a store other than `id` can hold regions.
    pub fn has_data_beside(&self, id: u32) -> bool {
        self.stores.iter().any(|row| row.id != id && row.is_created)
    }

    /// The joined store that this directory holds.
    pub fn of_directory(&self, directory: u64) -> Option<&JoinedStore> {
        self.joined.iter().find(|store| store.directory == directory)
    }

    /// The number of the store's last start; 0 if none is known.
    pub fn last_start(&self, store: u32) -> u64 {
        self.starts.iter().find(|start| start.store == store).map_or(0, |start| start.number)
    }

    /// The change that must be committed before `successor` replaces `member` in its directory, so
    /// that the store there is not retired with it. `None`: it has no store, or `level` is too low.
    pub fn handover(&self, level: u8, member: u64, successor: u64) -> Option<StoreChange> {
        let row = self.of_member(member).filter(|_| level >= FEATURE_LEVEL_RECOVERY)?;
        Some(StoreChange::Adopt(StoreAdoption { store: row.id, member: successor, from: member }))
    }

    /// The table after `change`; `None` if that no longer fits, and has no effect. `is_gone` says
    /// whether a member was removed.
    pub fn changed<E>(
        table: Option<Self>,
        change: &StoreChange,
        is_gone: impl Fn(u64) -> Result<bool, E>,
    ) -> Result<Option<Self>, E> {
        Ok(match (table, change) {
            (None, StoreChange::Found(StoreFounding { cluster_id, nonce, members })) => {
                let mut table = Self { cluster_id: *cluster_id, nonce: *nonce, ..Self::default() };
                for member in members {
                    if !is_gone(*member)? {
                        table.register(*member);
                    }
                }
                table.initial_members = table.stores.iter().map(|row| row.id).collect();
                (!table.initial_members.is_empty()).then_some(table)
            }
            (Some(mut table), StoreChange::Register(member)) => {
                table.register(*member);
                (!is_gone(*member)?).then_some(table)
            }
            (Some(mut table), StoreChange::Created(id)) => {
                table.stores.iter_mut().for_each(|row| row.is_created |= row.id == *id);
                Some(table)
            }
            (Some(mut table), StoreChange::Lost(id)) => {
                table.stores.retain(|row| row.id != *id);
                table.joined.retain(|store| store.id != *id);
                table.has_data_beside(*id).then_some(table)
            }
            (Some(mut table), StoreChange::Join(store)) => {
                table.join(store);
                Some(table)
            }
            (Some(mut table), StoreChange::Adopt(adoption)) => {
                table.adopt(*adoption);
                (!is_gone(adoption.member)?).then_some(table)
            }
            (Some(mut table), StoreChange::Started(start)) => {
                table.note_start(*start);
                Some(table)
            }
            (Some(_), StoreChange::Found(_)) | (None, _) => None,
        })
    }

    /// Retires the store of a removed member.
    pub fn retire_with(&mut self, member: u64) {
        self.stores.retain(|row| row.member != member);
    }

    fn adopt(&mut self, StoreAdoption { store, member, from }: StoreAdoption) {
        let row = self.store(store).copied();
        let fits = row.map_or(from == 0, |row| from != 0 && row.member == from);
        if fits && member != 0 && (1..=self.last_id).contains(&store) {
            self.stores.retain(|row| row.id != store && row.member != member);
            let is_created = row.is_none_or(|row| row.is_created);
            self.stores.push(StoreRow { id: store, member, is_created });
            self.stores.sort_unstable_by_key(|row| row.id);
        }
    }

    fn note_start(&mut self, start: StoreStart) {
        if start.store > self.last_id || start.number <= self.last_start(start.store) {
            return;
        }
        self.starts.retain(|known| known.store != start.store);
        self.starts.push(start);
        self.starts.sort_unstable_by_key(|known| known.store);
        let is_retired = |known: &StoreStart| self.stores.iter().all(|row| row.id != known.store);
        let retired = self.starts.iter().filter(|known| is_retired(known));
        if let Some(last) = retired.rev().nth(RETIRED_STARTS_MAX).map(|known| known.store) {
            self.starts.retain(|known| known.store > last || !is_retired(known));
        }
    }

    fn join(&mut self, store: &JoinedStore) {
        if let Some(known) = self.joined.iter_mut().find(|it| it.directory == store.directory) {
            known.peer_url.clone_from(&store.peer_url);
        } else if self.joined.len() < JOINED_STORES_MAX
            && let Some(id) = self.last_id.checked_add(1)
        {
            self.last_id = id;
            self.stores.push(StoreRow { id, member: 0, is_created: false });
            self.joined.push(JoinedStore { id, ..store.clone() });
        }
    }

    fn register(&mut self, member: u64) {
        if let (None, Some(id)) = (self.of_member(member), self.last_id.checked_add(1)) {
            self.last_id = id;
            self.stores.push(StoreRow { id, member, is_created: false });
        }
    }
}

/// The table, once the stores are bootstrapped.
pub(crate) fn read(view: &dyn View) -> Result<Option<StoreTable>, Error> {
    parse(view.get(META, KEY)?)
}

/// Applies a change, and returns whether it fits the table. Otherwise it has no effect.
pub(crate) fn apply(staged: &mut Staged, change: &StoreChange) -> Result<bool, Error> {
    let found = parse(staged.get(META, KEY)?)?;
    let table = StoreTable::changed(found, change, |id| member_info::is_gone(staged, id))?;
    if let Some(table) = &table {
        staged.put(META, KEY, table.encode_to_vec());
    }
    Ok(table.is_some())
}

/// Retires the store of a removed member.
pub(crate) fn retire(staged: &mut Staged, member: u64) -> Result<(), Error> {
    if let Some(mut table) = parse(staged.get(META, KEY)?)? {
        table.retire_with(member);
        staged.put(META, KEY, table.encode_to_vec());
    }
    Ok(())
}

fn parse(stored: Option<Bytes>) -> Result<Option<StoreTable>, Error> {
    let table = stored.map(StoreTable::decode).transpose();
    table.map_err(|_| schema::malformed(META, "store table", KEY))
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Durability, MemoryEngine};
    use quorate_etcd_proto::etcdserverpb::{AlarmRequest, AlarmType};

    use super::{StoreChange::*, *};
    use crate::{Command, Committed, MemberInfo, Store};

    fn run(store: &mut Store, command: &Command) {
        let index = store.applied().index + 1;
        let bytes = command.encode();
        let entry = Committed { index, term: 1, command: Some(&bytes), reply_bytes_max: 0 };
        let output = store.apply(&[entry], Durability::Relaxed).unwrap();
        assert!(output.replies[0].is_ok() && output.revisions.is_empty());
    }

    /// Applies each change twice, and returns the ids and members of the stores.
    fn change(store: &mut Store, changes: &[StoreChange]) -> Vec<(u32, u64)> {
        for change in changes.iter().flat_map(|change| [change, change]) {
            run(store, &Command::Stores(StoreCommand { change: Some(change.clone()) }));
        }
        let table = store.reader().store_table().unwrap().unwrap_or_default();
        table.stores.iter().map(|row| (row.id, row.member)).collect()
    }

    fn bootstrap(members: &[u64]) -> StoreChange {
        Found(StoreFounding { cluster_id: 5, nonce: 6, members: members.to_vec() })
    }

    fn empty() -> Store {
        Store::open(Box::new(MemoryEngine::new())).unwrap()
    }

    #[test]
    fn initial_members_are_fixed_once() {
        let mut store = empty();
        assert_eq!(change(&mut store, &[Register(70)]), []);
        let changes = [bootstrap(&[70, 80]), bootstrap(&[90]), Register(80), Register(90)];
        assert_eq!(change(&mut store, &changes), [(1, 70), (2, 80), (3, 90)]);
        assert_eq!(store.reader().store_table().unwrap().unwrap().initial_members, [1, 2]);
        assert_eq!(store.reader().revision(), 1);
    }

    #[test]
    fn lost_store_gets_a_new_id_unless_it_is_the_last() {
        let mut store = empty();
        let changes = [bootstrap(&[70, 80]), Created(2), Lost(2), Register(80)];
        assert_eq!(change(&mut store, &changes), [(1, 70), (2, 80)]);
        let changes = [Created(1), Lost(2), Register(80), Lost(2), Created(2)];
        assert_eq!(change(&mut store, &changes), [(1, 70), (3, 80)]);
        assert!(!store.reader().store_table().unwrap().unwrap().has_data_beside(1));
    }

    #[test]
    fn removed_member_loses_its_store() {
        let mut store = empty();
        change(&mut store, &[bootstrap(&[70, 80])]);
        let gone = MemberInfo { id: 80, is_gone: true, ..MemberInfo::default() };
        run(&mut store, &Command::MemberInfo(gone));
        assert_eq!(change(&mut store, &[Register(80), Register(90)]), [(1, 70), (3, 90)]);
    }

    #[test]
    fn store_passes_to_a_successor_and_returns_from_retirement() {
        let adopt = |store, member, from| Adopt(StoreAdoption { store, member, from });
        let mut store = empty();
        change(&mut store, &[bootstrap(&[70, 80]), Created(1), Created(2)]);
        let table = store.reader().store_table().unwrap().unwrap();
        assert_eq!([table.handover(4, 80, 81), table.handover(5, 90, 91)], [None, None]);
        change(&mut store, &[table.handover(5, 80, 81).unwrap()]);
        let gone = MemberInfo { id: 80, is_gone: true, ..MemberInfo::default() };
        run(&mut store, &Command::MemberInfo(gone));
        let unfit = [adopt(2, 80, 81), adopt(2, 90, 0), adopt(1, 90, 81), adopt(3, 90, 0)];
        assert_eq!(change(&mut store, &unfit), [(1, 70), (2, 81)]);
        assert_eq!(change(&mut store, &[Lost(1), Register(70)]), [(2, 81), (3, 70)]);
        assert_eq!(change(&mut store, &[adopt(1, 70, 0)]), [(1, 70), (2, 81)]);
        assert_eq!(Command::Stores(StoreCommand { change: Some(adopt(1, 70, 0)) }).version(), 5);
    }

    #[test]
    fn starts_only_rise_and_those_of_retired_stores_are_limited() {
        let mut table = StoreTable::default();
        for store in 1..=300 {
            table.register(store.into());
            for number in [2, 1] {
                table.note_start(StoreStart { store, number });
            }
            if store > 1 {
                table.retire_with(store.into());
            }
        }
        assert_eq!(table.starts.len(), 2 + RETIRED_STARTS_MAX);
        assert_eq!([1, 2, 299].map(|store| table.last_start(store)), [2, 0, 2]);
    }

    #[test]
    fn joined_stores_keep_their_ids_and_are_limited() {
        let join =
            |directory, url: &str| Join(JoinedStore { id: 0, directory, peer_url: url.into() });
        let mut store = empty();
        let changes =
            [bootstrap(&[70]), Created(1), join(8, "a"), join(9, "b"), join(8, "c"), Lost(3)];
        assert_eq!(change(&mut store, &changes), [(1, 70), (2, 0)]);
        let moved = JoinedStore { id: 2, directory: 8, peer_url: "c".into() };
        assert_eq!(store.reader().store_table().unwrap().unwrap().joined, [moved]);
        let many: Vec<_> = (100..200).map(|directory| join(directory, "d")).collect();
        assert_eq!(change(&mut store, &many).len(), 1 + JOINED_STORES_MAX);
    }

    #[test]
    fn space_alarm_does_not_stop_the_table() {
        let mut store = empty();
        let alarm = AlarmRequest { action: 1, member_id: 70, alarm: AlarmType::Nospace.into() };
        run(&mut store, &Command::Alarm(alarm));
        assert_eq!(change(&mut store, &[bootstrap(&[70])]), [(1, 70)]);
    }
}
