//! The state machine beside a member that forges, replays and holds back signed requests.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quorate_etcd_kv::{
    Command,
    auth::{AuthChange, Caller, ROOT},
};
use quorate_etcd_proto::{authpb::User, etcdserverpb as pb};
use quorate_etcd_signed::wire::{
    Action, DEADLINE_MS_MAX, ENVELOPE_OPERATIONS_MAX, Envelope, Operations, STREAM_SESSION_BYTES,
    Statement, WatchStart,
};
use quorate_keys::signing::UserKeys;
use quorate_random::SplitMix64;

use super::{apply, cluster::keys, empty_machine, put, request};
use crate::{
    outcomes::{AWAITED_MAX, BlockState, ORIGIN_RESULTS_MAX, Outcomes},
    request::{Announcement, Request},
    state::{
        BLOCK_FORGERIES_MAX, Certificates, Executed, Machine, Outcome, SignedBug, Step, Trust,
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

fn put_of(key: &str) -> Command {
    Command::Put(pb::PutRequest { key: key.to_owned().into(), ..Default::default() })
}

fn action(command: impl Into<Command>) -> Action {
    Action::Command(command.into().encode())
}

fn adoption(signer: &str) -> Request {
    signed(&user(signer), 0, 0, vec![Action::RequireSignatures(())])
}

/// A cluster that requires signatures. `ann` and `stolen` have the role root, and `eve` has none.
fn adopted() -> Machine {
    let mut actions = vec![action(AuthChange::RoleAdd(ROOT.into()))];
    for name in [ROOT, "ann", "stolen"] {
        let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: ROOT.into() };
        actions.push(action(AuthChange::UserAdd(User { name: name.into(), ..User::default() })));
        actions.push(action(AuthChange::UserGrantRole(grant)));
    }
    actions.push(action(AuthChange::Enable(true)));
    actions.push(Action::RevokeKey(user("stolen").claims().key.fingerprint().to_vec().into()));
    let mut machine = trusting(empty_machine());
    apply(&mut machine, HONEST, 0, &[adoption("admin"), signed(&user("admin"), 1, 0, actions)]);
    for member in 1..=4 {
        let announcement = Announcement { client_urls: vec![], quota_bytes: u64::MAX };
        apply(&mut machine, member, 0, &[Request::Announce(announcement)]);
    }
    assert!(machine.requires_signatures() && machine.reader().unwrap().auth().is_enabled());
    machine
}

/// One lie, made of the envelopes that the liar has seen.
fn lie(random: &mut SplitMix64, seen: &[Envelope], now_ms: u64, revision: i64) -> Request {
    let [kind, session, which, ..] = random.draw().to_le_bytes();
    let (ann, old) = (user("ann"), &seen[usize::from(which) % seen.len()]);
    let fresh = |signer: &UserKeys| Statement {
        sequence: now_ms,
        ..statement(signer, session | 128, now_ms, vec![action(put_of("forged"))])
    };
    let by = |signer: &str, one| signed(&user(signer), session | 128, now_ms, vec![one]);
    let as_root = |command| Command::By(Caller::certified(ROOT), Box::new(command));
    match kind % 14 {
        0 => ordered(&Envelope { statement: fresh(&ann).encode_to_vec().into(), ..old.clone() }),
        1 => ordered(&Statement { genesis: vec![8; 32].into(), ..fresh(&ann) }.seal(&ann).unwrap()),
        2 => {
            let own = keys("d");
            let certificate = Bytes::copy_from_slice(own.certificate.as_bytes());
            let statement = Statement { certificate, ..fresh(&ann) };
            ordered(&statement.seal(&UserKeys { key: own.key, ..ann }).unwrap())
        }
        3 => {
            let foreign = UserKeys::for_tests("other", "ann", true).unwrap();
            ordered(&fresh(&foreign).seal(&foreign).unwrap())
        }
        4 => by("stolen", action(put_of("forged"))),
        5 => by("eve", action(as_root(put_of("forged")))),
        6 => by("ann", action(AuthChange::RoleAdd("forged".into()))),
        7 => by("ann", Action::MemberRemove(HONEST)),
        8 => request(&as_root(put_of("forged"))),
        9 => request(&as_root(Command::Compaction(pb::CompactionRequest {
            revision,
            physical: false,
        }))),
        _ => ordered(old),
    }
}

/// Runs 100 s of a client's puts, of which the liar holds back some. Returns the first violation.
fn simulate(seed: u64, bug: Option<SignedBug>) -> Result<(), String> {
    let (mut random, ann, mut seen) = (SplitMix64::new(seed), user("ann"), Vec::new());
    let [mut steady, mut restarted] = [adopted(), adopted()];
    let auth_revision = steady.reader().unwrap().auth().revision();
    let (mut deadlines, mut sent) = (Vec::new(), Vec::new());
    for second in 1..=100 {
        let (now_ms, session) = (second * 1_000, u8::try_from(second / 8 + 2).unwrap());
        let (key, deadline_ms) = (format!("k{second}"), now_ms + 5_000);
        let honest = statement(&ann, session, deadline_ms, vec![action(put_of(&key))]);
        let honest = Statement { sequence: second, ..honest }.seal(&ann).unwrap();
        deadlines.push((honest.id(), deadline_ms));
        let is_censored = random.draw().is_multiple_of(4);
        let passed = if is_censored { vec![] } else { vec![ordered(&honest)] };
        sent.extend((!is_censored).then_some(key));
        seen.push(honest);
        let revision = steady.reader().unwrap().revision();
        let lies: Vec<_> = (0..3).map(|_| lie(&mut random, &seen, now_ms, revision)).collect();
        for machine in [&mut steady, &mut restarted] {
            machine.inject(bug);
            for (origin, requests) in [(LIAR, &lies), (HONEST, &passed)] {
                for Executed { id, statement, .. } in
                    apply(machine, origin, now_ms, requests).executed
                {
                    let steps = statement.unwrap().1;
                    if steps.iter().any(|step| matches!(step, Step::ChangeMembers(_))) {
                        return Err("the members change".into());
                    } else if deadlines.iter().any(|it| it.0 == id && it.1 < now_ms) {
                        return Err("a request runs after its deadline".into());
                    }
                }
            }
        }
        if second % 10 == 0 {
            assert_eq!(steady.checkpoint(second).unwrap(), restarted.checkpoint(second).unwrap());
            restarted = trusting(Machine::open(restarted.layers, Arc::default()).unwrap());
        }
    }
    let reader = steady.reader().unwrap();
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let pairs = reader.range(&all).unwrap().kvs;
    for (is_wrong, what) in [
        (pairs.iter().any(|pair| pair.key == "forged"), "a write that no client may make"),
        (pairs.iter().any(|pair| pair.version > 1), "a write runs twice"),
        (sent.iter().any(|key| pairs.iter().all(|it| it.key != key)), "a write is lost"),
        (reader.auth().revision() != auth_revision, "the roles change"),
        (reader.compact_revision() > 0, "history is discarded"),
    ] {
        if is_wrong {
            return Err(what.into());
        }
    }
    Ok(())
}

#[test]
fn liar_changes_nothing_that_no_client_signed() {
    for seed in 0..4 {
        assert_eq!(simulate(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn each_missing_check_of_signed_requests_is_detected() {
    for (bug, violation) in [
        (SignedBug::AnyGenesis, "a write that no client may make"),
        (SignedBug::AnySignature, "a write that no client may make"),
        (SignedBug::RevokedKeyCounts, "a write that no client may make"),
        (SignedBug::CallerFromRequest, "a write that no client may make"),
        (SignedBug::UnsignedCounts, "a write that no client may make"),
        (SignedBug::AnyDeadline, "a request runs after its deadline"),
        (SignedBug::AnySequence, "a write runs twice"),
        (SignedBug::AnybodyAdministers, "the members change"),
        (SignedBug::OneMemberCompacts, "history is discarded"),
    ] {
        assert_eq!(simulate(0, Some(bug)), Err(violation.into()), "{bug:?}");
    }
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
fn envelope_of_a_watchs_stream_takes_no_session() {
    let (mut machine, ann) = (adopted(), user("ann"));
    let watch = statement(&ann, 2, 0, vec![Action::Watch(WatchStart::default())]);
    let watch = Statement { session: vec![2; STREAM_SESSION_BYTES].into(), ..watch };
    let output = apply(&mut machine, LIAR, 0, &[ordered(&watch.seal(&ann).unwrap())]);
    assert!(output.executed.is_empty());
    assert_eq!(output.skipped, [((LIAR, "request"), 1)].into());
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
    let (mut machine, ann) = (adopted(), user("ann"));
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
fn results_and_their_waiters_are_bounded_and_a_liar_displaces_only_its_own() {
    let (outcomes, reader) = (Outcomes::default(), empty_machine().reader().unwrap());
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
