//! The declarations of the key space's rows, against a backup, the feed and a standby.

use std::num::NonZeroU64;

use quorate_engine::{Batch, Carry, ReplicatedRows, Table, assert_carried};
use quorate_etcd_kv::{
    COMMAND_VERSION, FEATURE_LEVEL_TENANTS, MemberDirectories, MemberDirectory, MemberInfo,
    QUOTA_SETTING, REPLICATED, SettingChange, StoreChange, StoreCommand, StoreFounding,
    feed::{FeedBuffer, FeedEntry, FeedPosition, FeedSource},
    standby::{Advance, FollowedBatch, FollowedEntry, Takeover, TakeoverStage},
};
use quorate_etcd_proto::authpb::User;

use super::*;

const BUMP: u64 = 100;

fn take_over(standby: &mut KeySpace) {
    let to = Takeover { stage: TakeoverStage::Serving.into(), ..Takeover::default() };
    assert!(standby.apply(StandbyChange::Advance(Advance {
        to,
        raise_revision: BUMP,
        ..<_>::default()
    })));
}

/// A former standby, with the rows that no command of the key space writes.
fn source() -> KeySpace {
    let mut first = KeySpace::new();
    first.put("k", "v");
    let mut source = KeySpace::standby();
    source.load(source.steps_from(&first).unwrap());
    take_over(&mut source);
    let mut batch = Batch::new();
    for key in ["chain", "signing_keys", "protection/mode/key"] {
        batch.put(Table("meta"), key, "value");
    }
    batch.put(Table("auth"), "quorate/tikv-auth", [1]);
    let mut engine = source.0.into_engine();
    engine.commit(batch, Durability::Relaxed).unwrap();
    KeySpace(Store::open(engine).unwrap())
}

/// Writes rows of the other kinds, and returns the feed of that.
fn change(source: &mut KeySpace) -> Vec<FeedEntry> {
    let bootstrap = StoreFounding { cluster_id: 1, nonce: 1, members: vec![1] };
    let members = vec![MemberDirectory { member: 1, directory: 1 }];
    let action = pb::alarm_request::AlarmAction::Activate.into();
    let commands = [
        Command::RaiseLevel(COMMAND_VERSION),
        Command::MemberInfo(MemberInfo {
            id: 1,
            peer_urls: vec!["http://a:1".into()],
            ..<_>::default()
        }),
        Command::MemberDirectories(MemberDirectories { members }),
        Command::Stores(StoreCommand { change: Some(StoreChange::Found(bootstrap)) }),
        Command::Setting(SettingChange {
            name: QUOTA_SETTING.into(),
            version: 0,
            value: "7".into(),
        }),
        Command::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 60 }),
        Command::Put(pb::PutRequest { key: "leased".into(), lease: 7, ..<_>::default() }),
        AuthChange::RoleAdd("role".into()).into(),
        AuthChange::UserAdd(User { name: "user".into(), ..User::default() }).into(),
        Command::Alarm(pb::AlarmRequest {
            action,
            member_id: 1,
            alarm: pb::AlarmType::Corrupt.into(),
        }),
    ];
    let start = FeedPosition::of(&source.0.reader());
    let mut feed = FeedBuffer::new(start, 1 << 20);
    feed.start();
    for (index, command) in (start.index + 1..).zip(commands.map(|it| it.encode())) {
        let entry = Committed { index, term: 1, command: Some(&command), reply_bytes_max: 0 };
        let output = source.0.apply(&[entry], Durability::Relaxed).unwrap();
        let source = FeedSource { id: index, time_ms: Some(1) };
        feed.record([(entry, source)].into_iter(), &output, COMMAND_VERSION, 0);
    }
    feed.read(start, usize::MAX).unwrap().into_batch().unwrap().entries
}

fn loaded_backup(source: &KeySpace) -> KeySpace {
    let file = tempfile::NamedTempFile::new().unwrap();
    Export::new(source.0.reader(), Provenance::default()).write_to(&mut file.as_file()).unwrap();
    let database = Database::open(&RealVfs, file.path()).unwrap();
    KeySpace(database.load(Box::new(MemoryEngine::new())).unwrap())
}

fn restored(loaded: KeySpace) -> KeySpace {
    let mut loader = Loader::open(loaded.0.into_engine()).unwrap();
    loader.bump(NonZeroU64::new(BUMP).unwrap()).unwrap();
    KeySpace(loader.finish(Applied { index: 1, term: 1 }).unwrap())
}

#[track_caller]
fn check(way: fn(&ReplicatedRows) -> Carry, source: &KeySpace, target: &KeySpace) {
    let [source, target] = [source, target].map(|it| it.0.reader());
    let unchecked = assert_carried(REPLICATED, way, &**source.view(), &**target.view()).unwrap();
    assert_eq!(unchecked, ["SITE_ROWS"], "give the source a row of each new kind");
    assert!(target.revision() > source.revision());
    assert!(target.auth().revision() > source.auth().revision());
}

#[test]
fn backup_carries_each_kind_of_row_as_declared() {
    let mut source = source();
    change(&mut source);
    check(|rows| rows.backup, &source, &restored(loaded_backup(&source)));
}

#[test]
fn base_and_feed_carry_each_kind_of_row_as_declared() {
    let mut source = source();
    let mut base = loaded_backup(&source);
    for entry in change(&mut source) {
        let command = Command::decode(&entry.command).unwrap();
        assert!(base.apply(entry.setting.map_or(command, Command::Setting)));
    }
    check(|rows| rows.archive, &source, &restored(base));
}

#[test]
fn standby_carries_each_kind_of_row_as_declared() {
    let mut source = source();
    let mut following = KeySpace::standby();
    following.load(following.steps_from(&source).unwrap());
    let after_index = source.0.applied().index;
    let followed = |FeedEntry { index, time_ms, revision, command, .. }| FollowedEntry {
        index,
        time_ms,
        revision,
        command,
    };
    let entries = change(&mut source).into_iter().map(followed).collect();
    let last_index = source.0.applied().index;
    let batch = FollowedBatch { source_id: 1, after_index, last_index, entries, ..<_>::default() };
    assert!(following.apply(StandbyChange::Follow(batch)));
    let mut late = KeySpace::standby();
    late.load(late.steps_from(&source).unwrap());
    for mut standby in [following, late] {
        take_over(&mut standby);
        check(|rows| rows.standby, &source, &standby);
    }
}

/// Below that level, a member of release 0.4.0 may apply the same batch.
#[test]
fn standby_follows_the_changes_of_tenants_only_at_their_level() {
    for level in [FEATURE_LEVEL_TENANTS - 1, FEATURE_LEVEL_TENANTS] {
        let mut standby = KeySpace::standby();
        assert!(standby.apply(Command::RaiseLevel(level)));
        let command = Command::from(AuthChange::TikvAuth(true)).encode();
        let entries = vec![FollowedEntry { index: 1, command, ..<_>::default() }];
        let batch = FollowedBatch { source_id: 1, last_index: 1, entries, ..<_>::default() };
        assert!(standby.apply(StandbyChange::Follow(batch)));
        let reader = standby.0.reader();
        let has_level = level == FEATURE_LEVEL_TENANTS;
        assert_eq!(reader.auth().tenants().tikv_auth(), has_level);
        assert_eq!(reader.standby().unwrap().unwrap().halt.is_empty(), has_level);
    }
}

#[test]
fn dropped_protections_are_in_no_later_backup() {
    let mut loader = Loader::open(loaded_backup(&source()).0.into_engine()).unwrap();
    loader.drop_protections().unwrap();
    let plain = KeySpace(loader.finish(Applied::default()).unwrap());
    assert!(loaded_backup(&plain).0.reader().protections().unwrap().is_empty());
}
