//! The rights that each request needs, and lock resolution within a client's grants.

use std::sync::Arc;

use bytes::Bytes;
use quorate_tikv_pd::{ClientRights, Duty, RoleGrants};
use quorate_tikv_proto::{RESTORE_MARKER_KEY, deadlock::WaitForEntry, kvrpcpb as pb};
use quorate_tikv_txn::{KvMethod, KvRequest, KvResponse};

use super::{
    cleanup::stored,
    client::{Client, key},
    cluster::Settings,
    leader::on_two_regions,
    transaction::{Ending, Protocol},
};
use crate::{
    TikvStore,
    peers::context_of,
    service::{
        confined::{self, Confined},
        permissions::permit,
    },
};

/// Rights for the keys from "b" up to "d".
fn rights(reads: bool, writes: bool) -> ClientRights {
    let own = |is_held: bool| is_held.then(|| (key("b"), key("d"))).into_iter().collect();
    let role = RoleGrants { readable: own(reads), writable: own(writes) };
    ClientRights { grants: Some(vec![Arc::new(role)]), ..ClientRights::default() }
}

macro_rules! request {
    ($name:ident { $($field:ident $(: $value:expr)?),* }) => {
        KvRequest::from(pb::$name { $($field $(: $value)?,)* ..Default::default() })
    };
}

/// Each way to name `name` beside the key "b", with the rights that suffice: `r` read, `w` write,
/// `e` either, and `b` only both.
fn requests(name: &str) -> Vec<(char, KvRequest)> {
    let own = || key("b");
    let one = || key(name);
    let both = || vec![own(), one()];
    // The bounds of a range from "b" that has `name`.
    let low = || own().min(one());
    let high = || if name.is_empty() { one() } else { key(&format!("{}0", name.max("b"))) };
    let mutate = |keys: Vec<Bytes>| -> Vec<_> {
        keys.into_iter().map(|key| pb::Mutation { key, ..Default::default() }).collect()
    };
    let range = |start_key, end_key| pb::KeyRange { start_key, end_key };
    let pairs = both().into_iter().map(|key| pb::KvPair { key, ..Default::default() }).collect();
    vec![
        ('r', request!(GetRequest { key: one() })),
        ('r', request!(BatchGetRequest { keys: both() })),
        ('r', request!(BufferBatchGetRequest { keys: both() })),
        ('r', request!(MvccGetByKeyRequest { key: one() })),
        ('r', request!(ScanRequest { start_key: low(), end_key: high() })),
        ('r', request!(ScanRequest { start_key: high(), end_key: low(), reverse: true })),
        ('r', request!(ScanLockRequest { start_key: low(), end_key: high() })),
        ('w', request!(PrewriteRequest { mutations: mutate(both()), primary_lock: own() })),
        ('w', request!(PrewriteRequest { primary_lock: one() })),
        ('w', request!(PrewriteRequest { primary_lock: own(), secondaries: both() })),
        ('w', request!(FlushRequest { mutations: mutate(both()), primary_key: own() })),
        ('w', request!(FlushRequest { primary_key: one() })),
        ('w', request!(PessimisticLockRequest { mutations: mutate(both()), primary_lock: own() })),
        ('w', request!(PessimisticLockRequest { primary_lock: one() })),
        (
            'b',
            request!(PessimisticLockRequest {
                mutations: mutate(both()),
                primary_lock: own(),
                return_values: true
            }),
        ),
        ('w', request!(CommitRequest { keys: both() })),
        ('w', request!(BatchRollbackRequest { keys: both() })),
        ('w', request!(PessimisticRollbackRequest { keys: both() })),
        ('w', request!(TxnHeartBeatRequest { primary_lock: one() })),
        ('e', request!(CleanupRequest { key: one() })),
        ('e', request!(CheckTxnStatusRequest { primary_key: one() })),
        ('e', request!(CheckSecondaryLocksRequest { keys: both() })),
        ('e', request!(ResolveLockRequest { keys: both() })),
        ('w', request!(DeleteRangeRequest { start_key: low(), end_key: high() })),
        ('w', request!(UnsafeDestroyRangeRequest { start_key: low(), end_key: high() })),
        ('r', request!(RawGetRequest { key: one() })),
        ('r', request!(RawGetKeyTtlRequest { key: one() })),
        ('r', request!(RawBatchGetRequest { keys: both() })),
        ('r', request!(RawScanRequest { start_key: low(), end_key: high() })),
        ('r', request!(RawScanRequest { start_key: high(), end_key: low(), reverse: true })),
        ('r', request!(RawBatchScanRequest { ranges: vec![range(low(), high())] })),
        ('r', request!(RawBatchScanRequest { ranges: vec![range(high(), low())], reverse: true })),
        (
            'r',
            request!(RawBatchScanRequest {
                ranges: vec![range(low(), Bytes::new()), range(high(), high())]
            }),
        ),
        ('r', request!(RawChecksumRequest { ranges: vec![range(low(), high())] })),
        ('w', request!(RawPutRequest { key: one() })),
        ('w', request!(RawBatchPutRequest { pairs })),
        ('w', request!(RawDeleteRequest { key: one() })),
        ('w', request!(RawBatchDeleteRequest { keys: both() })),
        ('b', request!(RawCasRequest { key: one() })),
        ('w', request!(RawDeleteRangeRequest { start_key: low(), end_key: high() })),
    ]
}

#[test]
fn every_method_needs_its_right_for_every_key_that_it_names() {
    let users = [rights(true, false), rights(false, true), rights(true, true)];
    let permitted = |request: &KvRequest| users.each_ref().map(|it| permit(it, request).is_ok());
    for (needs, request) in requests("c") {
        let expected = ["re".contains(needs), "we".contains(needs), true];
        assert_eq!(permitted(&request), expected, "{request:?}");
    }
    let whole = [request!(GcRequest {}), request!(MvccGetByStartTsRequest {})];
    let foreign = ["", "a", "d"].into_iter().flat_map(requests).map(|(_, request)| request);
    let refused: Vec<_> = foreign.chain(whole).collect();
    for request in &refused {
        assert_eq!(permitted(request), [false; 3], "{request:?}");
    }
    assert!(KvMethod::ALL.iter().all(|method| refused.iter().any(|it| it.method() == *method)));
}

/// client-go reads no other error of these methods.
#[test]
fn refusal_is_a_region_error_where_clients_read_no_other() {
    let is_final = |method: &&KvMethod| {
        let refusal = method.refusal("why");
        assert!(format!("{refusal:?}").contains("\"why\""), "{method:?}");
        refusal.region_error().is_some_and(|it| it.raft_entry_too_large.is_some())
    };
    let names: Vec<_> = KvMethod::ALL.iter().filter(is_final).map(|it| it.name()).collect();
    let expected = "RawBatchGet RawScan RawBatchScan KVPessimisticRollback KvCheckSecondaryLocks \
                    RawChecksum";
    assert_eq!(names.join(" "), expected);
}

#[test]
fn only_a_client_with_all_rights_changes_the_marker_of_a_restore() {
    for (needs, request) in requests(str::from_utf8(RESTORE_MARKER_KEY).unwrap()) {
        let method = request.method();
        let changes = method.is_raw() && needs != 'r' && method != KvMethod::RawDeleteRange;
        assert_eq!(permit(&ClientRights::default(), &request).is_err(), changes, "{method:?}");
    }
}

/// Sends a request to the first region, as the service does for a client with `rights`.
async fn send(
    client: &Client,
    rights: ClientRights,
    request: impl Fn(Option<pb::Context>) -> KvRequest,
) {
    let (region, store) = client.look_up(&key("b")).await;
    let request = request(Some(context_of(&region)));
    assert!(permit(&rights, &request).is_ok() && confined::is_needed(&rights, &request));
    let execute = async move |tikv: Arc<TikvStore>| {
        Confined { store: &tikv, rights: &rights, budget: None }.execute(request).await
    };
    let response = client.cluster.call(store, execute).await.unwrap().unwrap();
    assert_eq!(response.region_error(), None);
}

async fn locked(client: &Client) -> String {
    let mut names = String::new();
    for name in ["a", "b", "c", "d"] {
        names.extend(stored(client, name).await.lock.map(|_| name));
    }
    names
}

#[test]
fn request_for_a_whole_region_ends_only_the_locks_within_the_grants() {
    on_two_regions(Settings::default(), async |_, client| {
        let dead = client.writing(Protocol::TwoPhase, &["a", "b", "d"], "new").await;
        dead.prewrite(&["a", "b", "d"].map(key)).await.unwrap();
        let mut waiting = client.begin(Protocol::TwoPhase).await;
        waiting.lock(&key("c")).await.unwrap();
        let resolve =
            |context| request!(ResolveLockRequest { context, start_version: dead.start_ts });
        send(client, rights(false, true), resolve).await;
        assert_eq!(locked(client).await, "acd");

        let unlock = |context| {
            request!(PessimisticRollbackRequest {
                context,
                start_version: waiting.start_ts,
                for_update_ts: u64::MAX
            })
        };
        send(client, rights(true, false), unlock).await;
        assert_eq!(locked(client).await, "acd");
        send(client, rights(false, true), unlock).await;
        assert_eq!(locked(client).await, "ad");
    });
}

#[test]
fn reader_resolves_locks_only_by_the_true_outcome() {
    on_two_regions(Settings::default(), async |_, client| {
        let writer = client.writing(Protocol::TwoPhase, &["b", "c"], "new").await;
        writer.prewrite(&["b", "c"].map(key)).await.unwrap();
        let start_ts = writer.start_ts;
        let roll_back = |context| request!(ResolveLockRequest { context, start_version: start_ts });
        let status = |name: &'static str| {
            move |context| {
                request!(CheckTxnStatusRequest {
                    context,
                    primary_key: key(name),
                    lock_ts: start_ts,
                    current_ts: u64::MAX
                })
            }
        };
        send(client, rights(true, false), roll_back).await;
        send(client, rights(true, false), status("b")).await;
        assert_eq!(locked(client).await, "bc");

        assert!(matches!(writer.commit_primary().await, Ending::Committed(_)));
        client.cluster.wait(1_000).await;
        let clean_up =
            |context| request!(CleanupRequest { context, key: key("c"), start_version: start_ts });
        send(client, rights(true, false), status("c")).await;
        send(client, rights(true, false), clean_up).await;
        assert_eq!(locked(client).await, "c", "a secondary does not decide");
        send(client, rights(true, false), roll_back).await;
        assert_eq!(locked(client).await, "");
        assert_eq!(client.get(&key("c"), client.timestamp().await).await, Some(key("new")));
    });
}

#[test]
fn reader_completes_an_async_commit_that_has_expired() {
    on_two_regions(Settings::default(), async |_, client| {
        let dead = client.writing(Protocol::Async, &["b", "c"], "new").await;
        dead.prewrite(&["b", "c"].map(key)).await.unwrap();
        client.cluster.wait(1_000).await;
        let force = |context| {
            request!(CheckTxnStatusRequest {
                context,
                primary_key: key("b"),
                lock_ts: dead.start_ts,
                current_ts: u64::MAX,
                force_sync_commit: true
            })
        };
        send(client, rights(true, false), force).await;
        let roll_back =
            |context| request!(ResolveLockRequest { context, start_version: dead.start_ts });
        send(client, rights(true, false), roll_back).await;
        assert_eq!(locked(client).await, "");
        assert_eq!(client.get(&key("b"), client.timestamp().await).await, Some(key("new")));
    });
}

#[test]
fn only_a_backup_completes_an_async_commit_before_it_expires() {
    on_two_regions(Settings::default(), async |_, client| {
        let start_version = client.timestamp().await;
        let (region, store) = client.look_up(&key("b")).await;
        let prewrite = request!(PrewriteRequest {
            context: Some(context_of(&region)),
            mutations: vec![pb::Mutation { key: key("b"), ..Default::default() }],
            primary_lock: key("b"),
            start_version,
            lock_ttl: u64::MAX,
            use_async_commit: true
        });
        client.execute(store, prewrite).await.unwrap();
        let resolve = |context| request!(ResolveLockRequest { context, start_version });
        send(client, rights(true, false), resolve).await;
        assert_eq!(locked(client).await, "b");
        let backup = ClientRights { duties: vec![Duty::Backup], ..rights(false, false) };
        send(client, backup, resolve).await;
        assert_eq!(locked(client).await, "");
    });
}

#[test]
fn report_of_a_deadlock_names_only_keys_within_the_grants() {
    let report = |held: &str, chain: &[&str]| {
        let wait = |name: &&str| WaitForEntry { key: key(name), ..Default::default() };
        let deadlock = pb::Deadlock {
            deadlock_key: key(held),
            wait_chain: chain.iter().map(wait).collect(),
            ..Default::default()
        };
        let errors = vec![pb::KeyError { deadlock: Some(deadlock), ..Default::default() }];
        KvResponse::from(pb::PessimisticLockResponse { errors, ..Default::default() })
    };
    for (held, shown) in [("a", ""), ("c", "c")] {
        let mut response = report(held, &["a", "b", "d"]);
        confined::hide_foreign_keys(&rights(false, true), &mut response);
        assert_eq!(response, report(shown, &["b"]));
    }
}
