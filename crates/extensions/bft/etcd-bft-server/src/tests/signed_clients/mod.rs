//! The signing client against whole members on Unix sockets. The first one lies to it.

mod full_disks;
mod level;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    thread::{self, JoinHandle},
    time::Duration,
};

use prost::Message;
use quorate_dial::Target;
use quorate_etcd_api::{
    backend::{Backend, MembersChange, ServerError},
    serve::{ListenAddress, Running, ServeConfig},
};
use quorate_etcd_kv::{
    QUOTA_SETTING, SettingChange,
    auth::{AuthChange, Caller, ROOT},
};
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::{
    authpb::User,
    etcdserverpb::{self as pb, watch_request::RequestUnion},
    v3electionpb as election, v3lockpb as lock,
};
use quorate_etcd_signed::{
    Client, DissentKind, DissentReporting, verify_lie,
    wire::{DEADLINE_MS_MAX, REVOKED_TEXT},
};
use quorate_keys::signing::{RevokedKey, RootAlgorithm, RootKey, UserKeys};
use quorate_rpc::{Code, Status};
use quorate_test_support::{PATIENCE, Wait};
use quorate_vfs::MemoryVfs;
use tokio::{sync::mpsc, task::JoinSet, time::timeout};
use tokio_stream::{
    StreamExt,
    wrappers::{ReceiverStream, UnboundedReceiverStream},
};

use super::{
    apply,
    cluster::{self, NAMES, Network, node_with},
    empty_machine, put, request,
};
use crate::{
    BftBootstrap, BftDirectory, BftHandle, BftOrigin, BftStop, StoppedBftMember, serve_bft_clients,
    shared::Approval,
};

/// Settings with which a member that gets little processor time still answers its requests.
fn config(name: &str) -> ServerConfig {
    ServerConfig {
        // With frequent checkpoints it would catch up by a snapshot, which abandons its requests.
        snapshot_count: ServerConfig::default().snapshot_count,
        // The timeout of requests grows with this one.
        election_timeout: Duration::from_secs(10),
        ..cluster::config(name)
    }
}

struct Cluster {
    members: Vec<(BftHandle, Running, JoinHandle<anyhow::Result<BftStop>>)>,
    endpoints: Vec<(String, Target)>,
    network: Network,
    disks: [Arc<MemoryVfs>; 4],
    home: tempfile::TempDir,
}

impl Cluster {
    async fn start() -> Self {
        Self::start_with(config).await
    }

    async fn start_with(config: fn(&str) -> ServerConfig) -> Self {
        let home = tempfile::tempdir().unwrap();
        let network = Network::default();
        let mut members = Vec::new();
        let mut endpoints = Vec::new();
        let disks = NAMES.map(|_| Arc::new(MemoryVfs::new()));
        for (name, disk) in NAMES.into_iter().zip(&disks) {
            let node = node_with(name, config, disk, &network);
            let socket = home.path().join(name);
            let handle = node.handle();
            let url = format!("unix://{}", socket.display());
            network.lock().insert(handle.identity().member_id, handle.clone());
            let listen = vec![ListenAddress::Unix(socket)];
            let serving =
                ServeConfig { listen, threads: 1, drain: Duration::ZERO, ..Default::default() };
            let port = serve_bft_clients(handle.clone(), &serving).unwrap();
            members.push((handle, port, thread::spawn(move || node.run())));
            endpoints.push((name.to_owned(), Target::parse(&url, None).unwrap()));
        }
        for (member, ..) in &members {
            member.ready().await.unwrap();
        }
        Self { members, endpoints, network, disks, home }
    }

    /// It requires signatures, and the member that clients ask first lies.
    async fn with_liar() -> Self {
        let cluster = Self::start().await;
        cluster.client("admin").require_signatures(false).await.unwrap();
        cluster.members[0].0.0.outcomes.lies.store(true, Relaxed);
        cluster
    }

    fn client(&self, user: &str) -> Client {
        Client::new(keys(user), &self.endpoints, PATIENCE, self.reporting()).unwrap()
    }

    fn reporting(&self) -> DissentReporting {
        let proof_dir = self.home.path().join("proofs");
        DissentReporting { proof_dir, warn: |_| (), wait: Duration::ZERO }
    }

    /// The member `at` approves that the first member moves.
    async fn approve(&self, at: usize, deadline_ms: Option<u64>) -> Result<(), ServerError> {
        let member = &self.members[at].0;
        let id = self.members[0].0.identity().member_id;
        let change = MembersChange::Update { id, peer_urls: vec!["http://new:1".into()] };
        let (_, next) = member.next_members(&member.listed(), change).await?;
        member.approve(Approval { before: member.listed(), next, deadline_ms }).await?;
        // If the approval ends the epoch, the second barrier is in the next one.
        member.read_barrier().await?;
        member.read_barrier().await
    }

    fn epoch_at(&self, at: usize) -> u64 {
        self.members[at].0.0.published.lock().members_epoch
    }

    fn stop(self) {
        self.network.lock().clear();
        for (member, port, thread) in self.members {
            port.stop();
            member.stop();
            thread.join().unwrap().unwrap();
        }
    }
}

fn keys(user: &str) -> UserKeys {
    UserKeys::for_tests("etcd-cluster", user, user == "admin").unwrap()
}

async fn call<A: Message + Default>(
    client: &Client,
    method: &str,
    request: impl Message,
) -> Result<A, Status> {
    let path = if method.starts_with("v3") { "/" } else { "/etcdserverpb." }.to_owned() + method;
    Ok(A::decode(client.unary(&path, request.encode_to_vec().into()).await?).unwrap())
}

async fn write(client: Client, key: String) -> Result<i64, Status> {
    let request = pb::PutRequest { key: key.into(), value: "v".into(), ..Default::default() };
    Ok(call::<pb::PutResponse>(&client, "KV/Put", request).await?.header.unwrap().revision)
}

/// The responses of a watch of the key `k`, after its creation.
async fn watch(client: &Client) -> ReceiverStream<Result<pb::WatchResponse, Status>> {
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut responses = client.watch(tokio_stream::once(Ok(request)));
    assert!(responses.next().await.unwrap().unwrap().created);
    responses
}

#[tokio::test]
async fn watch_that_cannot_reopen_its_streams_fails() {
    let cluster = Cluster::start().await;
    cluster.client("admin").require_signatures(false).await.unwrap();
    let client =
        Client::new(keys("ann"), &cluster.endpoints, Duration::from_secs(3), cluster.reporting())
            .unwrap();
    let mut responses = watch(&client).await;
    cluster.stop();
    let error = timeout(PATIENCE, responses.next()).await.unwrap();
    let error = error.unwrap().unwrap_err();
    assert!(error.message().contains("too few members confirm the watch (a"), "{error}");
}

/// The watch reconnects because the view loses a key, and finds that its own is revoked too.
#[tokio::test]
async fn watch_follows_a_members_revocation_and_ends_at_its_users() {
    let cluster = Cluster::start().await;
    let admin = cluster.client("admin");
    admin.require_signatures(false).await.unwrap();
    let mut responses = watch(&cluster.client("ann")).await;
    write(admin.clone(), "k".into()).await.unwrap();
    assert_eq!(responses.next().await.unwrap().unwrap().events.len(), 1);
    admin.revoke_key(&keys("ann").claims().key).await.unwrap();
    let key = RevokedKey { cluster: "etcd-cluster".into(), member: "d".into(), serial: 1 };
    let root = RootKey::from_seed(RootAlgorithm::Ed25519, &[0; 32]).unwrap();
    // The revoked member hears nothing more, so that it keeps serving.
    cluster.network.lock().remove(&cluster.members[3].0.identity().member_id);
    let revocation = root.revoke(key).unwrap().to_pem();
    for (member, ..) in &cluster.members[..3] {
        member.revoke_key(&revocation).await.unwrap();
    }
    let end = timeout(PATIENCE, responses.next()).await.unwrap();
    assert_eq!(end.unwrap().unwrap().cancel_reason, REVOKED_TEXT);
    write(cluster.client("eve"), "k".into()).await.unwrap();
    cluster.stop();
}

#[tokio::test]
async fn liar_neither_forges_nor_hides_writes_reads_or_events() {
    let cluster = Cluster::with_liar().await;
    let client = cluster.client("ann");
    let (asker, requests) = mpsc::unbounded_channel();
    let ask = |union| asker.send(Ok(pb::WatchRequest { request_union: Some(union) })).unwrap();
    let every = pb::WatchCreateRequest { range_end: "\0".into(), ..Default::default() };
    ask(RequestUnion::CreateRequest(every.clone()));
    let mut responses = client.watch(UnboundedReceiverStream::new(requests));
    let mut next = async || responses.next().await.unwrap().unwrap();
    let created = next().await;
    assert!(created.created && created.header.unwrap().member_id != 0);

    // A new client asks the liar first.
    let writer = cluster.client("ann");
    let writes: JoinSet<_> = (0..40).map(|at| write(writer.clone(), format!("k{at}"))).collect();
    let mut revisions: Vec<_> = writes.join_all().await.into_iter().map(Result::unwrap).collect();
    revisions.sort_unstable();
    assert_eq!(revisions, (2..42).collect::<Vec<_>>());
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let mut pairs = call::<pb::RangeResponse>(&client, "KV/Range", all).await.unwrap().kvs;
    assert!(pairs.len() == 40 && pairs.iter().all(|it| it.version == 1 && it.value == "v"));
    pairs.sort_by_key(|pair| pair.mod_revision);
    for pair in pairs {
        assert_eq!(
            next().await.events.into_iter().map(|it| it.kv).collect::<Vec<_>>(),
            [Some(pair)]
        );
    }

    let quiet = pb::WatchCreateRequest { key: "quiet".into(), ..Default::default() };
    ask(RequestUnion::CreateRequest(pb::WatchCreateRequest { start_revision: 2, ..quiet }));
    ask(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    let created = next().await;
    let progress = next().await;
    assert_eq!(
        (created.watch_id, progress.watch_id, progress.header.unwrap().revision),
        (1, -1, 41)
    );
    let compaction = pb::CompactionRequest { revision: 30, physical: false };
    call::<()>(&client, "KV/Compact", compaction).await.unwrap();
    ask(RequestUnion::CreateRequest(pb::WatchCreateRequest { start_revision: 2, ..every }));
    assert_eq!((next().await.created, next().await.compact_revision), (true, 30));

    let wait = Wait::begin();
    while !client.dissent().iter().any(|it| it.1 == DissentKind::Lie && it.2 > 0) {
        write(client.clone(), "more".into()).await.unwrap();
        wait.pause("a lie that arrives in time");
    }
    assert!(client.dissent().iter().all(|(endpoint, _, count)| *endpoint == "a" || *count == 0));
    let proofs = std::fs::read_dir(cluster.home.path().join("proofs")).unwrap();
    let files = proofs.map(|it| std::fs::read(it.unwrap().path()).unwrap());
    let liars: Vec<_> =
        files.map(|it| verify_lie(&it, &keys("ann").root).unwrap().member).collect();
    assert_eq!(liars, [cluster.members[0].0.identity().member_id]);
    cluster.stop();
}

#[tokio::test]
async fn progress_request_does_not_cancel_a_watch_that_was_quiet_through_a_compaction() {
    let cluster = Cluster::with_liar().await;
    let client = cluster.client("ann");
    let (asker, requests) = mpsc::unbounded_channel();
    let ask = |union| asker.send(Ok(pb::WatchRequest { request_union: Some(union) })).unwrap();
    let quiet = pb::WatchCreateRequest { key: "quiet".into(), ..Default::default() };
    ask(RequestUnion::CreateRequest(quiet));
    let mut responses = client.watch(UnboundedReceiverStream::new(requests));
    let mut next = async || responses.next().await.unwrap().unwrap();
    assert!(next().await.created);
    // The event shows that f+1 streams are open.
    write(client.clone(), "quiet".into()).await.unwrap();
    assert_eq!(next().await.events.len(), 1);
    for _ in 0..5 {
        write(client.clone(), "other".into()).await.unwrap();
    }
    let compaction = pb::CompactionRequest { revision: 7, physical: false };
    call::<()>(&client, "KV/Compact", compaction).await.unwrap();
    ask(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    let progress = next().await;
    assert_eq!((progress.canceled, progress.header.unwrap().revision), (false, 7));
    cluster.stop();
}

#[tokio::test]
async fn approval_that_was_planned_from_other_members_is_dropped() {
    let cluster = Cluster::start().await;
    let first = &cluster.members[0].0;
    let listed = cluster.members[0].0.listed();
    let change = MembersChange::Update { id: listed[0].id, peer_urls: vec!["http://new:1".into()] };
    let (_, next) = first.next_members(&listed, change).await.unwrap();
    for (member, ..) in &cluster.members {
        let before = listed[1..].to_vec();
        let next = next.clone();
        member.approve(Approval { before, next, deadline_ms: None }).await.unwrap();
        member.read_barrier().await.unwrap();
    }
    first.read_barrier().await.unwrap();
    assert_eq!(first.listed(), listed);
    cluster.stop();
}

#[tokio::test]
async fn liar_orders_copies_in_vain_and_counts_once_at_two_endpoints() {
    let cluster = Cluster::with_liar().await;
    let liar = &cluster.endpoints[0];
    let twice = Client::new(
        keys("ann"),
        &vec![liar.clone(); 3],
        Duration::from_secs(1),
        cluster.reporting(),
    );
    assert_eq!(write(twice.unwrap(), "k".into()).await.unwrap_err().code(), Code::Unavailable);

    // The liar orders a session's second request twice.
    let client = cluster.client("ann");
    let lies = &cluster.members[0].0.0.outcomes.lies;
    lies.store(false, Relaxed);
    assert_eq!(write(client.clone(), "k".into()).await.unwrap(), 2);
    lies.store(true, Relaxed);
    for revision in [3, 4] {
        assert_eq!(write(client.clone(), "k".into()).await.unwrap(), revision);
    }
    cluster.stop();
}

#[tokio::test]
async fn large_replies_to_reads_and_writes_are_confirmed() {
    let cluster = Cluster::start().await;
    cluster.client("admin").require_signatures(false).await.unwrap();
    let client = cluster.client("ann");
    let value = bytes::Bytes::from(vec![7; 300 << 10]);
    let key = bytes::Bytes::from("k");
    let prev_kv = true;
    let put =
        pb::PutRequest { key: key.clone(), value: value.clone(), prev_kv, ..Default::default() };
    let mut responses = watch(&client).await;
    call::<()>(&client, "KV/Put", put.clone()).await.unwrap();
    let events = responses.next().await.unwrap().unwrap().events;
    assert!(events[0].kv.as_ref().unwrap().value == value);
    let written: pb::PutResponse = call(&client, "KV/Put", put).await.unwrap();
    let range = pb::RangeRequest { key, ..Default::default() };
    let read: pb::RangeResponse = call(&client, "KV/Range", range).await.unwrap();
    assert!(written.prev_kv.unwrap().value == value && read.kvs[0].value == value);
    cluster.stop();
}

#[tokio::test]
async fn leases_locks_and_elections_work_beside_a_liar() {
    let cluster = Cluster::with_liar().await;
    let client = cluster.client("ann");
    let name = || "queue".into();
    let grant = pb::LeaseGrantRequest { ttl: 600, id: 0 };
    let id = call::<pb::LeaseGrantResponse>(&client, "Lease/LeaseGrant", grant).await.unwrap().id;
    let renewals = [id, 1].map(|id| Ok(pb::LeaseKeepAliveRequest { id }.encode_to_vec().into()));
    let renewed =
        client.call("/etcdserverpb.Lease/LeaseKeepAlive", Box::pin(tokio_stream::iter(renewals)));
    let ttl =
        |it: Result<bytes::Bytes, _>| pb::LeaseKeepAliveResponse::decode(it.unwrap()).unwrap().ttl;
    assert_eq!(renewed.await.unwrap().map(ttl).collect::<Vec<_>>().await, [600, 0]);

    let request = lock::LockRequest { name: name(), lease: id };
    let held: lock::LockResponse = call(&client, "v3lockpb.Lock/Lock", request).await.unwrap();
    let request = pb::LeaseTimeToLiveRequest { id, keys: true };
    let left = call::<pb::LeaseTimeToLiveResponse>(&client, "Lease/LeaseTimeToLive", request);
    assert_eq!(left.await.unwrap().keys, std::slice::from_ref(&held.key));
    let request = election::CampaignRequest { name: name(), lease: 0, value: "me".into() };
    let (won, ()) = tokio::join!(
        call::<election::CampaignResponse>(&client, "v3electionpb.Election/Campaign", request),
        async {
            let member = &cluster.members[1].0;
            let wait = Wait::begin();
            while member.key_count() != Some(2) {
                wait.pause_async("the candidate has no key").await;
            }
            let request = lock::UnlockRequest { key: held.key };
            call::<()>(&client, "v3lockpb.Lock/Unlock", request).await.unwrap();
        }
    );
    let leader = won.unwrap().leader;
    let request = election::ProclaimRequest { leader: leader.clone(), value: "still me".into() };
    call::<()>(&client, "v3electionpb.Election/Proclaim", request).await.unwrap();
    let ask = election::LeaderRequest { name: name() };
    let ask =
        || call::<election::LeaderResponse>(&client, "v3electionpb.Election/Leader", ask.clone());
    assert_eq!(ask().await.unwrap().kv.unwrap().value, "still me");
    let request = election::ResignRequest { leader };
    call::<()>(&client, "v3electionpb.Election/Resign", request).await.unwrap();
    assert_eq!(ask().await.unwrap_err().message(), "election: no leader");
    cluster.stop();
}

#[tokio::test]
async fn only_an_administrators_signature_changes_members_users_and_keys() {
    let cluster = Cluster::start().await;
    let admin = cluster.client("admin");
    let ann = cluster.client("ann");
    let member = &cluster.members[1].0;
    let says = |error: &dyn ToString, part| {
        assert!(error.to_string().contains(part), "{}", error.to_string());
    };
    says(&write(ann.clone(), "k".into()).await.unwrap_err(), "auth require-signatures");
    says(&ann.require_signatures(false).await.unwrap_err(), "administrator's key");

    // A member makes itself root.
    let mut changes = vec![AuthChange::RoleAdd(ROOT.into())];
    for name in [ROOT, "d", "ann"] {
        let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: ROOT.into() };
        changes.push(AuthChange::UserAdd(User { name: name.into(), ..User::default() }));
        changes.push(AuthChange::UserGrantRole(grant));
    }
    for change in changes.into_iter().chain([AuthChange::Enable(true)]) {
        member.order(request(&change.into()), async { Ok(None) }).await.unwrap();
    }
    let id = member.identity().member_id;
    let peer_ur_ls = vec!["http://new:1".to_owned()];
    let approve = async |caller| {
        let change = MembersChange::Update { id, peer_urls: peer_ur_ls.clone() };
        member.change_members_for(Some(&Caller::certified(caller)), change).await.unwrap_err()
    };
    says(&approve("d").await, "a member's own certificate");
    admin.require_signatures(false).await.unwrap();
    says(&approve(ROOT).await, "--signing-key-file");
    says(&member.order(put("k", "v", 0), async { Ok(None) }).await.unwrap_err(), "only signed");

    let update = pb::MemberUpdateRequest { id, peer_ur_ls: peer_ur_ls.clone() };
    let change =
        |client| call::<pb::MemberUpdateResponse>(client, "Cluster/MemberUpdate", update.clone());
    says(&change(&ann).await.unwrap_err(), "administrator's signature");
    says(&call::<()>(&ann, "Auth/RoleAdd", "r".to_owned()).await.unwrap_err(), "administrator's");
    assert!(change(&admin).await.unwrap().members.iter().any(|it| it.peer_ur_ls == peer_ur_ls));

    write(ann.clone(), "k".into()).await.unwrap();
    let eve = cluster.client("eve");
    let read = pb::RangeRequest { key: "k".into(), ..Default::default() };
    assert_eq!(write(eve.clone(), "k".into()).await.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(
        call::<()>(&eve, "KV/Range", read).await.unwrap_err().code(),
        Code::PermissionDenied
    );
    admin.revoke_key(&keys("ann").claims().key).await.unwrap();
    for (member, ..) in &cluster.members {
        member.read_barrier().await.unwrap();
    }
    let refusal = write(ann, "k".into()).await.unwrap_err();
    assert_eq!((refusal.code(), refusal.message()), (Code::PermissionDenied, REVOKED_TEXT));
    cluster.stop();
}

#[tokio::test]
async fn liar_cannot_complete_a_change_that_was_approved_before_the_adoption() {
    let cluster = Cluster::start().await;
    for at in [1, 2] {
        cluster.approve(at, None).await.unwrap();
    }
    cluster.client("admin").require_signatures(false).await.unwrap();
    cluster.approve(0, Some(u64::MAX)).await.unwrap();
    assert_eq!(cluster.epoch_at(0), 0);
    let refusal = cluster.approve(0, None).await.unwrap_err();
    assert!(refusal.to_string().contains("only signed"), "{refusal}");
    cluster.stop();
}

#[tokio::test]
async fn approval_of_a_signed_change_ends_at_its_deadline() {
    let cluster = Cluster::start().await;
    cluster.client("admin").require_signatures(false).await.unwrap();
    for at in [1, 2] {
        let member = &cluster.members[at].0;
        let clock_ms = || member.0.published.lock().lease_clock_ms;
        member.read_barrier().await.unwrap();
        let deadline_ms = clock_ms() + 1_000;
        // On a slow machine it is refused as late, and then must not count either.
        drop(cluster.approve(at, Some(deadline_ms)).await);
        let wait = Wait::begin();
        while clock_ms() < deadline_ms {
            wait.pause_async("the agreed time stands still").await;
            member.read_barrier().await.unwrap();
        }
        member.read_barrier().await.unwrap();
        let refusal = cluster.approve(at, Some(deadline_ms)).await.unwrap_err();
        assert!(refusal.to_string().contains("deadline has passed"), "{refusal}");
    }
    for (at, epoch) in [(0, 0), (1, 0), (2, 1)] {
        cluster.approve(at, Some(u64::MAX)).await.unwrap();
        assert_eq!(cluster.epoch_at(at), epoch);
    }
    cluster.stop();
}

#[tokio::test]
async fn stopped_member_replays_signed_writes_without_a_key() {
    let cluster = Cluster::start().await;
    cluster.client("admin").require_signatures(false).await.unwrap();
    write(cluster.client("ann"), "k".into()).await.unwrap();
    cluster.members[1].0.read_barrier().await.unwrap();
    let disk = Arc::clone(&cluster.disks[1]);
    cluster.stop();
    let stopped = StoppedBftMember::open(disk, "/member".as_ref()).unwrap();
    assert_eq!(stopped.store().reader().revision(), 2);
}

#[test]
fn initial_members_that_all_ask_for_it_require_signatures_from_the_first_block() {
    let bootstrap = |name: &str, requires| {
        let plain = BftBootstrap::new(&config(name), &cluster::keys(name), [1; 32], None);
        plain.unwrap().requiring_signatures(requires)
    };
    let mut own = bootstrap("a", true);
    for name in ["b", "c", "d"] {
        let refusal = own.take(name, &bootstrap(name, false).hello().unwrap()).unwrap_err();
        assert!(refusal.to_string().contains("--require-signed-requests"));
        assert!(own.origin().unwrap().is_none());
        own.take(name, &bootstrap(name, true).hello().unwrap()).unwrap();
    }
    let mut origin = own.origin().unwrap().unwrap();
    let mut machine = empty_machine();
    let mut directory = BftDirectory::open(Arc::new(MemoryVfs::new()), "/m".as_ref()).unwrap();
    origin.note_root(&cluster::keys("a"), &mut directory).unwrap();
    BftOrigin::read(&directory).unwrap().unwrap().prepare(&mut machine);
    assert_eq!(
        apply(&mut machine, 1, 0, &[put("k", "v", 0)]).skipped,
        [((1, "unsigned"), 1)].into()
    );
}

#[tokio::test]
async fn only_an_administrator_changes_a_setting_once_signatures_are_required() {
    let cluster = Cluster::with_liar().await;
    let member = &cluster.members[1].0;
    let change = SettingChange { name: QUOTA_SETTING.into(), version: 0, value: "7000000".into() };
    let unsigned = member.own_setting(None, &cluster::new_quota(1)).await.unwrap_err();
    assert!(unsigned.to_string().contains("only signed changes"), "{unsigned}");
    let of_user = cluster.client("ann").change_setting(change.clone()).await.unwrap_err();
    assert!(of_user.message().contains("administrator's signature"), "{of_user}");
    member.read_barrier().await.unwrap();
    assert!(member.0.settings.lock().get(QUOTA_SETTING).value.is_empty());
    cluster.client("admin").change_setting(change).await.unwrap();
    cluster::await_quota(member, 7_000_000).await;
    cluster.stop();
}
