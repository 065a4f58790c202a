//! Reconciliations, applied to a real key space.

mod repository;
mod tenants;

use quorate_engine::MemoryEngine;
use quorate_etcd_kv::{Applied, Store, auth::AuthChange, transfer::Loader};
use quorate_etcd_proto::{
    authpb::{self, Permission},
    etcdserverpb::{AuthRoleGrantPermissionRequest, AuthUserGrantRoleRequest},
};

use super::*;

/// The declaration after these changes, with users as in `cluster.yaml`.
fn declared(changes: &str, users: &str) -> Declaration {
    let changes: Vec<_> = changes.split(' ').map(str::to_owned).collect();
    let user = |text: &str| match text.split_once('=') {
        Some((name, prefix)) => (name.to_owned(), Some(prefix.to_owned())),
        None => (text.to_owned(), None),
    };
    let record = Record {
        token: "T".into(),
        serial: changes.len() as u64,
        change: changes.last().unwrap().clone(),
        repository: "/mnt/b".into(),
        users: users.split_whitespace().map(user).collect(),
        authorities: [(1, "ca1".into())].into(),
        ..Record::default()
    };
    Declaration::new(record, changes)
}

fn store_after(changes: &[AuthChange]) -> Store {
    let mut loader = Loader::open(Box::new(MemoryEngine::new())).unwrap();
    loader.change_auth(changes.to_vec()).unwrap().unwrap();
    loader.raise_level(quorate_etcd_kv::FEATURE_LEVEL_TENANTS).unwrap();
    loader.finish(Applied { index: 1, term: 1 }).unwrap()
}

/// A cluster, as all changes that it has applied.
#[derive(Clone, Default)]
struct Cluster(Vec<AuthChange>);

impl Cluster {
    fn access(&self) -> Access {
        let auth: &quorate_etcd_kv::auth::AuthStore = &store_after(&self.0).reader().auth().clone();
        auth.into()
    }

    fn apply(&mut self, declared: &Declaration) -> Result<Vec<String>, Refusal> {
        let changes = reconcile(declared, &self.access())?;
        self.0.extend(changes.clone());
        assert_eq!(reconcile(declared, &self.access()), Ok(Vec::new()));
        Ok(changes.iter().filter_map(summary).collect())
    }

    fn grant(&mut self, role: &str, key: &'static str, end: &'static str) {
        let perm = Some(Permission { perm_type: 0, key: key.into(), range_end: end.into() });
        let request = AuthRoleGrantPermissionRequest { name: role.into(), perm };
        self.0.push(AuthChange::RoleGrantPermission(request));
    }

    fn add_user(&mut self, name: &'static str, roles: &[&str]) {
        let user =
            authpb::User { name: name.into(), password: "hash".into(), ..Default::default() };
        self.0.push(AuthChange::UserAdd(user));
        for &role in roles {
            let request = AuthUserGrantRoleRequest { user: name.into(), role: role.into() };
            self.0.push(AuthChange::UserGrantRole(request));
        }
    }
}

#[test]
fn empty_cluster_gets_authentication_and_the_users() {
    assert_eq!(
        Cluster::default().apply(&declared("a", "app=/app/ free")).unwrap(),
        [
            "user add root",
            "user grant-role root root",
            "auth enable",
            "user add app",
            "role add app",
            "role grant-permission app READWRITE [/app/, /app0)",
            "user grant-role app app",
            "user add free",
        ]
    );
}

#[test]
fn new_user_takes_no_password() {
    let mut cluster = Cluster::default();
    cluster.apply(&declared("a", "app=/app/")).unwrap();
    let reader = store_after(&cluster.0).reader();
    assert!(reader.auth().user("app").unwrap().options.is_some_and(|it| it.no_password));
}

#[test]
fn confined_user_keeps_its_password_and_loses_all_other_rights() {
    let mut cluster = Cluster(vec![AuthChange::RoleAdd("app".into())]);
    for (key, end) in [("/app/", "/app0"), ("/app/", "/b"), ("/", "/app0"), ("k", "")] {
        cluster.grant("app", key, end);
    }
    for name in ["app", "free", "other"] {
        cluster.add_user(name, &["app", "root"]);
    }
    cluster.apply(&declared("a", "app=/app/ free")).unwrap();
    let access = cluster.access();
    let only = Permission { perm_type: 2, key: "/app/".into(), range_end: "/app0".into() };
    assert_eq!(access.roles["app"], [only]);
    assert_eq!(access.users["app"], ["app"]);
    assert_eq!([&access.users["free"], &access.users["other"]], [&["app", "root"]; 2]);
    assert_eq!(store_after(&cluster.0).reader().auth().user("app").unwrap().password, "hash");
}

#[test]
fn range_that_is_stored_twice_is_revoked_once() {
    let twice = vec![Permission { key: "k".into(), ..Permission::default() }; 2];
    let access = Access { roles: [("app".into(), twice)].into(), ..Access::default() };
    let changes = reconcile(&declared("a", "app=/app/"), &access).unwrap();
    let revocations = changes.iter().filter(|it| matches!(it, AuthChange::RoleRevokePermission(_)));
    assert_eq!(revocations.count(), 1);
}

#[test]
fn retired_user_is_deleted_although_no_record_has_it() {
    let mut cluster = Cluster::default();
    cluster.add_user("old", &[]);
    let mut next = declared("a", "");
    next.record.retired_users.extend(["old".to_owned(), "absent".to_owned()]);
    assert_eq!(cluster.apply(&next).unwrap().last().unwrap(), "user delete old");
}

#[test]
fn interrupted_change_is_finished_and_refuses_the_older_directory() {
    let first = declared("a", "app=/app/ guest=/guest/");
    let second = declared("a b", "app=/new/");
    let mut before = Cluster::default();
    before.apply(&first).unwrap();
    let changes = reconcile(&second, &before.access()).unwrap();
    let whole = Cluster([before.0.clone(), changes.clone()].concat()).access();
    assert!(!whole.users.contains_key("guest") && whole.roles[RECORD_ROLE].len() == 1);
    for count in 1..=changes.len() {
        let mut cluster = Cluster([&before.0, &changes[..count]].concat());
        assert!(matches!(cluster.apply(&first), Err(Refusal::Outdated { own_serial: 1, .. })));
        cluster.apply(&second).unwrap();
        assert_eq!(cluster.access(), whole);
    }
}

#[test]
fn edited_copy_is_refused_whatever_its_serial_number() {
    let mut cluster = Cluster::default();
    cluster.apply(&declared("a b", "app=/app/")).unwrap();
    for changes in ["a", "a x", "a x y"] {
        let refusal = cluster.apply(&declared(changes, "guest")).unwrap_err().to_string();
        for words in ["description in force", r#"users: ["app=/app/"]"#, "--supersede b"] {
            assert!(refusal.contains(words), "{refusal}");
        }
    }
    cluster.apply(&declared("a x b y", "app=/app/")).unwrap();
}

#[test]
fn retired_ca_never_returns() {
    let mut cluster = Cluster::default();
    cluster.apply(&declared("a", "")).unwrap();
    for changes in ["a b", "a b c"] {
        let mut next = declared(changes, "");
        next.record.authorities = [(2, "ca2".into())].into();
        cluster.apply(&next).unwrap();
    }
    let refusal = cluster.apply(&declared("a b c d", "")).unwrap_err();
    assert_eq!(refusal, Refusal::RetiredCa(1));
    assert!(refusal.to_string().contains("description in force"));
}

#[test]
fn other_repository_is_refused_unless_the_cluster_has_no_record() {
    let mut cluster = Cluster::default();
    let mut moved = declared("a b", "");
    moved.record.repository = "/mnt/new".into();
    assert_eq!(moved.check_repository(&cluster.access()), Ok(()));
    cluster.apply(&declared("a", "")).unwrap();
    let refusal = moved.check_repository(&cluster.access()).unwrap_err();
    assert!(refusal.to_string().contains("description in force"));
    cluster.apply(&moved).unwrap();
    assert_eq!(moved.check_repository(&cluster.access()), Ok(()));
}

#[test]
fn record_of_another_cluster_is_replaced_and_its_users_stay() {
    let mut cluster = Cluster::default();
    cluster.apply(&declared("a b", "app")).unwrap();
    let mut other = declared("x", "");
    other.record.token = "U".into();
    assert_eq!(cluster.apply(&other).unwrap(), [""; 0]);
    assert_eq!(cluster.access().roles[RECORD_ROLE].len(), 1);
}

#[test]
fn unreadable_record_refuses_every_declaration() {
    for key in ["quorate/description/2:{}", "quorate/description/1:{"] {
        let mut cluster = Cluster(vec![AuthChange::RoleAdd(RECORD_ROLE.into())]);
        cluster.grant(RECORD_ROLE, key, "");
        assert_eq!(cluster.apply(&declared("a", "")), Err(Refusal::Unreadable));
    }
    assert!(Refusal::Unreadable.to_string().contains("description in force"));
}

#[test]
fn first_formats_open() {
    let record = r#"{"token":"T","serial":1,"change":"a","repository":"/mnt/b",
        "users":{"app":"/app/","free":null},"retired-users":[],"authorities":{"1":"ca1"},
        "retired-authorities":[]}"#;
    let first = declared("a", "app=/app/ free");
    let text = format!(r#"{{"format":1,"record":{record},"changes":["a"]}}"#);
    assert_eq!(Declaration::parse(&text).as_ref(), Ok(&first));
    assert_eq!(Declaration::parse(&first.to_text()).as_ref(), Ok(&first));
    assert!(Declaration::parse(&text.replace(r#"format":1"#, r#"format":2"#)).is_err());
    let key = format!("quorate/description/1:{record}").into();
    let roles = [("quorate/description".into(), vec![Permission { key, ..Default::default() }])];
    let access = Access { roles: roles.into(), ..Access::default() };
    assert_eq!(Record::all_in(&access, "T"), Ok(vec![first.record]));
}

#[test]
fn oversized_declaration_is_refused() {
    let text = declared("a", "").to_text() + &" ".repeat(DECLARATION_BYTES_MAX);
    assert!(Declaration::parse(&text).unwrap_err().contains("more than"));
}

#[test]
fn superseded_change_covers_its_ancestors_only() {
    let mut copy = declared("a c d", "app=/app/");
    copy.past.supersede(3);
    let mut cluster = Cluster::default();
    cluster.apply(&declared("a b", "app=/app/ temp")).unwrap();
    assert_eq!(cluster.clone().apply(&copy).unwrap(), ["user delete temp"]);
    cluster.apply(&declared("a b x", "")).unwrap();
    assert!(matches!(cluster.apply(&copy), Err(Refusal::Outdated { .. })));
}

#[test]
fn refusal_offers_the_newer_of_two_records() {
    let records = [declared("a b", ""), declared("a b c", "")].map(|it| it.record.permission());
    let access =
        Access { roles: [(RECORD_ROLE.into(), records.to_vec())].into(), ..Access::default() };
    let refusal = reconcile(&declared("a", ""), &access).unwrap_err().to_string();
    assert!(refusal.contains("--supersede c_"), "{refusal}");
}

/// The declaration that `init` writes after `written`, while `cluster` runs.
fn edited(written: &Declaration, changes: &str, users: &str, cluster: &Cluster) -> Declaration {
    let mut next = declared(changes, users);
    next.record = next.record.after(&written.record);
    next.past = written.past.clone();
    next.past.note(&written.record, &next.record, Some(&cluster.access()));
    next
}

#[test]
fn earlier_backup_revives_no_former_rights() {
    let mut cluster = Cluster::default();
    cluster.add_user("bob", &["root"]);
    cluster.add_user("ex", &[]);
    let mut last = declared("a", "ex=/secret/ bob old=/old/");
    cluster.apply(&last).unwrap();
    cluster.add_user("human", &["old"]);
    let mut backup = cluster.clone();
    for (changes, users) in [("a b", "ex=/public/ old=/new/"), ("a b c", "ex bob")] {
        last = edited(&last, changes, users, &cluster);
        cluster.apply(&last).unwrap();
    }
    let changes = reconcile(&last, &backup.access()).unwrap();
    for count in 0..=changes.len() {
        let mut interrupted = Cluster([&backup.0, &changes[..count]].concat());
        interrupted.apply(&last).unwrap();
        assert_eq!(interrupted.access(), cluster.access());
    }
    backup.apply(&last).unwrap();
    assert_eq!(store_after(&backup.0).reader().auth().user("bob").unwrap().password, "");
}

#[test]
fn edit_whose_steps_never_ran_takes_no_rights() {
    let mut cluster = Cluster::default();
    cluster.add_user("ops", &["root"]);
    let first = declared("a", "ops");
    cluster.apply(&first).unwrap();
    for typo in ["", "ops=/x/"] {
        let mistaken = edited(&first, "a b", typo, &cluster);
        let reverted = edited(&mistaken, "a b c", "ops", &cluster);
        assert_eq!(cluster.clone().apply(&reverted).unwrap(), [""; 0]);
    }
}

#[test]
fn user_that_becomes_plain_keeps_the_rights_given_by_hand() {
    let mut cluster = Cluster::default();
    let first = declared("a", "app=/app/");
    cluster.apply(&first).unwrap();
    cluster.grant("app", "k", "");
    let plain = edited(&first, "a b", "app", &cluster);
    assert_eq!(cluster.apply(&plain).unwrap(), [""; 0]);
}

fn deployed(mode: &str, backup_key: u64) -> Declaration {
    let mut declared = declared("a", "app");
    let deployment = Deployment { mode: mode.into(), backup_key, ..Deployment::default() };
    declared.record.deployment = Some(deployment);
    declared
}

#[test]
fn replaced_backup_key_never_returns() {
    let mut cluster = Cluster::default();
    cluster.apply(&deployed("raft", 2)).unwrap();
    let refusal = cluster.apply(&deployed("raft", 1)).unwrap_err();
    assert_eq!(refusal, Refusal::ReplacedKeys { key: "backup-key", number: 2 });
    assert!(refusal.to_string().contains("description in force"));
}

#[test]
fn copy_may_be_ahead_of_the_record_that_it_supersedes() {
    for lost in [deployed("raft", 2).record, declared("a", "app").record] {
        assert_eq!(deployed("tikv", 3).record.superseded(&lost.supersede_id()), Ok(lost));
    }
}

#[test]
fn supersede_id_carries_any_retired_name_and_cannot_be_cut() {
    let copy = deployed("raft", 1).record;
    let mut lost = copy.clone();
    lost.retired_users.extend(["a,b%'é".to_owned(), "z".to_owned()]);
    let id = lost.supersede_id();
    assert!(id.ends_with(",user:a%2cb%25%27%c3%a9,user:z"), "{id}");
    assert_eq!(copy.superseded(&id), Ok(lost));
    for (end, _) in id.char_indices() {
        assert_eq!(copy.superseded(&id[..end]), Err(Refusal::Disagrees));
    }
}
