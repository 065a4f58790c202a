//! The buffer, fed by a real store.

use quorate_engine::{Durability, MemoryEngine};
use quorate_etcd_proto::etcdserverpb as pb;

use super::*;
use crate::{Command, Committed, FEATURE_LEVEL_TOKEN_KEY, Store, auth::AuthChange};

struct Member {
    store: Store,
    buffer: FeedBuffer,
    first_id: u64,
    leader_ms: Option<u64>,
}

impl Member {
    fn new(bytes_max: usize, first_id: u64) -> Self {
        let store = Store::open(Box::new(MemoryEngine::new())).unwrap();
        let mut buffer = FeedBuffer::new(FeedPosition::of(&store.reader()), bytes_max);
        buffer.start();
        Self { store, buffer, first_id, leader_ms: None }
    }

    fn apply(&mut self, term: u64, commands: &[Option<Command>]) -> FeedPosition {
        let encoded: Vec<_> = commands.iter().map(|it| it.as_ref().map(Command::encode)).collect();
        let run: Vec<_> = (self.store.applied().index + 1..)
            .zip(&encoded)
            .map(|(index, it)| Committed {
                index,
                term,
                command: it.as_deref(),
                reply_bytes_max: 0,
            })
            .collect();
        let output = self.store.apply(&run, Durability::Relaxed).unwrap();
        let source = |it: &Committed<'_>| FeedSource {
            id: self.first_id + it.index,
            time_ms: it.command.and(self.leader_ms),
        };
        let entries = run.iter().map(|it| (*it, source(it)));
        self.buffer.record(entries, &output, self.store.feature_level(), 7);
        self.buffer.head()
    }
}

fn put(lease: i64, value_bytes: usize) -> Command {
    let value = vec![1; value_bytes].into();
    Command::Put(pb::PutRequest { key: "k".into(), value, lease, ..Default::default() })
}

#[test]
fn feed_has_the_successful_changes_with_their_revisions() {
    let mut member = Member::new(1 << 20, 0);
    let start = member.buffer.head();
    let grant = Command::LeaseGrant(pb::LeaseGrantRequest { ttl: 5, id: 9 });
    let commands = [put(9, 1), grant.clone(), Command::RaiseLevel(3), put(9, 1)].map(Some);
    member.apply(1, &commands);
    let head = member.apply(2, &[None]);
    let batch = member.buffer.read(start, usize::MAX).unwrap().into_batch().unwrap();
    let entry = |index, revision, command: Command, mark| FeedEntry {
        index,
        time_ms: 7,
        revision,
        command: command.encode(),
        mark,
        setting: None,
    };
    let entries = vec![entry(2, 1, grant, 3), entry(4, 2, put(9, 1), 5)];
    assert_eq!(batch, FeedBatch { after: start, last: head, entries });
    assert_eq!(head, FeedPosition { index: 5, term: 2, revision: 2, mark: 5 });
}

fn token_key(key: &'static str) -> Command {
    AuthChange::TokenKey(key.into()).into()
}

#[test]
fn feed_has_the_position_of_the_key_for_tokens_but_not_the_key() {
    let mut member = Member::new(1 << 20, 0);
    let start = member.buffer.head();
    let by_root = Command::By(crate::auth::Caller::certified("root"), token_key("secret").into());
    let head = member.apply(1, &[Some(by_root), Some(token_key("secret"))]);
    assert_eq!(head, FeedPosition { index: 2, term: 1, revision: 1, mark: 3 });
    let slice = member.buffer.read(start, usize::MAX).unwrap();
    assert!(!slice.entries.windows(6).any(|bytes| bytes == b"secret"));
    let get =
        pb::AlarmRequest { action: pb::alarm_request::AlarmAction::Get.into(), ..<_>::default() };
    let commands: Vec<_> =
        slice.into_batch().unwrap().entries.into_iter().map(|it| it.command).collect();
    assert_eq!(commands, vec![Command::Alarm(get).encode(); 2]);
}

#[test]
fn replay_of_an_older_feed_leaves_its_key_for_tokens_out() {
    let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
    let command = token_key("archived").encode();
    let entry = Committed { index: 1, term: 1, command: Some(&command), reply_bytes_max: 0 };
    assert!(store.replay(&[entry]).unwrap().replies[0].is_ok());
    assert_eq!(store.reader().auth().token_key(), None);
}

#[test]
fn key_that_an_older_feed_may_have_is_replaced_once() {
    let mut member = Member::new(1 << 20, 0);
    let raise = Command::RaiseLevel;
    for (command, key) in [
        (token_key("old"), Some("old")),
        (raise(FEATURE_LEVEL_TOKEN_KEY - 1), Some("old")),
        (raise(FEATURE_LEVEL_TOKEN_KEY), None),
        (token_key("new"), Some("new")),
        (raise(FEATURE_LEVEL_TOKEN_KEY), Some("new")),
    ] {
        member.apply(1, &[Some(command)]);
        assert_eq!(member.store.reader().auth().token_key(), key.map(str::as_bytes));
        member.store = Store::open(member.store.into_engine()).unwrap();
        assert_eq!(member.store.reader().auth().token_key(), key.map(str::as_bytes));
        assert_eq!(member.store.reader().auth().revision(), 1);
    }
}

#[test]
fn any_member_continues_from_any_position_of_another() {
    let commands: Vec<_> = (0..60).map(|it| (it % 7 > 0).then(|| put(it % 5 / 4, 9000))).collect();
    let mut single = Member::new(1 << 20, 0);
    let mut batched = Member::new(1 << 20, 0);
    let mut positions = Vec::new();
    for (term, run) in (1..).zip(commands.chunks(20)) {
        positions.extend(run.chunks(1).map(|one| single.apply(term, one)));
        batched.apply(term, run);
    }
    for start in positions {
        let mut position = start;
        let mut entries = Vec::new();
        while position != batched.buffer.head() {
            let batch = batched.buffer.read(position, 1).unwrap().into_batch().unwrap();
            entries.extend(batch.entries);
            position = batch.last;
        }
        let whole = single.buffer.read(start, usize::MAX).unwrap().into_batch().unwrap();
        assert_eq!(entries, whole.entries);
        let revisions: Vec<_> = entries.iter().map(|entry| entry.revision).collect();
        assert_eq!(revisions, (start.revision + 1..=position.revision).collect::<Vec<_>>());
    }
}

#[test]
fn position_of_another_history_is_refused() {
    let mut member = Member::new(1 << 20, 0);
    let mut twin = Member::new(1 << 20, 1000);
    let theirs = twin.apply(1, &[Some(put(0, 1))]);
    assert_eq!(member.buffer.read(theirs, 1), Err(FeedMiss::Ahead));
    let own = member.apply(1, &[Some(put(0, 1))]);
    member.apply(1, &[Some(put(0, 1))]);
    for other in [theirs, FeedPosition { term: 2, ..own }, FeedPosition { revision: 3, ..own }] {
        assert_eq!(member.buffer.read(other, 1), Err(FeedMiss::Diverged));
    }
    assert!(member.buffer.read(FeedPosition { mark: 0, ..own }, 1).is_ok());
}

#[test]
fn full_feed_buffer_drops_its_oldest_entries() {
    let mut member = Member::new(256 << 10, 0);
    let positions: Vec<_> = (0..40).map(|_| member.apply(1, &[Some(put(0, 33 << 10))])).collect();
    assert!(member.buffer.capacity_bytes() <= 256 << 10);
    assert_eq!(member.buffer.read(positions[30], 1), Err(FeedMiss::Gone));
    assert!(member.buffer.read(positions[34], 1).is_ok());
}

#[test]
fn entry_has_its_leaders_time_and_an_empty_one_has_none() {
    let mut member = Member::new(1 << 20, 0);
    let start = member.buffer.head();
    member.apply(1, &[Some(Command::RaiseLevel(crate::FEATURE_LEVEL_RECORDS)), Some(put(0, 1))]);
    member.leader_ms = Some(5);
    let dated = member.apply(1, &[Some(put(0, 1))]);
    member.apply(2, &[None]);
    let read = |after| member.buffer.read(after, usize::MAX).unwrap();
    assert_eq!([read(start).time_ms, read(dated).time_ms], [5, 0]);
    let entries = read(start).into_batch().unwrap().entries;
    assert_eq!(entries.iter().map(|it| it.time_ms).collect::<Vec<_>>(), [7, 5]);
    assert_eq!(member.buffer.last_self_dated(), 2);
}

#[test]
fn feed_has_the_settings_that_return_at_the_positions_of_earlier_releases() {
    let change =
        |name: &str, version| SettingChange { name: name.into(), version, value: "9".into() };
    let mut member = Member::new(1 << 20, 0);
    let start = member.apply(1, &[Some(put(0, 1))]);
    let quota = change(crate::QUOTA_SETTING, 0);
    let changes = [change(crate::ARCHIVE_SETTING, 0), change(&quota.name, 4), quota.clone()];
    let head = member.apply(1, &changes.map(|it| Some(Command::Setting(it))));
    assert_eq!(head, FeedPosition { index: 4, ..start });
    let last = member.apply(1, &[Some(put(0, 1))]);
    let entries = member.buffer.read(start, usize::MAX).unwrap().into_batch().unwrap().entries;
    let found: Vec<_> = entries.iter().map(|it| (it.index, it.mark, it.setting.clone())).collect();
    assert_eq!(found, [(4, start.mark, Some(quota)), (5, last.mark, None)]);
    assert_eq!(entries[0].command, Command::Alarm(pb::AlarmRequest::default()).encode());
    assert_eq!(member.buffer.read(head, usize::MAX).unwrap().after, head);
}

#[test]
fn buffer_knows_the_entry_that_bootstraps_the_stores() {
    let founding = crate::StoreFounding { cluster_id: 1, nonce: 1, members: vec![1] };
    let change = Some(crate::StoreChange::Found(founding));
    let found = Some(Command::Stores(crate::StoreCommand { change }));
    let mut member = Member::new(1 << 20, 0);
    member.apply(1, &[None]);
    assert_eq!(member.buffer.stores_founded(), None);
    member.apply(1, &[found.clone(), found]);
    member.apply(1, &[None]);
    assert_eq!(member.buffer.stores_founded(), Some(2));
}
