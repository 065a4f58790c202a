//! A liar is named, and cannot have an honest member named.

use std::{cell::RefCell, fs, os::unix::fs::PermissionsExt, sync::Arc, time::Duration};

use quorate_etcd_kv::Command;
use quorate_etcd_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, request_op::Request};
use tokio::{sync::Semaphore, task::JoinSet};
use tonic::Code;

use super::*;
use crate::{
    DissentKind::{self, Forged, Lie, Unproved},
    DissentReporting,
    dissent::DissentLog,
    proof::{LieProof, VIEW_DISTANCE_MS_MAX, contradicts},
    quorum::{Heard, PROVABLE_BYTES_MAX, Replies},
    review::{Reviewer, Subject},
    verify_lie,
    wire::{
        Action, Answer, Answers, ENVELOPE_OPERATIONS_MAX, Envelope, Operations, REVOKED_BODY,
        Statement, view_id,
    },
};

const NONCE: Bytes = Bytes::from_static(&[7; 32]);
const MEMBERS: [u64; 4] = [LIAR, 1, 2, 3];

thread_local!(static WARNINGS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) });

fn body(code: Code, response: &str) -> Bytes {
    let response = response.to_owned().into();
    let answer = Answer { code: code.into(), response, ..Answer::default() };
    Answers { list: vec![answer] }.encode_to_vec().into()
}

fn id_of(statement: &Statement) -> RequestId {
    Envelope { statement: statement.encode_to_vec().into(), signature: Vec::new() }.id()
}

impl World {
    fn views(&self, listed: &[u64], signers: &[u64]) -> Vec<Confirmation> {
        let view = self.view(listed, 9).encode_to_vec().into();
        signers.iter().map(|&id| self.signed(id, id, &view, (view_id(&NONCE), 0))).collect()
    }

    fn reply(&self, key: u64, member: u64, body: &Bytes) -> Confirmation {
        self.signed(key, member, body, (id_of(&Statement::default()), 0))
    }

    fn proof(&self, statement: &Statement) -> LieProof {
        let truth = body(Code::Ok, "paid");
        let signed = |id, body: &Bytes| self.signed(id, id, body, (id_of(statement), 0));
        let bare = |id| Confirmation { body: Bytes::new(), ..signed(id, &truth) };
        LieProof {
            nonce: NONCE,
            views: self.views(&MEMBERS, &[1, 2, 3]),
            statement: statement.encode_to_vec().into(),
            confirmations: vec![bare(1), bare(2)],
            lie: Some(signed(LIAR, &body(Code::Ok, "unpaid"))),
            truth,
        }
    }
}

#[test]
fn proof_of_the_first_version_verifies_and_a_damaged_one_does_not() {
    let root = World::new().user.root;
    let file = include_bytes!("../../testdata/v1/lie.proof");
    let proved = verify_lie(file, &root).unwrap();
    assert_eq!((proved.member, proved.contradicted, proved.members), (LIAR, vec![1, 2], 4));
    assert!((0..file.len()).all(|end| verify_lie(&file[..end], &root).is_err()));
    assert!(verify_lie(b"QLIE\x02", &root).unwrap_err().contains("later release"));
    let swollen = [&file[..], &[0x12, 0].repeat(2_000)].concat();
    assert!(verify_lie(&swollen, &root).unwrap_err().contains("too many fields"));
}

#[test]
fn revoked_key_neither_confirms_nor_testifies() {
    use quorate_keys::signing::{RevokedKey, RootAlgorithm, RootKey, RootPublicKey};

    let world = World::new();
    let revoking = |id| {
        let root = RootKey::from_seed(RootAlgorithm::Ed25519, &[0; 32]).unwrap();
        let key = RevokedKey { cluster: "ours".into(), member: format!("m{id}"), serial: 1 };
        let revocation = root.revoke(key).unwrap().to_pem();
        let file = [root.public_key().to_pem(), revocation, world.keys(id).certificate.to_pem()];
        RootPublicKey::from_pem(&file.concat()).unwrap()
    };
    // The members do not know of the revocation, so their view lists the key.
    let signers = Signers::of(&world.view(&MEMBERS, 9), ENDPOINTS, &revoking(1)).unwrap();
    assert_eq!([1, 2].map(|id| signers.key(id).is_some()), [false, true]);
    assert_eq!(signers.needed, 2);
    let valid = world.proof(&Statement::default());
    let proof = LieProof { views: world.views(&MEMBERS, &[LIAR, 2, 3]), ..valid }.to_file();
    verify_lie(&proof, &revoking(REMOVED)).unwrap();
    assert!(verify_lie(&proof, &revoking(3)).unwrap_err().contains("is revoked"));
    assert!(verify_lie(&proof, &revoking(1)).unwrap_err().contains("signature is wrong"));
}

#[test]
fn proof_needs_every_signature_and_a_list_of_its_time() {
    let world = World::new();
    let valid = world.proof(&Statement::default());
    let with_views = |views| LieProof { views, ..valid.clone() };
    let with_third = |other| with_views(world.views(&[LIAR, 1, 2, other], &[1, 2, other]));
    let with_lie = |lie| LieProof { lie: Some(lie), ..valid.clone() };
    let confirmed_by = |ids: [u64; 2]| LieProof {
        confirmations: ids.map(|id| world.reply(id, id, &valid.truth)).to_vec(),
        ..valid.clone()
    };
    let mixed = [world.views(&MEMBERS, &[1, 2]), world.views(&[1, 2, 3], &[3])].concat();
    let late = Statement { deadline_ms: VIEW_DISTANCE_MS_MAX + 1, ..Statement::default() };
    let foreign = Statement { genesis: "other".into(), ..Statement::default() };
    for (proof, expected) in [
        (with_views(world.views(&MEMBERS, &[1, 2, 2])), "fewer than 2f+1"),
        (with_views(world.views(&MEMBERS, &[1, 2, REMOVED])), "list of members is wrong"),
        (with_views(mixed), "list of members is wrong"),
        (with_third(OTHER_CLUSTER), "list of members is wrong"),
        (with_third(OTHER_ROOT), "root"),
        (LieProof { nonce: Bytes::new(), ..valid.clone() }, "list of members is wrong"),
        (world.proof(&late), "not from the time"),
        (world.proof(&foreign), "another cluster"),
        (with_lie(world.reply(LIAR, 3, &body(Code::Ok, "unpaid"))), "did not sign"),
        (with_lie(world.signed(3, 3, &body(Code::Ok, "unpaid"), (EARLIER, 0))), "did not sign"),
        (with_lie(world.reply(3, 3, &valid.truth)), "can sign both"),
        (confirmed_by([1, 1]), "fewer than f+1"),
        (confirmed_by([1, REMOVED]), "signature is wrong"),
    ] {
        let refusal = verify_lie(&proof.to_file(), &world.user.root).unwrap_err();
        assert!(refusal.contains(expected), "{refusal}, not {expected}");
    }
}

#[test]
fn replies_that_honest_members_sign_contradict_nothing() {
    let contradicts = |one: &Bytes, other: &Bytes| contradicts(&Bytes::new(), one, other);
    let truth = body(Code::Ok, "paid");
    let created = WatchResponse { header: Some(<_>::default()), created: true, ..<_>::default() };
    for (other, is_lie) in [
        (created.encode_to_vec().into(), false),
        (REVOKED_BODY.into(), false),
        (body(Code::FailedPrecondition, ""), false),
        (truth.repeat(ENVELOPE_OPERATIONS_MAX + 1).into(), false),
        (truth.repeat(ENVELOPE_OPERATIONS_MAX).into(), true),
        (body(Code::PermissionDenied, ""), true),
    ] {
        assert_eq!([contradicts(&truth, &other), contradicts(&other, &truth)], [is_lie; 2]);
    }
    assert!(!contradicts(&body(Code::NotFound, ""), &body(Code::OutOfRange, "")));
}

#[test]
fn range_that_an_earlier_release_answers_otherwise_proves_nothing() {
    let txn = |it| TxnRequest { failure: vec![RequestOp { request: Some(it) }], ..<_>::default() };
    for keys_only in [false, true] {
        let range = RangeRequest { keys_only, ..RangeRequest::default() };
        let nested = txn(Request::RequestTxn(txn(Request::RequestRange(range.clone()))));
        for action in [Action::Range(range), Action::Command(Command::Txn(nested).encode())] {
            let operations = Operations { list: vec![action.into_bytes()] }.encode_to_vec().into();
            let statement = Statement { operations, ..Statement::default() }.encode_to_vec().into();
            let [one, other] = ["with a lease", "without"].map(|it| body(Code::Ok, it));
            assert_eq!(contradicts(&statement, &one, &other), !keys_only);
        }
    }
}

/// A client that has a certified view.
struct Scene {
    world: World,
    reviewer: Reviewer,
    home: tempfile::TempDir,
}

impl Scene {
    async fn new() -> Self {
        let world = World::new();
        let home = tempfile::tempdir().unwrap();
        let warn = |text: &str| WARNINGS.with_borrow_mut(|all| all.push(text.to_owned()));
        let wait = Duration::from_hours(1);
        let reporting = DissentReporting { proof_dir: home.path().into(), warn, wait };
        let names = MEMBERS.map(|id| format!("e{id}")).to_vec();
        let reviewer = Reviewer::new(DissentLog::new(names, world.user.clone(), reporting), wait);
        let scene = Self { world, reviewer, home };
        let [spoilt, one, two, three] = scene.world.views(&MEMBERS, &MEMBERS).try_into().unwrap();
        let spoilt = Confirmation { certificate: Bytes::new(), ..spoilt };
        // The last view lacks 2f+1 certificates, so the one before it stays.
        for third in [three, scene.world.views(&[LIAR], &[LIAR]).remove(0), spoilt] {
            scene.review(view_id(&NONCE), Subject::View(NONCE), [&one, &two], third, false).await;
        }
        scene
    }

    /// The endpoint `e0` gives the `third` reply.
    async fn review(
        &self,
        id: RequestId,
        subject: Subject,
        [one, two]: [&Confirmation; 2],
        third: Confirmation,
        is_late: bool,
    ) {
        let mut earlier = vec![Heard::of(1, one, true)];
        let mut pending = JoinSet::new();
        if is_late {
            let room = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
            pending.spawn(async move { (0, false, Ok((third, room))) });
        } else {
            earlier.insert(0, Heard::of(0, &third, false));
        }
        let signers = Arc::new(
            Signers::of(&self.world.view(&MEMBERS, 9), ENDPOINTS, &self.world.user.root).unwrap(),
        );
        let replies = Replies { deciding: Heard::of(2, two, true), earlier, pending };
        self.reviewer.review(id, subject, signers, replies).await;
    }

    /// Returns the counts so far.
    async fn answer(&self, third: Confirmation, is_late: bool) -> Vec<(&str, DissentKind, u64)> {
        let [one, two] = [1, 2].map(|id| self.world.reply(id, id, &body(Code::Ok, "paid")));
        let subject = Subject::Statement(Bytes::new());
        self.review(id_of(&Statement::default()), subject, [&one, &two], third, is_late).await;
        self.reviewer.log.counts().into_iter().filter(|it| it.2 > 0).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn lies_are_counted_with_one_warning_a_minute_and_one_proof() {
    for is_late in [false, true] {
        let scene = Scene::new().await;
        let lie = scene.world.reply(LIAR, LIAR, &body(Code::Ok, "unpaid"));
        for count in 1..=3 {
            assert_eq!(scene.answer(lie.clone(), is_late).await, [("e0", Lie, count)]);
            tokio::time::advance(Duration::from_secs(40)).await;
        }
        let warnings = WARNINGS.take();
        assert!(warnings.len() == 2 && warnings[0].contains("member 0 has signed"), "{warnings:?}");
        assert_eq!(fs::read_dir(&scene.home).unwrap().count(), 1);
        let path = scene.home.path().join("lie-0-0.proof");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let proved = verify_lie(&fs::read(path).unwrap(), &scene.world.user.root);
        assert_eq!(proved.unwrap().member, LIAR);
    }
}

#[tokio::test(start_paused = true)]
async fn altered_relayed_and_oversized_replies_blame_no_member() {
    let scene = Scene::new().await;
    let answer = |key, member, body| scene.answer(scene.world.reply(key, member, &body), true);
    assert_eq!(answer(3, 3, body(Code::Ok, "paid")).await, []);
    assert_eq!(answer(REMOVED, REMOVED, body(Code::Ok, "unpaid")).await, []);
    assert_eq!(answer(LIAR, 3, body(Code::Ok, "unpaid")).await, [("e0", Forged, 1)]);
    answer(3, 3, REVOKED_BODY.into()).await;
    let counts = answer(LIAR, LIAR, body(Code::Ok, &"x".repeat(PROVABLE_BYTES_MAX))).await;
    assert_eq!(counts, [("e0", Forged, 1), ("e0", Unproved, 2)]);
    scene.reviewer.room.forget_permits(usize::MAX);
    assert_eq!(answer(LIAR, LIAR, body(Code::Ok, "without room")).await, counts);
    assert_eq!(fs::read_dir(&scene.home).unwrap().count(), 0);
    assert!(WARNINGS.take().iter().all(|it| it.contains("e0") && !it.contains("member 3")));
}
