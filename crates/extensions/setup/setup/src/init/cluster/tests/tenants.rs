//! The keys `tenants` and `tikv-auth` of `cluster.yaml`.

use quorate_description::{Declaration, Limits};
use quorate_etcd_kv::auth::{QUOTA_PREFIX_BYTES_MAX, QUOTAS_MAX};

use super::*;

const USERS: &str = "users: [x=/x/, y=/x/y/, twin=/x/, days, root]";

fn describe(prod: &Directory, lines: &str) {
    prod.edit(|_| {}).replace(DESCRIPTION, "users: []", &format!("{USERS}\n{lines}"));
}

fn with_limits(names: &str) -> Observation {
    let mut seen = running(names);
    seen.cluster.as_mut().unwrap().access.limits = Some(Limits::default());
    seen
}

#[test]
fn tenants_are_kept_declared_and_refused_below_their_level() {
    let prod = Directory::new("a", Mode::Tikv);
    describe(
        &prod,
        r#"tikv-auth: true
tenants:
  x: {quota-bytes: 2KiB, quota-keys: 3, requests-per-second: 4, bytes-per-second: 5}
  days:
    roles: [builtin:backup]
    tikv: {read: [{from: "\0\x7f\x85", to: ""}], write: [w/]}"#,
    );
    assert_has(&prod.steps("a"), "upgrade finalize");
    let steps = prod.script(&Act::Update, with_limits("a")).unwrap();
    for words in ["quota set /x/ --bytes 2048 --keys 3", "--requests 4 --bytes 5", "close TiKV's"] {
        assert_has(&steps, words);
    }
    let described = Description::read(&prod.path.join(DESCRIPTION)).unwrap();
    assert_eq!(Written::read(&prod.path.join(WRITTEN)).unwrap().wanted, described);
    assert_eq!(
        Declaration::parse(&prod.read(DECLARATION)).unwrap().record.tenants,
        described.tenants
    );
    for act in [Act::Renew { days: None }, restore("/srv/x.db", "")] {
        prod.script(&act, running("a")).unwrap();
    }
}

#[test]
fn tenants_that_can_stop_or_read_each_other_are_warned_of() {
    let prod = Directory::new("a", Mode::Tikv);
    prod.edit(|_| {}).replace(
        DESCRIPTION,
        "users: []",
        "users: [t1=/t1, t10=/t10]\ntikv-auth: true\n\
         tenants: {t10: {quota-bytes: 5GiB, requests-per-second: 9}}",
    );
    let warnings = |act: &Act, seen: &Observation| {
        record::in_situation(&prod, act, seen, |it| isolation::warnings(&prod.path, it))
    };
    let said = warnings(&Act::Update, &with_limits("a"));
    assert_eq!(warnings(&Act::Update, &Observation::default()), said);
    assert_eq!(warnings(&restore("/srv/x.db", ""), &Observation::default()), "");
    for words in [
        r#"t1 (prefix "/t1") can read and write keys of t10 (prefix "/t10")"#,
        "10240 MiB, and quota-backend-bytes is 8192 MiB",
        r#"all their keys: t1 (prefix "/t1")."#,
        "have no rate of requests: t1.",
        "no quota counts TiKV's keys",
    ] {
        assert_has(&said, words);
    }
    let mut larger = with_limits("a");
    larger.cluster.as_mut().unwrap().quota_bytes = Some(40 << 30);
    assert!(!warnings(&Act::Update, &larger).contains("quota-backend-bytes"));
}

#[test]
fn mistakes_in_tenants_are_named() {
    let prod = Directory::new("a", Mode::Tikv);
    for (tenants, words) in [
        ("[x]", "a map of users"),
        ("{x: 5}", "give a map with"),
        ("{x: {}, x: {}}", "x is given twice"),
        ("{x: {quota-keys: 1, quota-keys: 2}}", "quota-keys is given twice"),
        ("{x: {quota: 1}}", "not known"),
        ("{x: {quota-keys: 0}}", "above 0"),
        ("{x: {requests-per-second: -1}}", "above 0"),
        ("{x: {quota-bytes: 0KiB}}", "above 0"),
        ("{x: {bytes-per-second: 2G}}", "GiB or TiB"),
        ("{x: {roles: [root]}}", "builtin:backup"),
        ("{other: {}}", "not among the users"),
        ("{root: {}}", "is root"),
        ("{days: {quota-keys: 1}}", "needs a prefix"),
        ("{x: {quota-keys: 1}, y: {quota-bytes: 1}}", "overlap"),
        ("{x: {quota-keys: 1}, twin: {quota-keys: 1}}", "overlap"),
        ("{x: {tikv: [a]}}", "read, write or readwrite"),
        ("{x: {tikv: {all: [a]}}}", "read, write or readwrite"),
        ("{x: {tikv: {read: a}}}", "give a list"),
        ("{x: {tikv: {read: [a b]}}}", "lacks a comma"),
        ("{x: {tikv: {read: ['']}}}", "is empty"),
        ("{x: {tikv: {read: [{from: a}]}}}", "give a list"),
        ("{x: {tikv: {read: [{from: a, to: b, by: c}]}}}", "give a list"),
        ("{x: {tikv: {read: [{from: b, to: b}]}}}", "a later end"),
        ("{x: {tikv: {read: [a], write: [{from: a, to: b}]}}}", "given twice"),
        ("{}\ntikv-auth: 1", "true or false"),
    ] {
        describe(&prod, &format!("tenants: {tenants}"));
        assert_has(&prod.run(&Act::Update, with_limits("a")), words);
    }
}

#[test]
fn tenants_fit_the_mode_and_the_limits_of_quotas() {
    let check = |mode, prefixes: &[String], tenant: &str, tikv_auth| {
        let mut wanted =
            Description { tikv_auth, mode, ..Description::new(hosts("a"), "/b".into()) };
        for (number, prefix) in prefixes.iter().enumerate() {
            wanted.users.push(User::parse(&format!("u{number}={prefix}")).unwrap());
            wanted.tenants.insert(format!("u{number}"), serde_json::from_str(tenant).unwrap());
        }
        super::super::tenants::check(&wanted).err().unwrap_or_default()
    };
    let quota = r#"{"quota-keys": 1}"#;
    let longest = ["x".repeat(QUOTA_PREFIX_BYTES_MAX)];
    assert_eq!(check(Mode::Accountable, &longest, quota, None), "");
    assert_has(&check(Mode::Bft, &longest, quota, None), "bft has no");
    assert_has(&check(Mode::Raft, &longest, r#"{"tikv": {}}"#, None), "mode: tikv");
    assert_has(&check(Mode::Raft, &[], "", Some(true)), "mode: tikv");
    assert_has(&check(Mode::Raft, &[format!("{}x", longest[0])], quota, None), "at most");
    let many: Vec<_> = (0..=QUOTAS_MAX).map(|it| format!("{it}/")).collect();
    assert_has(&check(Mode::Raft, &many, quota, None), "give fewer");
}

#[test]
fn earlier_directory_is_not_switched_to_tikv_auth() {
    let prod = Directory::new("a", Mode::Tikv);
    let again = Written::read(&prod.path.join(WRITTEN)).unwrap().wanted;
    let steps = prod.script(&Act::Update, with_limits("a")).unwrap();
    assert!(steps.contains("add `tikv-auth: true`") && !steps.contains("close TiKV's"), "{steps}");
    assert!(!prod.read("hosts/a/quorate.yaml").contains("tikv-auth") && again.tikv_auth.is_none());
}

#[test]
fn directories_of_releases_with_tenants_keep_their_record() {
    for version in ["0.5.0", "0.6.0"] {
        let prod = Directory::of_release(version);
        let files = || [WRITTEN, ".changes", ".past", "backup.pub"].map(|it| prod.read(it));
        let record = || Declaration::parse(&prod.read(DECLARATION)).unwrap().record;
        let files_before = files();
        let before = record();
        assert!(before.retired_users.contains("guest") && before.tenants.contains_key("app"));
        assert_eq!(before.deployment.as_ref().map(|it| it.backup_key), Some(2));
        assert_has(&prod.script(&Act::Update, with_limits("a b c")).unwrap(), "ctl apply");
        assert_eq!((files(), record()), (files_before, before));
    }
}
