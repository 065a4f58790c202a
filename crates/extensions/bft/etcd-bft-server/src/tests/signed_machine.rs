//! The state machine's rules and limits for signed requests.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quorate_engine::{Carry, ReplicatedRows, Table, assert_carried, protections};
use quorate_etcd_disk::backup::{Export, Provenance};
use quorate_etcd_kv::{
    Command,
    auth::{AuthChange, ROOT},
};
use quorate_etcd_proto::{authpb::User, etcdserverpb as pb};
use quorate_etcd_signed::wire::{
    Action, Ask, Confirmation, DEADLINE_MS_MAX, ENVELOPE_OPERATIONS_MAX, Envelope, Operations,
    STREAM_SESSION_BYTES, SettingOperation, Statement, Submission, View, WatchStart,
};
use quorate_keys::signing::UserKeys;
use quorate_random::SplitMix64;
use quorate_vfs::MemoryVfs;

use super::{
    apply,
    cluster::keys,
    empty_machine, finalized,
    level::{agreed, retention, vote},
    put, request,
};
use crate::{
    fuzz::signed_messages,
    outcomes::{AWAITED_MAX, BlockState, ORIGIN_RESULTS_MAX, Outcomes},
    request::{Announcement, Request},
    state::{
        BLOCK_FORGERIES_MAX, Certificates, Executed, Layers, Machine, Outcome, REPLICATED, Step,
        Trust,
    },
};

const GENESIS: [u8; 32] = [7; 32];
const HONEST: u64 = 1;
const LIAR: u64 = 4;

fn user(name: &str) -> UserKeys {
    UserKeys::for_tests("etcd-cluster", name, name == "admin").unwrap()
}

fn trusting(mut machine: Machine) -> Machine {
    machine.trust(Trust { genesis: GENESIS, certificates: Certificates::new(&keys("a")) }, false);
    machine
}

fn statement(signer: &UserKeys, session: u8, deadline_ms: u64, actions: Vec<Action>) -> Statement {
    let list = actions.into_iter().map(Action::into_bytes).collect();
    Statement {
        certificate: Bytes::copy_from_slice(signer.certificate.as_bytes()),
        genesis: GENESIS.to_vec().into(),
        session: vec![session; 16].into(),
        sequence: 1,
        deadline_ms,
        operations: Operations { list }.encode_to_vec().into(),
    }
}

fn ordered(envelope: &Envelope) -> Request {
    Request::Signed(envelope.encode_to_vec().into())
}

fn signed(signer: &UserKeys, session: u8, deadline_ms: u64, actions: Vec<Action>) -> Request {
    ordered(&statement(signer, session, deadline_ms, actions).seal(signer).unwrap())
}

/// An administrator's put for the cluster of `genesis`.
pub(super) fn signed_put(
    genesis: [u8; 32],
    session: u8,
    deadline_ms: u64,
    put: pb::PutRequest,
) -> Request {
    let signer = user("admin");
    let statement = statement(&signer, session, deadline_ms, vec![action(Command::Put(put))]);
    ordered(&Statement { genesis: genesis.to_vec().into(), ..statement }.seal(&signer).unwrap())
}

fn put_of(key: &str) -> Command {
    Command::Put(pb::PutRequest { key: key.to_owned().into(), ..Default::default() })
}

fn action(command: impl Into<Command>) -> Action {
    Action::Command(command.into().encode())
}

fn adoption(signer: &str) -> Request {
    signed(&user(signer), 0, 0, vec![Action::RequireSignatures(())])
}

/// A cluster that requires signatures. `ann` has the role root.
fn adopted() -> Machine {
    let mut actions = vec![action(AuthChange::RoleAdd(ROOT.into()))];
    for name in [ROOT, "ann"] {
        let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: ROOT.into() };
        actions.push(action(AuthChange::UserAdd(User { name: name.into(), ..User::default() })));
        actions.push(action(AuthChange::UserGrantRole(grant)));
    }
    actions.push(action(AuthChange::Enable(true)));
    let mut machine = trusting(empty_machine());
    apply(&mut machine, HONEST, 0, &[adoption("admin"), signed(&user("admin"), 1, 0, actions)]);
    for member in 1..=4 {
        let announcement = Announcement { client_urls: vec![], quota_bytes: u64::MAX };
        apply(&mut machine, member, 0, &[Request::Announce(announcement)]);
    }
    assert!(machine.requires_signatures() && machine.reader().unwrap().auth().is_enabled());
    machine
}

#[test]
fn signed_requests_change_nothing_before_the_adoption() {
    let mut machine = trusting(empty_machine());
    let early = signed(&user("admin"), 0, 0, vec![action(put_of("k"))]);
    apply(&mut machine, LIAR, 0, &[early, adoption("ann"), Request::View([0; 32])]);
    assert_eq!(machine.checkpoint(1).unwrap(), empty_machine().checkpoint(1).unwrap());
    let output = apply(&mut machine, HONEST, 0, &[put("k", "", 0), adoption("admin")]);
    assert!(output.skipped.is_empty() && machine.keys == 1);
    let output = apply(&mut machine, HONEST, 0, &[put("l", "", 0), Request::Renew(vec![1])]);
    assert_eq!((output.skipped, machine.keys), ([((HONEST, "unsigned"), 2)].into(), 1));
}

#[test]
fn signed_setting_is_replicated_only_at_the_feature_level_and_no_vote_undoes_it() {
    let change = |signer: &str, session, deadline_ms, value| {
        let signer = user(signer);
        let list =
            vec![SettingOperation { change: Some(retention(0, value)) }.encode_to_vec().into()];
        let operations = Operations { list }.encode_to_vec().into();
        let statement =
            Statement { operations, ..statement(&signer, session, deadline_ms, vec![]) };
        ordered(&statement.seal(&signer).unwrap())
    };
    let mut below = adopted();
    apply(&mut below, HONEST, 0, &[change("admin", 2, 9, "revision 9")]);
    assert_eq!(agreed(&below), None);

    let machine = &mut finalized(adopted());
    vote(machine, HONEST, 0, "revision 7");
    vote(machine, 2, 0, "revision 7");
    assert_eq!(agreed(machine), Some((1, "revision 7".into())), "it is from below the level");
    apply(machine, HONEST, 0, &[change("admin", 2, 9, "revision 9")]);
    apply(machine, LIAR, 0, &[change("admin", 3, 8, "revision 8"), change("ann", 4, 10, "")]);
    vote(machine, HONEST, 2, "revision 1");
    vote(machine, LIAR, 2, "revision 1");
    assert_eq!(agreed(machine), Some((2, "revision 9".into())));
}

#[test]
fn statement_of_an_earlier_cluster_with_the_same_genesis_stops_counting_at_the_feature_level() {
    let runs = |machine: &mut Machine, genesis, session| {
        let put = pb::PutRequest { key: "k".into(), ..Default::default() };
        apply(machine, LIAR, 0, &[signed_put(genesis, session, 0, put)]).skipped.is_empty()
    };
    assert!(runs(&mut finalized(adopted()), GENESIS, 2), "its genesis has a nonce");
    let mut machine = adopted();
    machine.require_nonce();
    assert!(runs(&mut machine, GENESIS, 2));
    let mut machine = finalized(machine);
    assert!(!runs(&mut machine, GENESIS, 3));
    let nonce = crate::state::cluster_hash(&**machine.reader().unwrap().view(), GENESIS).unwrap();
    let row = machine.reader().unwrap().view().get(Table("bft_totals"), b"nonce").unwrap();
    assert_eq!(row.as_deref(), Some(nonce.as_slice()), "release 0.6.0 stores it there");
    let mut reopened = finalized(trusting(Machine::open(machine.layers, Arc::default()).unwrap()));
    reopened.require_nonce();
    assert!(runs(&mut reopened, nonce, 4));
}

#[test]
fn disk_alarm_needs_more_full_disks_than_there_are_liars() {
    let mut machine = adopted();
    let mut announce = |member, is_full| {
        let announcement = Announcement { client_urls: vec![], quota_bytes: 0x1000_f011 };
        apply(&mut machine, member, 0, &[Request::Announce(announcement.with_disk_full(is_full))]);
        machine.disk_alarms(4).iter().map(|alarm| alarm.member_id).collect::<Vec<_>>()
    };
    assert!(announce(LIAR, true).is_empty() && announce(LIAR, true).is_empty());
    assert_eq!(announce(HONEST, true), [HONEST, LIAR]);
    assert!(announce(HONEST, false).is_empty());
}

/// Members of 0.2.0 skip padding as unknown, and run the put.
#[test]
fn disk_alarm_and_padding_do_not_change_how_blocks_are_applied() {
    let put = signed(&user("ann"), 2, 0, vec![action(put_of("k"))]);
    let [padded, skipped] = [Request::Padding(9), Request::Command(Bytes::new())].map(|filler| {
        let mut machine = adopted();
        for member in 1..=4 {
            let full = Announcement { client_urls: vec![], quota_bytes: 1 << 30 };
            apply(&mut machine, member, 0, &[Request::Announce(full.with_disk_full(true))]);
        }
        apply(&mut machine, HONEST, 0, &[filler, put.clone()]);
        assert_eq!(machine.keys, 1);
        machine.checkpoint(1).unwrap()
    });
    assert_eq!(padded, skipped);
}

#[test]
fn envelope_of_a_watchs_stream_takes_no_session() {
    let mut machine = adopted();
    let ann = user("ann");
    let watch = statement(&ann, 2, 0, vec![Action::Watch(WatchStart::default())]);
    let watch = Statement { session: vec![2; STREAM_SESSION_BYTES].into(), ..watch };
    let output = apply(&mut machine, LIAR, 0, &[ordered(&watch.seal(&ann).unwrap())]);
    assert!(output.executed.is_empty());
    assert_eq!(output.skipped, [((LIAR, "request"), 1)].into());
}

/// The transactions of an envelope share the bytes that apply reads for replies.
#[tokio::test]
async fn transaction_beyond_its_share_of_the_reply_is_answered() {
    use pb::request_op::Request::{RequestPut, RequestRange};
    let txn = |value_bytes, reads| {
        let value = vec![7; value_bytes].into();
        let put = RequestPut(pb::PutRequest { key: "k".into(), value, ..Default::default() });
        let get = RequestRange(pb::RangeRequest { key: "k".into(), ..Default::default() });
        let requests = [vec![put], vec![get; reads]].concat().into_iter();
        let success = requests.map(|it| pb::RequestOp { request: Some(it) }).collect();
        action(Command::Txn(pb::TxnRequest { success, ..Default::default() }))
    };
    let actions = [vec![txn(100_000, 20)], vec![txn(1, 1); 63]].concat();
    let mut machine = adopted();
    let request = signed(&user("ann"), 2, 0, actions);
    let executed = apply(&mut machine, HONEST, 0, &[request]).executed.remove(0);
    let first = &executed.statement.as_ref().unwrap().1[0];
    assert!(matches!(first, Step::Done(Ok(Outcome::Reply(quorate_etcd_kv::Reply::Cut(_))))));

    let reader = machine.reader().unwrap();
    let state = BlockState { reader, clock_ms: 0, members: vec![], requires_signatures: true };
    let kept = Arc::new((executed, Arc::new(state)));
    let member = super::cluster::node("a", &Arc::new(MemoryVfs::new()), &Arc::default());
    let body = crate::signed::answers::body(&member.handle(), &kept, usize::MAX).await;
    let answers = quorate_etcd_signed::wire::Answers::decode(body.unwrap().unwrap()).unwrap();
    assert_eq!(answers.list[0].response.len() / 100_000, 20, "{}", answers.list[0].error);
}

#[test]
fn automatic_compaction_needs_an_honest_member() {
    let mut machine = adopted();
    apply(&mut machine, HONEST, 0, &[signed(&user("ann"), 2, 0, vec![action(put_of("k")); 9])]);
    let compacted = [(LIAR, 9), (HONEST, 3), (2, 5)].map(|(member, revision)| {
        let compaction = Command::Compaction(pb::CompactionRequest { revision, physical: false });
        apply(&mut machine, member, 0, &[request(&compaction)]);
        machine.reader().unwrap().compact_revision()
    });
    assert_eq!(compacted, [-1, 3, 5]);
}

#[test]
fn forgeries_deadlines_and_envelopes_are_bounded() {
    let mut machine = adopted();
    let ann = user("ann");
    let unsigned = statement(&ann, 2, 0, vec![]).encode_to_vec().into();
    let forged = ordered(&Envelope { statement: unsigned, signature: vec![0; 64] });
    let skipped = apply(&mut machine, LIAR, 0, &vec![forged; BLOCK_FORGERIES_MAX + 1]).skipped;
    let counts = [((LIAR, "deferred"), 1), ((LIAR, "forged"), BLOCK_FORGERIES_MAX as u64)];
    assert_eq!(skipped, counts.into());

    let puts = |count| vec![action(put_of("k")); count];
    let output = apply(
        &mut machine,
        HONEST,
        0,
        &[
            signed(&ann, 3, DEADLINE_MS_MAX + 1, puts(1)),
            signed(&ann, 4, DEADLINE_MS_MAX, puts(ENVELOPE_OPERATIONS_MAX + 1)),
            signed(&ann, 5, DEADLINE_MS_MAX, puts(ENVELOPE_OPERATIONS_MAX)),
        ],
    );
    let applied = output.executed.iter().map(|executed| {
        let steps = &executed.statement.as_ref().unwrap().1;
        steps.iter().filter(|step| matches!(step, Step::Done(Ok(Outcome::Reply(_))))).count()
    });
    assert_eq!(applied.collect::<Vec<_>>(), [0, ENVELOPE_OPERATIONS_MAX]);
}

#[test]
fn mutated_signed_requests_and_replies_stop_no_member_and_pass_no_check() {
    let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
    let actions = vec![
        action(put_of("k")),
        Action::Range(range),
        action(AuthChange::RoleAdd("r".into())),
        Action::LeaseKeepAlive(7),
        Action::MemberRemove(LIAR),
    ];
    let statement = statement(&user("ann"), 2, 0, actions);
    let answers = signed_messages(&statement.operations).unwrap().unwrap();
    let is_ok: Vec<_> = answers.list.iter().map(|answer| answer.code == 0).collect();
    assert_eq!(is_ok, [true, true, true, true, false]);

    let envelope = statement.seal(&user("ann")).unwrap();
    let member = keys("a");
    let reply = |body: Vec<u8>| {
        let certificate = Bytes::copy_from_slice(member.certificate.as_bytes());
        let reply = Confirmation { certificate, body: body.into(), ..Default::default() };
        reply.sign(&member.key, &envelope.id(), 0).unwrap().encode_to_vec()
    };
    let valid = [
        statement.operations.to_vec(),
        statement.encode_to_vec(),
        envelope.encode_to_vec(),
        Submission { ask: Some(Ask::Order(envelope.clone())) }.encode_to_vec(),
        reply(answers.encode_to_vec()),
        reply(View { clock_ms: 7, ..Default::default() }.encode_to_vec()),
    ];
    let mut random = SplitMix64::new(1);
    for (round, mut input) in valid.into_iter().cycle().take(300).enumerate() {
        let at = random.index(input.len());
        input[at] = random.draw().to_le_bytes()[0];
        signed_messages(&input).unwrap_or_else(|error| panic!("round {round}: {error:#}"));
    }
}

#[test]
fn results_and_their_waiters_are_bounded_and_a_liar_displaces_only_its_own() {
    let outcomes = Outcomes::default();
    let reader = empty_machine().reader().unwrap();
    let state = BlockState { reader, clock_ms: 0, members: vec![], requires_signatures: true };
    let id = |number: usize| quorate_keys::signing::sha256(&[&number.to_be_bytes()]);
    let result = |number| Executed {
        id: id(number),
        origin: if number == 0 { HONEST } else { LIAR },
        deadline_ms: 0,
        statement: None,
    };
    outcomes.publish((0..ORIGIN_RESULTS_MAX + 2).map(result).collect(), &Arc::new(state));
    let is_kept = |number| outcomes.wait(id(number)).unwrap().try_recv().is_ok();
    assert_eq!([0, 0, 1, 2].map(is_kept), [true, true, false, true]);
    assert!((1..AWAITED_MAX).all(|_| outcomes.wait([0; 32]).is_ok()));
    assert!(outcomes.wait([0; 32]).is_err());
    outcomes.expire();
    assert!(outcomes.wait([0; 32]).is_ok());
}

#[test]
fn restore_keeps_the_protections_and_carries_each_kind_of_row_as_declared() {
    let mut source = adopted();
    let lost = Bytes::copy_from_slice(&user("ann").key.public_key().fingerprint());
    let grant = Command::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 60 });
    let changes = signed(&user("admin"), 2, 0, vec![Action::RevokeKey(lost), action(grant)]);
    let vote = Command::Compaction(pb::CompactionRequest { revision: 1, physical: false });
    apply(&mut source, HONEST, 0, &[changes, request(&vote)]);
    source.checkpoint(1).unwrap();
    let source = source.reader().unwrap();

    let protections = protections(REPLICATED, &**source.view()).unwrap();
    let export = Export::new(source.clone(), Provenance { protections, ..Provenance::default() });
    let disk = Arc::new(MemoryVfs::new()) as _;
    let first = super::recovery::restored(&disk, export).certified().unwrap();
    let declared = [REPLICATED, quorate_etcd_kv::REPLICATED].concat();
    // The feature level is not raised in this mode, so its row is the same in every cluster.
    let way =
        |rows: &ReplicatedRows| if rows.name == "LEVEL_ROW" { Carry::Rebuilt } else { rows.backup };
    let unchecked = assert_carried(&declared, way, &**source.view(), &*first.view).unwrap();
    assert!(REPLICATED.iter().all(|rows| !unchecked.contains(&rows.name)), "{unchecked:?}");

    let layers = Layers::new(first.view, first.digest);
    let mut machine = trusting(Machine::open(layers, Arc::default()).unwrap());
    let put_by = |name| signed(&user(name), 3, 0, vec![action(put_of(name))]);
    let output = apply(&mut machine, HONEST, 0, &[put("k", "", 0), put_by("ann"), put_by("admin")]);
    assert_eq!(output.skipped, [((HONEST, "forged"), 1), ((HONEST, "unsigned"), 1)].into());
    assert_eq!(machine.keys, 1);
}

#[test]
fn a_setting_leaves_the_state_of_a_release_that_does_not_know_it() {
    let name = quorate_etcd_kv::QUOTA_SETTING.into();
    let change = Some(quorate_etcd_kv::SettingChange { name, version: 0, value: "7".into() });
    let setting = SettingOperation { change }.encode_to_vec();
    let put = pb::PutRequest { key: "k".into(), ..Default::default() };
    let put = action(Command::Put(put)).into_bytes();
    let admin = user("admin");
    let state_after = |list: Vec<Bytes>| {
        let operations = Operations { list }.encode_to_vec().into();
        let statement = Statement { operations, ..statement(&admin, 2, 0, vec![]) };
        let adoption = signed(&admin, 1, 0, vec![Action::RequireSignatures(())]);
        let mut machine = trusting(empty_machine());
        apply(&mut machine, HONEST, 0, &[adoption, ordered(&statement.seal(&admin).unwrap())]);
        assert_eq!(machine.keys, 1);
        machine.checkpoint(1).unwrap().hash
    };
    let both = [&*put, &*setting].concat();
    assert_eq!(
        state_after(vec![setting.into(), both.into()]),
        state_after(vec![Bytes::new(), put])
    );
}
