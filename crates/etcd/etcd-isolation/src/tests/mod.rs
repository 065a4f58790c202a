//! The findings as an operator reads them.

mod model;

use quorate_etcd_kv::{KeyRange, auth::TikvGrant};
use quorate_etcd_proto::authpb::permission::Type;

use super::*;
use crate::{overlaps::OVERLAP_STEPS_MAX, risk::EXAMPLES_MAX};

fn prefix(kind: Type, prefix: &str) -> Permission {
    let (key, range_end) = KeyRange::of_prefix(prefix.as_bytes());
    Permission { perm_type: kind.into(), key, range_end }
}

fn quota(prefix: &str, bytes_max: u64) -> Quota {
    Quota { prefix: prefix.to_owned().into(), bytes_max, keys_max: 0 }
}

/// Users, written as `NAME=PREFIX`, that each have a role of their own name, and no limits.
fn users(text: &str) -> Setup {
    let mut setup = Setup { has_auth: true, ..Setup::default() };
    setup.users.insert("root".into(), vec!["root".into()]);
    for (name, keys) in text.split(' ').filter_map(|user| user.split_once('=')) {
        setup.users.insert(name.into(), vec![name.into()]);
        setup.roles.insert(name.into(), vec![prefix(Type::Readwrite, keys)]);
    }
    setup
}

/// Two tenants that can neither stop nor read each other.
fn isolated() -> Setup {
    Setup {
        quotas: vec![quota("/blue/", 1 << 20), quota("/red/", 1 << 20)],
        rated_users: ["blue".into(), "red".into()].into(),
        database_bytes_max: Some(16 << 20),
        ..users("red=/red/ blue=/blue/")
    }
}

fn give(setup: &mut Setup, user: &str, role: &str) {
    setup.users.entry(user.into()).or_default().push(role.into());
}

/// Each finding as `SEVERITY CODE: EXAMPLES`, without `tenant-`.
fn shown(setup: &Setup) -> String {
    let line = |it: HealthFinding| {
        let examples = it.what.split_once(": ").map_or("", |(_, examples)| examples);
        let code = it.code.trim_start_matches("tenant-");
        format!("{} {code}: {examples}", it.severity.name()).trim_end().to_owned()
    };
    judge(setup).into_iter().map(line).collect::<Vec<_>>().join("\n")
}

fn after(change: impl FnOnce(&mut Setup)) -> String {
    let mut setup = isolated();
    change(&mut setup);
    shown(&setup)
}

#[test]
fn cluster_without_limits_has_no_finding() {
    let mut setup = users("kubernetes=/registry/ calico=/registry/calico/ admin=/");
    give(&mut setup, "ops", "root");
    setup.quotas.push(quota("/registry/", 0));
    setup.serves_tikv = true;
    assert_eq!(shown(&setup), "");
    assert_eq!(shown(&Setup::default()), "");
    assert_eq!(shown(&isolated()), "");
}

#[test]
fn mistyped_prefix_is_a_warning_until_the_role_is_shared() {
    let mut setup = users("t1=/t1 t10=/t10");
    let expected =
        r#"warning keys-shared: t1 (prefix "/t1") can read and write keys of t10 (prefix "/t10")."#;
    assert_eq!(shown(&setup), expected);
    give(&mut setup, "t1", "t10");
    assert_eq!(shown(&Setup { expects_tenants: true, ..setup }), "");
}

#[test]
fn nested_and_equal_prefixes_are_notes() {
    for text in ["a=/x b=/x/y", "a=/x/ b=/x/y", "a=/x b=/x", "a=x: b=x:y"] {
        let found = judge(&Setup { expects_tenants: true, ..users(text) });
        assert!(matches!(&*found, [one] if one.severity == Note), "{text}: {found:?}");
    }
}

#[test]
fn limits_that_are_not_in_force_are_reported() {
    assert_eq!(after(|it| it.has_auth = false), "warning limits-dormant:");
    assert_eq!(after(|it| it.serves_tikv = true), "warning limits-dormant:");
    assert_eq!(after(|it| it.has_dormant_limits = true), "warning limits-dormant:");
    let only_quotas = Setup { has_auth: false, rated_users: BTreeSet::new(), ..isolated() };
    assert_eq!(shown(&only_quotas), "note limits-dormant:");
}

#[test]
fn quotas_must_fit_the_cluster_with_their_history() {
    let expected = "warning quotas-oversold: with their history they may take 17 MiB, and \
                    quota-backend-bytes is 16 MiB.";
    assert_eq!(after(|it| it.quotas[0].bytes_max = (7 << 20) + 1), expected);
    for bytes_max in [(1 << 20) + 1, 7 << 20] {
        let found = after(|it| it.quotas[0].bytes_max = bytes_max);
        assert!(found.starts_with("note quotas-oversold: with their history, and the index"));
    }
    assert!(after(|it| it.quotas[0].bytes_max = u64::MAX).contains("oversold"));
}

#[test]
fn missing_limit_is_a_warning_only_beside_a_tenant_that_has_it() {
    assert_eq!(after(|it| _ = it.rated_users.pop_last()), "warning unlimited: red.");
    assert_eq!(after(|it| it.rated_users.clear()), "note unlimited: blue; red.");
    let only_bytes = after(|it| _ = it.users_rated_only_by_bytes.insert("blue".into()));
    assert_eq!(only_bytes, "warning unlimited: blue.");
    let mut shared_role = Setup { quotas: vec![quota("/blue/", 1)], ..isolated() };
    give(&mut shared_role, "blue", "red");
    assert_eq!(shown(&shared_role), r#"warning unlimited: red (prefix "/red/")."#);
    let only_keys = Quota { keys_max: 1, ..quota("/red/", 0) };
    assert_eq!(after(|it| it.quotas[1] = only_keys), r#"warning unlimited: red (prefix "/red/")."#);
    assert!(after(|it| it.quotas.clear()).starts_with("note unlimited: blue (prefix"));
    let shared = r#"note unlimited: blue and red (prefix "/")."#;
    assert_eq!(after(|it| it.quotas = vec![quota("/", 1)]), shared);
}

#[test]
fn roles_for_the_whole_cluster_are_reported_for_tenants() {
    assert_eq!(after(|it| give(it, "red", "root")), "warning privileged: red.");
    assert_eq!(after(|it| give(it, "ops", "root")), "note privileged: ops.");
    assert_eq!(after(|it| give(it, "saver", "builtin:backup")), "");
    assert_eq!(after(|it| give(it, "red", "builtin:monitoring")), "");
    for role in ["builtin:backup", "builtin:maintenance"] {
        let mut setup = isolated();
        give(&mut setup, "red", role);
        assert!(shown(&setup).starts_with("warning privileged: red can"));
        setup.roles.insert(role.into(), Vec::new());
        assert_eq!(shown(&setup), "");
    }
    for (is_rated, roles) in [(true, vec!["root"]), (false, vec!["red", "root"])] {
        let mut setup = isolated();
        setup.users.insert("red".into(), roles.into_iter().map(Into::into).collect());
        setup.rated_users.retain(|user| is_rated || user != "red");
        assert_eq!(shown(&setup), "warning privileged: red.");
    }
}

#[test]
fn grants_are_shown_as_they_were_given() {
    let tikv = TikvGrant { kind: Type::Write, start: "a".into(), end: "".into() };
    let range =
        |end: &'static str| Permission { range_end: end.into(), ..prefix(Type::Write, "a") };
    for (permission, text) in [
        (tikv.to_permission(), r#"note unlimited: red (all keys from "a" on TiKV's API)."#),
        (range(""), r#"warning unlimited: red (key "a")."#),
        (range("c\n"), r#"warning unlimited: red (keys from "a" to "c\n")."#),
    ] {
        let mut setup = Setup { serves_tikv: true, has_tikv_auth: true, ..isolated() };
        setup.roles.insert("red".into(), vec![permission]);
        assert_eq!(shown(&setup), text);
    }
}

#[test]
fn findings_of_a_thousand_tenants_are_short() {
    let long = "x".repeat(1_000);
    let text: Vec<_> = (1..=1_000).map(|nth| format!("{nth}{long}=/{long}{nth}")).collect();
    let mut setup = users(&text.join(" "));
    setup.rated_users.insert(format!("1{long}"));
    let found = judge(&setup);
    assert_eq!(found.len(), 3);
    assert!(found.iter().all(|it| it.what.len() < 1_500), "{found:?}");
    assert!(found[0].what.ends_with(&format!("; and {} more.", 100 - EXAMPLES_MAX)));
}

#[test]
fn comparison_that_is_cut_short_says_so() {
    let is_cut = |count| {
        let mut setup = Setup { expects_tenants: true, ..users("a=/") };
        setup.roles.insert("a".into(), vec![prefix(Type::Read, "/"); count]);
        risks(&setup).iter().any(|risk| risk.kind == Kind::TooManyOverlaps)
    };
    let most = (2 * OVERLAP_STEPS_MAX).isqrt();
    assert_eq!([most, most + 1].map(is_cut), [false, true]);
}

#[test]
fn holders_of_overlapping_roles_count_as_steps() {
    let mut setup = Setup { expects_tenants: true, ..users("") };
    for role in ["a", "b"] {
        setup.roles.insert(role.into(), vec![prefix(Type::Write, "/"); 40]);
        (0..1_000).for_each(|user| give(&mut setup, &user.to_string(), role));
    }
    assert_eq!(shown(&setup), "note keys-shared:");
}
