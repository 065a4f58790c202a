//! Administrative calls at a member whose users and roles are out of date.

use std::sync::{Arc, mpsc};

use bytes::Bytes;
use prost::Message as _;
use quorate_etcd_api::{
    Front, Settings,
    backend::{Backend, MembersChange, ServerError},
    handle::{cluster::member_remove, snapshot::snapshot},
};
use quorate_etcd_kv::{
    Command, RequestError,
    auth::{AuthChange, AuthError, Caller, ROOT},
};
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::{
    authpb::User,
    etcdserverpb::{AuthUserGrantRoleRequest, MemberRemoveRequest, PutRequest, SnapshotRequest},
    inspect::RaftResponse,
};
use tokio_stream::StreamExt;

use crate::messages::{Answer, Call, ChangeOutcome, ForwardedChange, Requester, checks_callers};
use crate::peer_calls::call_once;
use crate::testing::Cluster;

/// Three members that serve, with the administrators `root` and `ann`; the leader and a follower.
fn with_administrators() -> (Cluster, usize, usize) {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let leader = cluster.leader();
    for user in [ROOT, "ann"] {
        let added = AuthChange::UserAdd(User { name: user.into(), ..User::default() });
        let grant = AuthUserGrantRoleRequest { user: user.into(), role: ROOT.into() };
        for change in [added, AuthChange::UserGrantRole(grant)] {
            cluster.propose(leader, &change.into()).unwrap();
        }
    }
    cluster.run_until(|cluster| (0..3).all(|number| cluster.handle(number).serves()));
    (cluster, leader, (leader + 1) % 3)
}

fn id(cluster: &Cluster, number: usize) -> u64 {
    cluster.handle(number).identity().member_id
}

#[track_caller]
fn denial<T: std::fmt::Debug>(outcome: Result<T, ServerError>) -> AuthError {
    let error = outcome.unwrap_err();
    let ServerError::Request(RequestError::Auth(why)) = error else {
        panic!("the caller was not refused: {error:?}")
    };
    why
}

#[test]
fn leader_refuses_changes_that_a_stale_follower_lets_through() {
    let (mut cluster, leader, follower) = with_administrators();
    cluster.hung.insert(follower);
    cluster.propose(leader, &AuthChange::Enable(true).into()).unwrap();
    cluster.propose(leader, &AuthChange::UserDelete("ann".into()).into()).unwrap();
    let stale = cluster.handle(follower);
    let before = cluster.handle(leader).members();
    assert!(!stale.reader().auth().is_enabled());
    let victim = id(&cluster, (leader + 2) % 3);
    let peer_urls = vec!["http://x:1".to_owned()];
    let changes = [
        MembersChange::Add { peer_urls: peer_urls.clone(), is_learner: true, is_witness: false },
        MembersChange::Remove(victim),
        MembersChange::Update { id: victim, peer_urls },
        MembersChange::Promote(victim),
        MembersChange::Replace(victim),
    ];
    let callers = [
        (None, AuthError::UserEmpty),
        (Some(Caller { user: "ann".into(), revision: 4 }), AuthError::InvalidToken),
        (Some(Caller::certified("ann")), AuthError::UserNotFound),
    ];
    for change in &changes {
        for (caller, why) in &callers {
            let outcome = cluster.wait(stale.change_members_for(caller.as_ref(), change.clone()));
            assert_eq!(denial(outcome), *why, "{change:?}");
        }
    }
    let front = Front::new(stale.clone(), Settings::default(), Arc::default());
    let removed = cluster.wait(member_remove(&front, MemberRemoveRequest { id: victim }));
    assert_eq!(denial(removed), AuthError::UserEmpty);
    assert_eq!(cluster.handle(leader).members(), before);

    let root = Caller::certified(ROOT);
    cluster.wait(stale.change_members_for(Some(&root), changes[0].clone())).unwrap();
    assert_eq!(cluster.handle(leader).members().len(), 4);
}

/// Makes a call that waits for the member `lagging`, which catches up once `ann` is deleted.
fn delete_ann_during<T>(
    cluster: &mut Cluster,
    leader: usize,
    lagging: usize,
    call: impl Future<Output = T>,
) -> T {
    cluster.hung.insert(lagging);
    cluster.propose(leader, &AuthChange::Enable(true).into()).unwrap();
    let due_ms = cluster.now_ms() + 100;
    cluster.wait_while(call, |cluster| {
        if cluster.now_ms() == due_ms {
            cluster.propose(leader, &AuthChange::UserDelete("ann".into()).into()).unwrap();
            cluster.hung.clear();
        }
    })
}

#[test]
fn change_of_members_checks_its_caller_after_the_health_check() {
    let (mut cluster, leader, _) = with_administrators();
    let handle = cluster.handle(leader);
    let ann = Caller::certified("ann");
    let peer_urls = vec!["http://m3:2380".to_owned()];
    let add = MembersChange::Add { peer_urls, is_learner: true, is_witness: false };
    let added = cluster.wait(handle.change_members(add)).unwrap();
    let learner = cluster.join(leader);
    cluster.pass_ms(1_500);
    let promote = handle.change_members_for(Some(&ann), MembersChange::Promote(added));
    let outcome = delete_ann_during(&mut cluster, leader, learner, promote);
    assert_eq!(denial(outcome), AuthError::UserNotFound);
    assert!(handle.members().iter().any(|member| member.id == added && member.is_learner));
    cluster.wait(handle.change_members(MembersChange::Promote(added))).unwrap();
}

#[test]
fn move_leader_checks_its_caller_after_the_health_check() {
    let (mut cluster, leader, follower) = with_administrators();
    let handle = cluster.handle(leader);
    let ann = Caller::certified("ann");
    let transfer = handle.move_leader_for(Some(&ann), id(&cluster, follower));
    let outcome = delete_ann_during(&mut cluster, leader, follower, transfer);
    assert_eq!(denial(outcome), AuthError::UserNotFound);
    cluster.pass_ms(500);
    assert_eq!(cluster.leader(), leader);
}

#[test]
fn change_without_a_caller_needs_a_sender_with_the_latest_users() {
    let (mut cluster, leader, follower) = with_administrators();
    cluster.cut.insert(follower);
    cluster.propose(leader, &AuthChange::Enable(true).into()).unwrap();
    let requester = Requester::Member(cluster.handle(follower).membership().me);
    let peer_urls = vec!["http://x:1".to_owned()];
    let change = MembersChange::Add { peer_urls, is_learner: true, is_witness: false };
    let call = Call::Members(ForwardedChange { id: 2, change, requester, relies_on: Vec::new() });
    let ask = |cluster: &mut Cluster| {
        let (sender, answers) = mpsc::channel();
        call.clone().serve(&cluster.handle(leader).0, move |it| sender.send(it).unwrap());
        cluster.pass_ms(500);
        answers.try_recv().unwrap()
    };
    assert!(matches!(ask(&mut cluster), Answer::Failed(why) if why.contains("latest users")));
    assert_eq!(cluster.handle(leader).members().len(), 3);
    cluster.cut.clear();
    cluster.pass_ms(500);
    assert_eq!(ask(&mut cluster), Answer::Members(ChangeOutcome::Done));
}

#[test]
fn release_0_1_3_is_recognized_and_gets_its_own_message() {
    let (mut cluster, leader, follower) = with_administrators();
    let older = RaftResponse { build: "0.1.0".into(), ..RaftResponse::default() };
    assert_eq!(checks_callers(Answer::Inspected(older.encode_to_vec().into())), Some(false));
    let asking = cluster.handle(follower);
    let asked = cluster.handle(leader).membership().me;
    let timeout = asking.0.config.election_timeout;
    let answer = cluster.wait(call_once(&asking.0, asked, Call::Inspect, timeout)).unwrap();
    assert_eq!(checks_callers(answer.clone()), Some(true));
    let Answer::Inspected(encoded) = answer else { panic!("{answer:?}") };
    assert_eq!(RaftResponse::decode(encoded).unwrap().leader, asked.0);

    let change = MembersChange::Remove(7);
    let requester = Requester::Member(asked);
    let call = Call::Members(ForwardedChange { id: 7, change, requester, relies_on: Vec::new() });
    assert_eq!(call.encode(), Bytes::from_static(&[3, 7, 0, 0, 0, 0, 0, 0, 0, 2]));
}

#[test]
fn deleted_administrator_is_refused_at_a_member_that_missed_the_deletion() {
    let (mut cluster, leader, follower) = with_administrators();
    cluster.propose(leader, &AuthChange::Enable(true).into()).unwrap();
    let stale = cluster.handle(follower);
    let ann = Caller::certified("ann");
    cluster.run_until(|_| stale.reader().auth().is_enabled());
    cluster.wait(stale.confirm_root(Some(&ann))).unwrap();
    cluster.cut.insert(follower);
    cluster.propose(leader, &AuthChange::UserDelete("ann".into()).into()).unwrap();
    cluster.wait(stale.confirm_root(Some(&ann))).unwrap_err();
    cluster.cut.clear();
    assert_eq!(denial(cluster.wait(stale.raise_level(Some(&ann), 3))), AuthError::UserNotFound);
    assert_eq!(denial(cluster.wait(stale.confirm_root(Some(&ann)))), AuthError::UserNotFound);
}

#[test]
fn backup_is_never_older_than_its_call() {
    const VALUE: &[u8] = b"acknowledged before the call";
    let (mut cluster, leader, follower) = with_administrators();
    cluster.cut.insert(follower);
    let put = PutRequest { key: "k".into(), value: VALUE.into(), ..PutRequest::default() };
    cluster.propose(leader, &Command::Put(put)).unwrap();
    let front = Arc::new(Front::new(cluster.handle(follower), Settings::default(), Arc::default()));
    let backup = || async {
        let mut pieces = snapshot(&front, SnapshotRequest {}).await?;
        let mut bytes = Vec::new();
        while let Some(piece) = pieces.next().await {
            bytes.extend(piece?.blob);
        }
        Ok::<_, ServerError>(bytes)
    };
    assert!(cluster.wait(backup()).is_err());
    cluster.cut.clear();
    let bytes = cluster.wait(backup()).unwrap();
    assert!(bytes.windows(VALUE.len()).any(|window| window == VALUE));
}
