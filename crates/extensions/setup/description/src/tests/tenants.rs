//! Limits, built-in roles and rights on TiKV's API.

use quorate_etcd_kv::auth::TikvGrant;
use quorate_etcd_proto::{
    authpb::permission::Type,
    inspect::{Quota, Rate},
};
use serde_json::{Value, json};

use super::*;

fn with_tenants(changes: &str, users: &str, tenants: Value) -> Declaration {
    let mut declared = declared(changes, users);
    declared.record.tenants = serde_json::from_value(tenants).unwrap();
    declared
}

fn full() -> Declaration {
    let tenants = json!({
        "app": {"quota-bytes": 9, "requests-per-second": 5, "roles": ["builtin:monitoring"]},
        "ops": {"bytes-per-second": 7, "roles": ["builtin:backup"], "tikv": {"read": ["t"]}},
    });
    let mut declared = with_tenants("a", "app=/app/ ops", tenants);
    declared.record.tikv_auth = Some(true);
    declared
}

fn quota(prefix: &'static str, bytes_max: u64, keys_max: u64) -> AuthChange {
    AuthChange::QuotaSet(Quota { prefix: prefix.into(), bytes_max, keys_max })
}

fn tikv_grants(cluster: &Cluster, user: &str) -> Vec<TikvGrant> {
    let access = cluster.access();
    let permissions = access.users[user].iter().filter_map(|it| access.roles.get(it)).flatten();
    permissions.filter_map(TikvGrant::of).collect()
}

fn grant(kind: Type, start: &'static str, end: &'static str) -> TikvGrant {
    TikvGrant { kind, start: start.into(), end: end.into() }
}

#[test]
fn limits_come_before_the_rights_and_tikv_auth_after() {
    let mut cluster = Cluster::default();
    let lines = cluster.apply(&full()).unwrap();
    assert_eq!(
        lines[5..8],
        [
            "quota set /app/ --bytes 9 --keys 0",
            "quota rate app --requests 5 --bytes 0",
            "quota rate ops --requests 0 --bytes 7",
        ]
    );
    assert!(lines.contains(&"role grant-permission quorate/tikv/ops TiKV READ [t, u)".into()));
    assert_eq!(lines.last().unwrap(), "settings set tikv-auth on");
    assert_eq!(cluster.access().users["app"], ["app", "builtin:monitoring", "quorate/tikv/app"]);
    assert_eq!(tikv_grants(&cluster, "app"), [grant(Type::Readwrite, "/app/", "/app0")]);
    assert_eq!(tikv_grants(&cluster, "ops"), [grant(Type::Read, "t", "u")]);
}

#[test]
fn removal_takes_back_only_what_was_described_wherever_it_is_interrupted() {
    let mut before = Cluster::default();
    before.apply(&full()).unwrap();
    let rate = Rate { user: "app".into(), requests_per_second: 5, bytes_per_second: 3 };
    before.0.extend([quota("/app/", 9, 4), quota("/hand/", 1, 1), AuthChange::RateSet(rate)]);
    let request =
        AuthUserGrantRoleRequest { user: "ops".into(), role: "builtin:maintenance".into() };
    before.0.push(AuthChange::UserGrantRole(request));
    assert_eq!(before.apply(&full()).unwrap(), [""; 0]);

    let bare = declared("a b", "app=/app/ ops");
    let mut whole = before.clone();
    assert_eq!(
        whole.apply(&bare).unwrap(),
        [
            "user revoke-role app builtin:monitoring",
            "role delete quorate/tikv/app",
            "user revoke-role ops builtin:backup",
            "role delete quorate/tikv/ops",
            "quota set /app/ --bytes 0 --keys 4",
            "quota rate app --requests 0 --bytes 3",
            "quota rate ops --requests 0 --bytes 0",
        ]
    );
    let changes = reconcile(&bare, &before.access()).unwrap();
    for count in 1..changes.len() {
        let mut cluster = Cluster([&before.0, &changes[..count]].concat());
        cluster.apply(&bare).unwrap();
        assert_eq!(cluster.access(), whole.access());
    }
    let limits = before.access().limits.unwrap();
    assert_eq!(changes.iter().filter(|it| limits.is_lifted_by(it)).count(), 3);
    assert!(!limits.is_lifted_by(&quota("/app/", 10, 5)));
}

#[test]
fn quota_and_tikv_right_follow_a_prefix_that_overlaps_the_former() {
    let mut cluster = Cluster::default();
    cluster.apply(&full()).unwrap();
    let mut moved = with_tenants("a b", "app=/app/x/", json!({"app": {"quota-keys": 2}}));
    moved.record.tikv_auth = Some(false);
    let lines = cluster.apply(&moved).unwrap();
    let of_quotas: Vec<_> = lines.iter().filter(|it| it.contains("quota")).collect();
    assert_eq!(of_quotas[0], "quota remove /app/");
    assert_eq!(of_quotas.last().unwrap().as_str(), "quota set /app/x/ --bytes 0 --keys 2");
    assert_eq!(tikv_grants(&cluster, "app"), [grant(Type::Readwrite, "/app/x/", "/app/x0")]);
    assert!(!cluster.access().limits.unwrap().tikv_auth);
}

#[test]
fn tikv_right_by_hand_stays_until_such_rights_are_described() {
    let mut cluster = Cluster::default();
    cluster.apply(&declared("a", "app=/app/")).unwrap();
    let perm = Some(grant(Type::Write, "", "").to_permission());
    let request = AuthRoleGrantPermissionRequest { name: "app".into(), perm };
    cluster.0.push(AuthChange::RoleGrantPermission(request));
    assert_eq!(cluster.apply(&declared("a b", "app=/app/")).unwrap(), [""; 0]);
    cluster.apply(&with_tenants("a b c", "app=/app/", json!({"app": {"tikv": {}}}))).unwrap();
    assert_eq!(tikv_grants(&cluster, "app"), []);
}

#[test]
fn reused_name_gets_its_rate_in_an_earlier_backup() {
    let mut backup = Cluster::default();
    backup.apply(&full()).unwrap();
    let mut later = with_tenants("a b c", "ops", json!({"ops": {"bytes-per-second": 7}}));
    later.past.reused_names.insert("ops".into(), 3);
    backup.apply(&later).unwrap();
    assert!(store_after(&backup.0).reader().auth().tenants().pace("ops").is_some());
}

#[test]
fn described_off_is_recorded_in_a_backup_without_a_choice() {
    let mut declared = declared("a", "");
    declared.record.tikv_auth = Some(false);
    let mut backup = Cluster::default();
    assert_eq!(backup.apply(&declared).unwrap().last().unwrap(), "settings set tikv-auth off");
    assert!(!store_after(&backup.0).reader().auth().tenants().is_tikv_auth_unset());
}

#[test]
fn tenants_that_the_cluster_cannot_take_are_refused() {
    let mut only_setting = declared("a", "");
    only_setting.record.tikv_auth = Some(true);
    for declared in [only_setting, with_tenants("a", "app", json!({"app": {}}))] {
        assert_eq!(reconcile(&declared, &Access::default()), Err(Refusal::LevelTooLow));
    }
    for other in ["/", "/app/x"] {
        let refusal = Cluster(vec![quota(other, 1, 1)]).apply(&full()).unwrap_err();
        assert_eq!(
            refusal,
            Refusal::QuotaOverlaps { described: "/app/".into(), other: other.into() }
        );
    }
    let hidden = Err(Refusal::HiddenRole("builtin:backup".into()));
    assert_eq!(Cluster(vec![AuthChange::RoleAdd("builtin:backup".into())]).apply(&full()), hidden);
    let mut named_so = full();
    named_so.record.users.insert("builtin:backup".into(), Some("/b/".into()));
    assert_eq!(Cluster::default().apply(&named_so), hidden);
}

#[test]
fn superseding_needs_the_same_tenants() {
    let record = full().record;
    let others = [
        Record { tikv_auth: None, ..record.clone() },
        Record { tenants: [].into(), ..record.clone() },
    ];
    assert!(others.iter().all(|it| it.supersede_id() != record.supersede_id()));
    assert!(record.lines().contains("tenants: {\"app\"") && record.lines().contains("auth: true"));
}

#[test]
fn revoked_tikv_right_is_shown_with_the_clients_keys() {
    let mut cluster = Cluster::default();
    let lines = ["/old/", "/new/"].map(|prefix| {
        let mut next = declared("a", &format!("app={prefix}"));
        next.record.tikv_auth = Some(true);
        cluster.apply(&next).unwrap()
    });
    let revoked = "role revoke-permission quorate/tikv/app TiKV [/old/, /old0)";
    assert!(lines[1].iter().any(|it| it == revoked), "{lines:?}");
}
