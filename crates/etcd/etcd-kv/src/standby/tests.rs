use prost::Message;
use quorate_engine::{Durability, MemoryEngine};
use quorate_etcd_proto::{
    authpb,
    etcdserverpb::{
        self as pb,
        AlarmType::{Corrupt, Nospace},
        alarm_request::AlarmAction::{self, Activate, Deactivate},
        request_op::Request,
    },
};

use super::{alarms::SOURCE_ALARMS_MAX, *};
use crate::{
    Command, Committed, RequestError, Store,
    auth::{AuthChange, Caller},
};

const OLD: EtcdRules = EtcdRules {
    checks_nested_txns: false,
    checks_txn_puts: false,
    root_revokes_any: false,
    grants_empty_ranges: true,
    overlooks_nested_puts: true,
    alarms_replace_each_other: true,
};
const NEW: EtcdRules = EtcdRules {
    checks_nested_txns: true,
    checks_txn_puts: true,
    root_revokes_any: true,
    grants_empty_ranges: false,
    overlooks_nested_puts: false,
    alarms_replace_each_other: false,
};

struct Standby {
    store: Store,
    rules: Option<EtcdRules>,
}

impl Standby {
    fn unused(rules: Option<EtcdRules>) -> Self {
        Self { store: Store::open(Box::new(MemoryEngine::new())).unwrap(), rules }
    }

    fn new(rules: Option<EtcdRules>) -> Self {
        let mut standby = Self::unused(rules);
        standby.apply(StandbyChange::Begin("etcd".into())).unwrap();
        standby
    }

    /// With authentication on, and the user `ann`, who may only write the key `a`.
    fn with_users(rules: EtcdRules) -> Self {
        let mut standby = Self::new(Some(rules));
        for name in ["root", "ann"] {
            let user = authpb::User { name: name.into(), ..<_>::default() };
            let role = pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
            standby.follow(AuthChange::UserAdd(user));
            standby.follow(AuthChange::RoleAdd(name.into()));
            standby.follow(AuthChange::UserGrantRole(role));
        }
        standby.follow(grant("a", ""));
        standby.follow(AuthChange::Enable(true));
        standby
    }

    fn apply(&mut self, command: impl Into<Command>) -> Result<(), RequestError> {
        let index = self.store.applied().index + 1;
        let command = command.into().encode();
        let entry = Committed { index, term: 1, command: Some(&command), reply_bytes_max: 0 };
        self.store.apply(&[entry], Durability::Relaxed).unwrap().replies.remove(0).map(drop)
    }

    fn record(&self) -> StandbyRecord {
        self.store.reader().standby().unwrap().unwrap()
    }

    fn batch(&self, commands: &[Command]) -> FollowedBatch {
        let after_index = self.record().position;
        let entries = (after_index + 1..).zip(commands).map(|(index, command)| FollowedEntry {
            index,
            command: command.encode(),
            ..<_>::default()
        });
        let mut batch = FollowedBatch { source_id: 7, after_index, ..<_>::default() };
        (batch.last_index, batch.etcd_rules) = (after_index + commands.len() as u64, self.rules);
        batch.entries = entries.collect();
        batch
    }

    /// Follows one entry. Returns whether it made a revision.
    fn follow(&mut self, command: impl Into<Command>) -> bool {
        let before = self.store.revision();
        self.apply(StandbyChange::Follow(self.batch(&[command.into()]))).unwrap();
        self.store.revision() > before
    }

    fn caller(&self, user: &str) -> Caller {
        Caller { user: user.into(), revision: self.store.reader().auth().revision() }
    }

    fn follow_as(&mut self, user: &str, command: Command) -> bool {
        self.follow(Command::By(self.caller(user), command.into()))
    }
}

fn put_request(key: &'static str) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), ..<_>::default() }
}

fn put(key: &'static str) -> Command {
    Command::Put(put_request(key))
}

fn txn_of(requests: impl IntoIterator<Item = Request>) -> pb::TxnRequest {
    let success = requests.into_iter().map(|it| pb::RequestOp { request: Some(it) }).collect();
    pb::TxnRequest { success, ..<_>::default() }
}

fn nested_put(key: &'static str) -> Command {
    Command::Txn(txn_of([Request::RequestTxn(txn_of([Request::RequestPut(put_request(key))]))]))
}

fn grant(key: &'static str, end: &'static str) -> AuthChange {
    let perm_type = authpb::permission::Type::Write.into();
    let perm = Some(authpb::Permission { perm_type, key: key.into(), range_end: end.into() });
    AuthChange::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name: "ann".into(), perm })
}

fn alarm(action: AlarmAction, kind: pb::AlarmType, member_id: u64) -> Command {
    Command::Alarm(pb::AlarmRequest { action: action.into(), member_id, alarm: kind.into() })
}

#[test]
fn only_an_unused_key_space_becomes_a_standby() {
    let mut used = Standby::unused(None);
    assert_eq!(used.store.reader().refusal_with_source(), Some(StandbyRefusal::Loading));
    used.apply(put("a")).unwrap();
    assert_eq!(used.store.reader().refusal_with_source(), Some(StandbyRefusal::NotEmpty));
    let begun = used.apply(StandbyChange::Begin("etcd".into()));
    assert_eq!(begun, Err(StandbyRefusal::NotEmpty.into()));
}

#[test]
fn clients_writes_are_refused_also_after_a_restart() {
    let mut standby = Standby::new(None);
    assert_eq!(standby.apply(put("a")), Err(StandbyRefusal::Loading.into()));
    assert!(standby.follow(put("a")));
    standby.store = Store::open(standby.store.into_engine()).unwrap();
    assert_eq!(standby.apply(put("a")), Err(StandbyRefusal::Following.into()));
}

#[test]
fn batch_counts_once_and_only_from_its_source() {
    let mut standby = Standby::new(Some(NEW));
    let batch = StandbyChange::Follow(standby.batch(&[put("a")]));
    standby.apply(batch.clone()).unwrap();
    assert_eq!(standby.apply(batch), Err(StandbyRefusal::OutOfOrder.into()));
    let foreign = FollowedBatch { source_id: 8, ..standby.batch(&[put("a")]) };
    let refused = standby.apply(StandbyChange::Follow(foreign));
    assert_eq!(refused, Err(StandbyRefusal::OtherSource.into()));
    assert_eq!(standby.store.revision(), 2);
}

#[test]
fn entry_that_only_etcd_accepts_halts_before_itself() {
    let mut standby = Standby::new(Some(NEW));
    let all = pb::DeleteRangeRequest { key: "a".into(), range_end: "\0".into(), prev_kv: false };
    let twice = txn_of([Request::RequestDeleteRange(all), Request::RequestPut(put_request("b"))]);
    let batch = standby.batch(&[put("a"), Command::Txn(twice), put("c")]);
    standby.apply(StandbyChange::Follow(batch)).unwrap();
    assert!(standby.record().halt.starts_with("entry 2 "));
    assert_eq!((standby.record().position, standby.store.revision()), (1, 2));
    let next = StandbyChange::Follow(standby.batch(&[put("c")]));
    assert_eq!(standby.apply(next), Err(StandbyRefusal::Halted.into()));
}

#[test]
fn refused_entry_halts_only_if_the_source_sends_successes() {
    let halts = [Some(NEW), None].map(|rules| {
        let mut standby = Standby::new(rules);
        standby.follow(Command::Put(pb::PutRequest { lease: 9, ..put_request("a") }));
        !standby.record().halt.is_empty()
    });
    assert_eq!(halts, [false, true]);
}

#[test]
fn permissions_are_those_of_the_release() {
    for (rules, is_lax) in [(OLD, true), (NEW, false)] {
        let mut standby = Standby::with_users(rules);
        assert!(standby.follow_as("ann", put("a")));
        assert!(!standby.follow_as("ann", put("b")) && !standby.follow(put("a")));
        assert_eq!(standby.follow_as("ann", nested_put("b")), is_lax);
        let telling = Request::RequestPut(pb::PutRequest { prev_kv: true, ..put_request("a") });
        assert_eq!(standby.follow_as("ann", Command::Txn(txn_of([telling]))), is_lax);
        let before = standby.caller("ann");
        standby.follow_as("ann", grant("b", "").into());
        assert_eq!(standby.caller("ann"), before);
        standby.follow_as("root", grant("z", "c").into());
        assert_eq!(standby.caller("ann") != before, is_lax);
    }
}

#[test]
fn permission_with_an_empty_key_grants_nothing_from_level_5() {
    let mut standby = Standby::with_users(OLD);
    standby.follow_as("root", grant("", "\0").into());
    assert_eq!(standby.store.reader().auth().permissions("ann").unwrap().len(), 2);
    assert!(standby.follow_as("ann", put("b")));
    standby.apply(Command::RaiseLevel(crate::FEATURE_LEVEL_RECOVERY)).unwrap();
    assert!(!standby.follow_as("ann", put("b")));
    standby.store = Store::open(standby.store.into_engine()).unwrap();
    assert!(!standby.follow_as("ann", put("b")));
}

#[test]
fn change_of_any_role_outdates_a_request() {
    let mut standby = Standby::with_users(NEW);
    let outdated = Command::By(standby.caller("root"), put("a").into());
    standby.follow_as("root", AuthChange::RoleAdd("other".into()).into());
    assert!(!standby.follow(outdated));
    assert!(standby.follow_as("root", put("a")));
}

#[test]
fn repeated_grant_replaces_only_the_first_permission_of_its_key() {
    let mut standby = Standby::with_users(NEW);
    for end in ["b", "b", ""] {
        standby.follow_as("root", grant("a", end).into());
    }
    assert_eq!(standby.store.reader().auth().permissions("ann").unwrap().len(), 3);
}

#[test]
fn alarms_are_those_of_the_release_and_not_the_standbys_own() {
    for (rules, is_lax) in [(OLD, true), (NEW, false)] {
        let mut standby = Standby::new(Some(rules));
        standby.follow(alarm(Activate, Corrupt, 1));
        assert!(!standby.follow(nested_put("a")) && !standby.store.reader().is_corrupt());
        standby.follow(alarm(Activate, Nospace, 1));
        standby.follow(alarm(Activate, Corrupt, 2));
        assert_eq!(standby.record().has_source_alarm(Corrupt), !is_lax);
        assert!(!standby.follow(put("a")));
        assert_eq!(standby.follow(nested_put("a")), is_lax);
        standby.follow(alarm(Deactivate, Nospace, 1));
        assert_eq!(standby.follow(put("a")), is_lax);
        standby.follow(alarm(Deactivate, Corrupt, 1));
        standby.follow(alarm(Deactivate, Corrupt, 2));
        assert!(standby.follow(put("a")));
    }
}

#[test]
fn alarms_of_a_source_are_bounded_but_each_kind_counts() {
    let mut standby = Standby::new(Some(NEW));
    let many = (0..=SOURCE_ALARMS_MAX as u64).map(|id| alarm(Activate, Nospace, id));
    let commands: Vec<_> = many.chain([alarm(Activate, Corrupt, 1)]).collect();
    standby.apply(StandbyChange::Follow(standby.batch(&commands))).unwrap();
    assert_eq!(standby.record().source_alarms.len(), SOURCE_ALARMS_MAX + 1);
    assert!(standby.record().has_source_alarm(Corrupt));
}

#[test]
fn base_continues_only_with_the_next_step_of_its_attempt() {
    let mut standby = Standby::new(Some(NEW));
    let step = |attempt, step| {
        let is_last = step == 1;
        StandbyChange::Load(BaseStep {
            source_id: 7,
            index: 9,
            attempt,
            step,
            is_last,
            ..<_>::default()
        })
    };
    standby.apply(step(1, 0)).unwrap();
    let batch = StandbyChange::Follow(standby.batch(&[put("a")]));
    for change in [step(2, 1), step(1, 2), batch] {
        assert_eq!(standby.apply(change), Err(StandbyRefusal::OutOfOrder.into()));
    }
    assert_eq!(standby.store.reader().standby_refusal(), Some(StandbyRefusal::Loading));
    standby.apply(step(1, 1)).unwrap();
    assert_eq!((standby.record().position, standby.record().is_loaded()), (9, true));
}

#[test]
fn malformed_base_halts_and_leaves_a_store_that_opens() {
    let mut standby = Standby::new(Some(NEW));
    let users = vec![BaseRow { key: "ann".into(), value: b"\xff"[..].into() }];
    let step = BaseStep { source_id: 7, index: 9, is_last: true, users, ..<_>::default() };
    standby.apply(StandbyChange::Load(step)).unwrap();
    standby.store = Store::open(standby.store.into_engine()).unwrap();
    assert!(!standby.record().is_loaded() && standby.record().halt.contains("cannot be loaded"));
}

fn unhex(line: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&line[at..at + 2], 16).unwrap();
    (0..line.len()).step_by(2).map(byte).collect()
}

/// The files hold a standby's commands, one a line, and the record that they leave. They never
/// change.
#[test]
fn stored_commands_of_level_5_replay_to_the_stored_record() {
    let mut standby = Standby::unused(None);
    for line in include_str!("../../testdata/standby/log.hex").lines() {
        let command = Command::decode(&unhex(line)).unwrap();
        assert_eq!(command.encode(), unhex(line));
        standby.apply(command).unwrap();
    }
    let stored = unhex(include_str!("../../testdata/standby/record.hex").trim());
    assert_eq!(standby.record().encode_to_vec(), stored);
    assert_eq!((standby.record().position, standby.store.revision()), (14, 7));
}

#[test]
fn leases_keep_their_owners_from_the_level_of_tenants_on() {
    let ann = crate::lessor::lease_owner("ann");
    let grant = Command::LeaseGrant(pb::LeaseGrantRequest { ttl: 9, id: 2 });
    // The lease 1, with a time to live of 9 and the owner 5.
    let row = BaseRow { key: "1".into(), value: b"\x08\x01\x10\x09\xa0\x06\x05"[..].into() };
    for (level, owners) in [(6, [0, 0]), (7, [5, ann])] {
        let mut standby = Standby::new(None);
        standby.apply(Command::RaiseLevel(level)).unwrap();
        let leases = vec![row.clone()];
        let base = BaseStep { source_id: 7, index: 1, is_last: true, leases, ..<_>::default() };
        standby.apply(StandbyChange::Load(base)).unwrap();
        standby.follow_as("ann", grant.clone());
        let reader = standby.store.reader();
        assert_eq!([1, 2].map(|id| reader.lease(id).unwrap().unwrap().owner), owners);
    }
}
