//! Flags against the kind of process, and against each other.

use std::time::Duration;

use quorate_duties::{FEATURE_CONFLICTS, Feature};
use quorate_keys::pki::{Applicant, HolderRole, PkiDirectory};

use quorate_daemon::flags::Action;

use super::read;

fn warnings(line: &str) -> Result<Vec<String>, String> {
    let words = line.split_whitespace().map(Into::into).collect();
    let Action::Serve(settings) = read("etcd", words, Vec::new())? else { panic!("{line}") };
    Ok(settings.warnings)
}

fn flag_of(feature: Feature) -> Option<&'static str> {
    Some(match feature {
        Feature::Witness | Feature::Parent | Feature::StandbySource => return None,
        Feature::JoinedStore => "--tikv-join=http://127.0.0.1:1",
        Feature::Site => "--site-parent=s=http://127.0.0.1:1",
        Feature::Standby => "--standby-of-quorate=http://127.0.0.1:1",
        Feature::Archive => "--archive-to=archive",
        Feature::Backups => "--backup-dir=backups",
        Feature::Advice => "--advice=act",
        Feature::HashChecks => "--corrupt-check-time=1m",
        Feature::Discovery => "--discovery-srv=localhost",
        Feature::Accountable
        | Feature::Bft
        | Feature::Regions
        | Feature::ReadLeases
        | Feature::ForcedCluster
        | Feature::NoFsync => feature.name(),
    })
}

#[test]
fn every_conflict_of_two_flags_stops_the_start() {
    let home = tempfile::tempdir().unwrap();
    let member = Applicant {
        role: HolderRole::Member,
        name: "a".to_owned(),
        member_id: None,
        hosts: Vec::new(),
        validity: Duration::from_hours(1),
        suite: None,
    };
    let pki = home.path().join("pki");
    PkiDirectory::init(&pki, "etcd-cluster", false, &[member]).unwrap();
    let keys = "--name=a --trusted-root-file=@/root.pub --signing-key-file=@/members/a/signing.key \
                    --signing-cert-file=@/members/a/signing.crt";
    let keys = keys.replace('@', pki.to_str().unwrap());
    for conflict in FEATURE_CONFLICTS {
        let [Some(one), Some(other)] = conflict.pair.map(flag_of) else { continue };
        assert_eq!(warnings(&format!("{keys} {one} {other}")), Err(conflict.to_string()));
    }
}

#[test]
fn flag_of_another_mode_is_refused_only_if_a_protection_is_lost() {
    let store = |flag| warnings(&format!("--tikv-join=http://127.0.0.1:1 {flag}"));
    for flag in ["--require-signed-requests", "--require-post-quantum-evidence"] {
        assert!(store(flag).unwrap_err().contains("restricts access"));
        assert!(warnings(flag).unwrap_err().contains("restricts access"));
    }
    assert_eq!(store("--bcrypt-cost=12 --backup-keep=24 --enable-console=false"), Ok(Vec::new()));
    for flag in [
        "--max-failed-logins=3",
        "--auth-password-min-length=12",
        "--backup-keep=3",
        "--archive-retention=900h",
        "--experimental-max-learners=2",
        "--initial-cluster=a=http://127.0.0.1:2",
    ] {
        let warning = format!("{flag}: not used with --tikv-join, it is for members");
        assert_eq!(store(flag), Ok(vec![warning]));
    }
}

#[test]
fn keys_must_be_this_members_and_the_roots() {
    let home = tempfile::tempdir().unwrap();
    let members = ["a", "b"].map(|name| Applicant {
        role: HolderRole::Member,
        name: name.to_owned(),
        member_id: None,
        hosts: Vec::new(),
        validity: Duration::from_hours(1),
        suite: None,
    });
    for name in ["own", "other"] {
        PkiDirectory::init(&home.path().join(name), "etcd-cluster", false, &members).unwrap();
    }
    let evidence = |more: &str| {
        let line = format!(
            "--name=a --consensus=accountable --trusted-root-file=@/own/root.pub
                 --signing-key-file=@/own/members/a/signing.key
                 --signing-cert-file=@/own/members/a/signing.crt {more}"
        );
        let home = home.path().to_str().unwrap();
        let words = line.split_whitespace().map(|word| word.replace('@', home).into());
        read("quorate server", words.collect(), Vec::new()).map(|asked| {
            let Action::Serve(settings) = asked else { panic!("{asked:?}") };
            settings.server.reporting.evidence
        })
    };
    assert_eq!(evidence(""), Ok(Some("ed25519")));
    assert_eq!(evidence("--consensus=raft"), Ok(None));
    for (more, cause) in [
        ("--name=b", "it is for \"a\", and --name is \"b\""),
        ("--initial-cluster-token=x", "--initial-cluster-token is \"x\""),
        ("--signing-key-file=@/own/members/b/signing.key", "for another signing key"),
        ("--signing-key-file=@/own/members/a/tls.key", "no PEM section"),
        ("--trusted-root-file=@/other/root.pub", "not signed by the trusted root"),
        ("--trusted-root-file=", "needs --trusted-root-file"),
        ("--require-post-quantum-evidence", "Ed25519 only"),
        ("--require-signed-requests", "needs --consensus bft"),
        ("--consensus=paxos", "not raft, accountable or bft"),
    ] {
        let error = evidence(more).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}
