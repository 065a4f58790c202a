//! Each flag of a restore has its effect when it is given alone, and no other effect.

use std::{collections::BTreeMap, fs, path::Path, sync::Arc};

use quorate_cli_common::datadir::member_dir::locate;
use quorate_engine::{MemoryEngine, PROTECTION_PREFIX};
use quorate_etcd_disk::backup::{Export, Provenance, StoppedMember};
use quorate_etcd_kv::{
    Applied,
    auth::{AuthChange, ROOT},
    transfer::Loader,
};
use quorate_etcd_proto::{authpb::User, etcdserverpb::AuthUserGrantRoleRequest};
use quorate_host::RecoveredIdentity;
use quorate_vfs::{RealVfs, Vfs};

use crate::{command_line::called, process::quorate};

/// Each flag with the facts in which its member differs from one that is restored without flags.
const EFFECTS: [(&str, &[(&str, &str)]); 12] = [
    ("--bump-revision=7", &[("revision", "8")]),
    ("--mark-compacted", &[]),
    ("--feature-level=5", &[("level", "5"), ("tikv-auth", "false")]),
    ("--enable-auth", &[("auth", "true")]),
    ("--tikv-auth=off", &[("tikv-auth", "false")]),
    ("--drop-user=retired", &[("users", "app root")]),
    ("--drop-protections", &[("protections", "0")]),
    ("--drill", &[("drill", "true")]),
    ("--name=b", &[("members", "b=http://localhost:2380")]),
    ("--initial-advertise-peer-urls=http://a:1", &[("members", "default=http://a:1")]),
    (
        "--initial-cluster=default=http://localhost:2380,b=http://b:1",
        &[("members", "b=http://b:1 default=http://localhost:2380")],
    ),
    ("--initial-cluster-token=other", &[]),
];
/// These choose what is read or written. The last four need the files of an extension, which tests
/// them.
const OTHER_FLAGS: [&str; 8] = [
    "--help",
    "--write-out",
    "--data-dir",
    "--skip-hash-check",
    "--decrypt-with",
    "--consensus",
    "--description",
    "--check-repository",
];

type Facts = BTreeMap<&'static str, String>;

/// A backup with authentication off, three users and one protection.
fn backup() -> Vec<u8> {
    let add =
        |name: &'static str| AuthChange::UserAdd(User { name: name.into(), ..User::default() });
    let grant = AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
    let changes = vec![add(ROOT), add("app"), add("retired"), AuthChange::UserGrantRole(grant)];
    let mut loader = Loader::open(Box::new(MemoryEngine::new())).unwrap();
    loader.change_auth(changes).unwrap().unwrap();
    let store = loader.finish(Applied { index: 1, term: 1 }).unwrap();
    let protections = [([PROTECTION_PREFIX, b"any/row"].concat(), vec![1])].into();
    let mut content = Vec::new();
    let export = Export::new(store.reader(), Provenance { protections, ..Provenance::default() });
    export.write_to(&mut content).unwrap();
    content
}

/// Restores `home/backup.db`, and returns the member's facts and its cluster's id, or the errors.
fn restore<'f>(
    home: &Path,
    flags: impl IntoIterator<Item = &'f str>,
) -> Result<(Facts, u64), String> {
    let data_dir = tempfile::tempdir_in(home).unwrap();
    let mut command = quorate();
    command.current_dir(home).args(["snapshot", "restore", "backup.db", "--data-dir"]);
    let (code, _, errors) = called(command.arg(data_dir.path()).args(flags));
    if code != Some(0) {
        return Err(errors);
    }
    let data_dir = &locate(data_dir.path()).unwrap();
    let vfs: Arc<dyn Vfs> = Arc::new(RealVfs);
    let identity = RecoveredIdentity::find(&vfs, data_dir).unwrap().identity;
    let members = identity.members.values();
    let mut members: Vec<_> =
        members.map(|it| format!("{}={}", it.name, it.peer_urls.join(","))).collect();
    members.sort();
    let member = StoppedMember::open_read_only(&vfs, data_dir).unwrap();
    let state = member.applied_state();
    assert_eq!(state.compact_revision(), state.revision());
    let facts = [
        ("revision", state.revision().to_string()),
        ("level", state.feature_level().unwrap().to_string()),
        ("auth", state.auth().is_enabled().to_string()),
        ("tikv-auth", state.auth().tenants().tikv_auth().to_string()),
        ("users", state.auth().user_names().join(" ")),
        ("protections", state.protections().unwrap().len().to_string()),
        ("drill", state.restored_timeline().unwrap().unwrap().is_drill.to_string()),
        ("members", members.join(" ")),
    ];
    Ok((facts.into(), identity.cluster_id))
}

#[test]
fn each_flag_of_a_restore_has_its_effect_alone() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let mut content = backup();
    fs::write(home.join("backup.db"), &content).unwrap();
    let (plain, plain_id) = restore(home, None).unwrap();
    for (flag, effects) in EFFECTS {
        let mut expected = plain.clone();
        for (fact, value) in effects {
            assert_ne!(expected.insert(fact, (*value).to_owned()).unwrap(), *value, "{flag}");
        }
        let (facts, id) = restore(home, Some(flag)).unwrap();
        assert_eq!(facts, expected, "{flag}");
        assert_eq!(id != plain_id, flag.starts_with("--initial-"), "the cluster's id with {flag}");
    }

    *content.last_mut().unwrap() ^= 1;
    fs::write(home.join("backup.db"), &content).unwrap();
    assert!(restore(home, None).unwrap_err().contains("sha256"));
    assert_eq!(restore(home, Some("--skip-hash-check")).unwrap(), (plain, plain_id));
}

#[test]
fn level_of_a_release_that_ignores_tikv_auth_needs_consent() {
    let mut loader = Loader::open(Box::new(MemoryEngine::new())).unwrap();
    loader.raise_level(7).unwrap();
    let store = loader.finish(Applied { index: 1, term: 1 }).unwrap();
    let mut loader = Loader::open(store.into_engine()).unwrap();
    loader.change_auth(vec![AuthChange::TikvAuth(true)]).unwrap().unwrap();
    let store = loader.finish(Applied { index: 1, term: 1 }).unwrap();
    let home = tempfile::tempdir().unwrap();
    let mut content = Vec::new();
    Export::new(store.reader(), Provenance::default()).write_to(&mut content).unwrap();
    fs::write(home.path().join("backup.db"), content).unwrap();

    let refusal = restore(home.path(), ["--feature-level=6"]).unwrap_err();
    assert!(refusal.contains("the backup has tikv-auth on"), "{refusal}");
    restore(home.path(), ["--feature-level=6", "--drop-protections"]).unwrap();
    restore(home.path(), ["--feature-level=7"]).unwrap();
}

#[test]
fn every_flag_of_a_restore_is_in_that_walk() {
    let (_, help, _) = called(quorate().args(["snapshot", "restore", "--help"]));
    let options = help.lines().filter(|line| line.trim_start().starts_with('-'));
    let mut offered: Vec<_> =
        options.filter_map(|line| line.split(' ').find(|it| it.starts_with("--"))).collect();
    let walked = EFFECTS.iter().filter_map(|(flag, _)| flag.split('=').next());
    let mut known: Vec<_> = walked.chain(OTHER_FLAGS).collect();
    for flag in &mut offered {
        *flag = flag.split('[').next().unwrap();
    }
    offered.sort_unstable();
    known.sort_unstable();
    assert_eq!(offered, known);
}
