//! The limits of tenants as operators and tenants see them, and each user's share of leases and of
//! password checks.

use std::sync::Arc;

use futures_util::{StreamExt, poll, stream::FuturesUnordered};
use quorate_duties::{HealthReport, Severity};
use quorate_engine::MemoryEngine;
use quorate_etcd_api::{
    Front, Limits, Settings,
    backend::{Backend, ServerError},
    examination::examine_key_space,
    handle::{auth::authenticate, lease, tenants},
    metrics::Metrics,
};
use quorate_etcd_common::methods::Method;
use quorate_etcd_kv::{
    Applied, Command, FEATURE_LEVEL_NET_QUOTAS, FEATURE_LEVEL_PROMISES, FEATURE_LEVEL_TENANTS,
    auth::{AuthChange, Caller, Privilege, ROOT},
    transfer::Loader,
    watch::WatchLimits,
};
use quorate_etcd_proto::{
    etcdserverpb as pb,
    inspect::{Quota, Rate, TenantChange, TenantsRequest, tenant_change::Change},
};
use tokio::task::unconstrained;

use crate::{
    auth::{as_root, home},
    callers::{
        ANN, BOB, call, error_of, front, front_of, grant, member_at, member_with, narrow_runtime,
        occupy_blocking_thread, settings,
    },
    http::ask,
    rates::{exhaust, set_rate},
    server::{Home, Memory},
};

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

fn quota(prefix: &str, bytes_max: u64, keys_max: u64) -> Quota {
    Quota { prefix: prefix.to_owned().into(), bytes_max, keys_max }
}

/// Puts a version that counts 100 bytes, under a key of 5 bytes. Returns the error's text.
async fn put(front: &Front, user: &str, number: u8) -> String {
    let key = format!("{user}/{number}").into();
    let request = pb::PutRequest { key, value: vec![0; 31].into(), ..Default::default() };
    error_of(call(front, user, Method::Put, &request)).await
}

#[tokio::test]
async fn tenant_is_shown_only_its_own_limits() {
    let server = member_at(FEATURE_LEVEL_TENANTS);
    for prefix in ["ann/", "bob/x/", "carl/"] {
        as_root(&server, AuthChange::QuotaSet(quota(prefix, 1_000, 0)));
    }
    for user in [ANN, BOB] {
        set_rate(&server, user, 10, 0);
    }
    let front = front(&server);
    let shown = async |user| {
        let listed = tenants::list(&front_of(&front, user), TenantsRequest::default()).await;
        let listed = listed.unwrap();
        let prefixes = listed.quotas.into_iter().map(|it| it.quota.unwrap().prefix);
        let prefixes = prefixes.map(|prefix| prefix.escape_ascii().to_string());
        let users = listed.rates.into_iter().map(|it| it.rate.unwrap().user);
        prefixes.chain(users).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(shown(ANN).await, "ann/ ann");
    assert_eq!(shown(BOB).await, "bob/x/ bob");
    assert_eq!(shown("stranger").await, "");
    grant(&server, BOB, Privilege::Monitoring.role());
    for user in [ROOT, BOB] {
        assert_eq!(shown(user).await, "ann/ bob/x/ carl/ ann bob");
    }
}

#[tokio::test]
async fn put_of_a_full_prefix_stays_out_of_the_log_unless_the_member_only_lags() {
    let server = member_at(FEATURE_LEVEL_NET_QUOTAS);
    as_root(&server, AuthChange::QuotaSet(quota("ann/", 0, 1)));
    let front = front(&server);
    assert_eq!([put(&front, ANN, 1).await, put(&front, ANN, 1).await], ["", ""]);
    let applied = server.reader().applied();
    assert_eq!(put(&front, ANN, 2).await, NO_SPACE);
    assert_eq!(server.reader().applied(), applied);
    assert_eq!(server.reader().auth().tenants().quota(b"ann/").unwrap().refused, 1);

    let delete = pb::DeleteRangeRequest { key: "ann/1".into(), ..Default::default() };
    server.lag_behind(Command::By(Caller::certified(ANN), Command::DeleteRange(delete).into()), 0);
    assert_eq!(put(&front, ANN, 2).await, "");
}

#[tokio::test]
async fn limits_change_only_from_their_feature_level_on() {
    let server = member_at(FEATURE_LEVEL_PROMISES);
    let front = front(&server);
    let change = async |change: &Change| {
        let request = TenantChange { change: Some(change.clone()) };
        error_of(call(&front, ROOT, Method::TenantsChange, &request)).await
    };
    let changes = [
        Change::SetQuota(quota("ann/", 0, 1)),
        Change::SetQuota(quota("bob/", 0, 1)),
        Change::RemoveQuota("bob/".into()),
        Change::SetRate(Rate { user: BOB.into(), requests_per_second: 1, bytes_per_second: 0 }),
        Change::TikvAuth(true),
    ];
    assert_eq!(put(&front, ANN, 1).await, "");
    let applied = server.reader().applied();
    for one in &changes {
        assert!(change(one).await.contains("need feature level 7"), "{one:?}");
    }
    assert_eq!(server.reader().applied(), applied);
    as_root(&server, Command::RaiseLevel(FEATURE_LEVEL_TENANTS));
    for one in &changes {
        assert_eq!(change(one).await, "", "{one:?}");
    }
    assert_eq!(put(&front, ANN, 2).await, NO_SPACE);
    let listed = tenants::list(&front_of(&front, ROOT), TenantsRequest::default()).await.unwrap();
    assert_eq!((listed.quotas.len(), listed.rates.len(), listed.tikv_auth), (1, 1, true));
}

#[tokio::test]
async fn user_never_takes_the_last_leases_once_tenants_have_limits() {
    for (has_limits, shares) in [(false, [10, 0]), (true, [5, 3])] {
        let server = member_at(FEATURE_LEVEL_TENANTS);
        if has_limits {
            as_root(&server, AuthChange::QuotaSet(quota("any/", 0, 1)));
        }
        let settings = settings(Limits { leases_max: 10, ..Limits::default() });
        let front = Front::new(server, settings, Arc::default());
        for (user, share) in [ANN, BOB].into_iter().zip(shares) {
            let request = pb::LeaseGrantRequest { ttl: 600, id: 0 };
            for _ in 0..share {
                lease::grant(&front_of(&front, user), request).await.unwrap();
            }
            let refused = lease::grant(&front_of(&front, user), request).await;
            assert!(matches!(refused, Err(ServerError::TooManyLeases)), "{user}: {refused:?}");
        }
    }
}

#[tokio::test]
async fn lease_is_granted_although_another_user_has_taken_the_next_ids() {
    let front = front(&member_at(FEATURE_LEVEL_TENANTS));
    let grant = async |user, id| {
        lease::grant(&front_of(&front, user), pb::LeaseGrantRequest { ttl: 600, id }).await
    };
    let first = grant(ANN, 0).await.unwrap().id;
    grant(ANN, first + 1).await.unwrap();
    assert!(grant(BOB, 0).await.unwrap().id > 0);
    grant(BOB, first + 1).await.unwrap_err();
}

#[tokio::test]
async fn user_never_takes_the_last_watchers_once_tenants_have_limits() {
    let server =
        member_with(FEATURE_LEVEL_TENANTS, WatchLimits { watchers_max: 4, ..<_>::default() });
    let front = front(&server);
    let watch = async |user: &str| {
        let create = pb::WatchCreateRequest { key: format!("{user}/").into(), ..<_>::default() };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        let request = pb::WatchRequest { request_union };
        let mut events = call(&front, user, Method::Watch, &request).await.unwrap();
        let first = events.message::<pb::WatchResponse>().await.unwrap().unwrap();
        (!first.canceled).then_some(events)
    };
    let mut held = vec![watch(ANN).await.unwrap(), watch(ANN).await.unwrap()];
    assert!(watch(ANN).await.is_some(), "without limits there are no shares");
    as_root(&server, AuthChange::QuotaSet(quota("any/", 0, 1)));
    assert!(watch(ANN).await.is_none());
    assert!(watch(BOB).await.is_some());
    held.pop();
    assert!(watch(ANN).await.is_some());
}

#[test]
fn failing_logins_of_one_user_hold_one_place_in_the_queue() {
    let limits = Limits {
        passwords_max: 1,
        passwords_waiting_max: 8,
        failed_logins_max: 0,
        ..Limits::default()
    };
    let front = Front::new(home().server, settings(limits), Arc::default());
    let log_in = |name: &str, password: &str| {
        let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        let connection = front.for_client();
        Box::pin(async move { authenticate(&connection, request).await })
    };
    narrow_runtime().block_on(unconstrained(async {
        let busy = occupy_blocking_thread();
        let mut logins: Vec<_> = (0..20).map(|_| log_in("owner", "old")).collect();
        logins.extend(["reader", "writer", "stranger"].map(|name| log_in(name, name)));
        let waiting = FuturesUnordered::new();
        for mut login in logins {
            if poll!(&mut login).is_pending() {
                waiting.push(login);
            }
        }
        drop(busy);
        let are_right: Vec<_> = waiting.map(|outcome| outcome.is_ok()).collect().await;
        assert_eq!(are_right.iter().filter(|it| !**it).count(), 9, "one is checked, eight wait");
        assert!(are_right[..2].contains(&true), "{are_right:?}");
    }));
}

#[tokio::test]
async fn usage_limits_and_refusals_are_metrics() {
    let server = member_at(FEATURE_LEVEL_TENANTS);
    as_root(&server, AuthChange::QuotaSet(quota("ann/", 350, 7)));
    as_root(&server, AuthChange::QuotaSet(quota("\"\n", 0, 0)));
    set_rate(&server, BOB, 5, 900);
    exhaust(&server, BOB);
    let front = front(&server);
    for (number, error) in [(1, ""), (1, ""), (2, ""), (3, NO_SPACE)] {
        assert_eq!(put(&front, ANN, number).await, error);
    }
    assert_eq!(put(&front, BOB, 1).await, "etcdserver: too many requests");
    let home = Home::over(server, Settings::default());
    let (_, page) = ask(home.address, "GET", "/metrics");
    assert!(!page.contains("ann/") && !page.contains("bob"), "{page}");
    assert!(page.contains("quorate_quota_keys{prefix=\"#2\"} 2\n"), "{page}");
    assert!(page.contains("quorate_rate_limit_requests{user=\"#1\"} 5\n"), "{page}");
    as_root(&home.server, AuthChange::Enable(false));
    let (_, page) = ask(home.address, "GET", "/metrics");
    let of = |label: &str| {
        let samples = page.lines().filter_map(|line| line.split_once(label));
        samples.map(|(name, value)| format!("{name}{value}")).collect::<Vec<_>>()
    };
    let of_ann = [
        "quorate_quota_live_bytes 200",
        "quorate_quota_history_bytes 100",
        "quorate_quota_keys 2",
        "quorate_quota_limit_bytes 350",
        "quorate_quota_limit_keys 7",
        "quorate_quota_refused_total 1",
    ];
    assert_eq!(of(r#"{prefix="ann/"}"#), of_ann);
    let of_bob = [
        "quorate_rate_requests_total 1",
        "quorate_rate_written_bytes_total 1",
        "quorate_rate_limit_requests 5",
        "quorate_rate_limit_bytes 900",
        "quorate_rate_refused_total 1",
    ];
    assert_eq!(of(r#"{user="bob"}"#), of_bob);
    assert_eq!(of(r#"{prefix="\\\"\\n"}"#).len(), 4, "it is escaped, and has no limits");
}

/// The code and the text of each finding whose code begins with `code`.
fn findings_of(server: &Memory, metrics: &Metrics, code: &str) -> Vec<String> {
    let mut report = HealthReport::default();
    examine_key_space(server, metrics, None, &mut report);
    let wanted = report.findings.iter().filter(|it| it.code.starts_with(code));
    let warnings = wanted.filter(|it| it.severity == Severity::Warning);
    warnings.map(|it| format!("{}: {}", it.code, it.what)).collect()
}

fn findings(server: &Memory) -> Vec<String> {
    let codes = ["tenant-quota-low", "tenant-limits-dormant"];
    codes.iter().flat_map(|code| findings_of(server, &Metrics::default(), code)).collect()
}

#[test]
fn isolation_is_judged_again_after_each_change() {
    let server = member_at(FEATURE_LEVEL_TENANTS);
    let metrics = Metrics::default();
    let found = || findings_of(&server, &metrics, "tenant-").join("\n");
    assert_eq!(found(), "");
    as_root(&server, AuthChange::QuotaSet(quota("ann/", 1_000, 0)));
    assert!(found().ends_with(r#"keys: bob (prefix "bob/")."#), "{}", found());
    as_root(&server, AuthChange::QuotaSet(quota("bob/", 1_000, 0)));
    assert_eq!(found(), "");
    set_rate(&server, BOB, 10, 0);
    assert!(found().ends_with("no rate of requests: ann."), "{}", found());
}

#[tokio::test]
async fn prefixes_near_their_limits_are_findings_with_the_fullest_first() {
    let server = member_at(FEATURE_LEVEL_TENANTS);
    as_root(&server, AuthChange::QuotaSet(quota("ann/", 250, 0)));
    as_root(&server, AuthChange::QuotaSet(quota("bob/", 0, 1)));
    let front = front(&server);
    assert_eq!(put(&front, ANN, 1).await, "");
    assert_eq!(findings(&server), [""; 0]);
    for user in [ANN, BOB] {
        assert_eq!(put(&front, user, 1).await, "");
    }
    let expected = [
        "tenant-quota-low: The prefix bob/ has 1 of its 1 keys.",
        "tenant-quota-low: The prefix ann/ takes 80 % of its quota, its history alone 40 %.",
    ];
    assert_eq!(findings(&server), expected);

    as_root(&server, Command::RaiseLevel(FEATURE_LEVEL_NET_QUOTAS));
    as_root(&server, AuthChange::QuotaRemove("bob/".into()));
    assert_eq!(findings(&server), [""; 0]);
    for (number, what) in [
        (2, "takes 80 % of its quota with its live keys"),
        (2, "takes 80 % of its quota with its live keys"),
        (2, "takes 100 % of its quota, its history alone 60 %"),
    ] {
        assert_eq!(put(&front, ANN, number).await, "");
        assert_eq!(findings(&server), [format!("tenant-quota-low: The prefix ann/ {what}.")]);
    }
}

#[test]
fn limits_that_were_restored_below_their_level_are_a_finding_until_it_rises() {
    let mut loader = Loader::open(Box::new(MemoryEngine::new())).unwrap();
    loader.change_auth(vec![AuthChange::QuotaSet(quota("ann/", 1_000, 0))]).unwrap().unwrap();
    let store = loader.finish(Applied { index: 1, term: 1 }).unwrap();
    let server = Memory::over(store, WatchLimits::default());
    let found = findings(&server);
    assert!(matches!(&*found, [one] if one.starts_with("tenant-limits-dormant")), "{found:?}");
    as_root(&server, Command::RaiseLevel(FEATURE_LEVEL_TENANTS));
    assert_eq!(findings(&server), [""; 0]);
}
