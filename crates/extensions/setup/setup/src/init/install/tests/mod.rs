mod restores;

use std::{cell::Cell, fs, path::Path, process::Command, time::Instant};

use anyhow::{Result, bail};
use rustls::pki_types::CertificateDer;

use super::{
    handshake::{Answer, addresses, await_replacement},
    observation::{
        HOST_FILE_BYTES_MAX, Observation, Program, UnitState, holds_data, read_file, unit_state,
    },
    plan::{Action, Readers, plan},
    request::Request,
    restore::replace_data,
    share::Share,
    staging,
};

const YAML: &str = "name: \"a\"\ndata-dir: \"/var/lib/quorate\"\n\
                    listen-client-urls: [\"https://0.0.0.0:2379\", \"http://127.0.0.1:2381\"]\n\
                    listen-peer-urls: https://0.0.0.0:2380\ninitial-cluster: \"a=https://a:2380\"\n\
                    initial-cluster-token: one\ninitial-cluster-state: new\n";
const OLD_CA: &str = "-----BEGIN CERTIFICATE-----\nold\n-----END CERTIFICATE-----\n";
const NEW_CA: &str = "-----BEGIN CERTIFICATE-----\nnew\n-----END CERTIFICATE-----\n";
const DROP_IN: &str = "# Backups: /mnt/share/prod\n[Service]\n";
const RESTORES: [&str; 5] =
    ["--resolve /b", "--check", "--check /b", "--restore /b", "--stage M /b"];
/// The steps that replace a host's data without a key.
const REPLACEMENTS: [&str; 3] = ["--swap M", "--vacate --check", "--vacate"];

/// A host with the package and nothing else.
fn new_host() -> Observation {
    let mut seen = Observation { program: Program::Current, ..Observation::default() };
    seen.staged_mark = Some("M".to_owned());
    let files = [
        ("quorate.yaml", YAML),
        ("backups.conf", DROP_IN),
        ("ca.crt", OLD_CA),
        ("changes", "first\nsecond\n"),
        ("tls.key", "key"),
        ("tls.crt", "certificate"),
        ("backup.pub", "public"),
        ("backup.key", "private"),
    ];
    for (name, text) in files {
        seen.delivered.insert(name, text.to_owned());
    }
    seen.present.insert("quorate.yaml", "name: default\n".to_owned());
    seen
}

/// A host that has the delivered files, and whose member has never started.
fn installed_host() -> Observation {
    let seen = new_host();
    Observation {
        present: seen.delivered.clone(),
        installed: seen.delivered.clone(),
        drop_in: Some(DROP_IN.to_owned()),
        has_unit: true,
        ..seen
    }
}

fn serving_host() -> Observation {
    Observation {
        has_served: true,
        has_process: true,
        unit: UnitState::Serving,
        ..installed_host()
    }
}

fn parse(line: &str) -> Option<Request> {
    Request::parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
}

fn decide(line: &str, seen: &Observation) -> Result<Vec<Action>> {
    plan(&parse(line).unwrap(), seen)
}

#[track_caller]
fn actions(line: &str, seen: &Observation) -> Vec<Action> {
    decide(line, seen).unwrap()
}

#[track_caller]
fn assert_refused(lines: &[&str], seen: &Observation, words: &str) {
    for line in lines {
        let refusal = format!("{:#}", decide(line, seen).expect_err(line));
        assert!(refusal.contains(words), "{line}: {refusal}");
    }
}

/// The text and the readers with which a plan installs a file.
fn put(actions: &[Action], wanted: &str) -> Option<(String, Readers)> {
    actions.iter().find_map(|action| {
        let Action::Put { name, text, readers } = action else { return None };
        (*name == wanted).then(|| (text.clone(), *readers))
    })
}

fn deliver(seen: &mut Observation, name: &'static str, text: &str) {
    seen.delivered.insert(name, text.to_owned());
}

#[test]
fn unknown_options_are_refused_and_restore_flags_pass_unchanged() {
    for line in ["--help", "--restore", "--resolve", "--stop now", "--update --now", "--join a b"] {
        assert_eq!(parse(line), None, "{line}");
    }
    let Some(Request::Check(Some(arguments))) = parse("--check /b --to-revision 7 --stop") else {
        unreachable!()
    };
    assert_eq!(arguments.flags, ["--to-revision", "7", "--stop"]);
    assert_refused(&["--finish", "--to-kubeadm"], &new_host(), "is for a move from");
    assert_refused(&["--unit new", "--check-config f"], &new_host(), "of a move from etcd");
}

#[test]
fn first_install_begins_with_the_package_and_protects_the_keys() {
    let mut seen = Observation { program: Program::Missing, ..new_host() };
    assert_refused(&["", "--join", "--check", "--restore /b"], &seen, "quorate is missing");
    seen.has_newer_package = true;
    for name in ["signing.key", "signing.crt", "root.pub"] {
        deliver(&mut seen, name, name);
    }
    let planned = actions("", &seen);
    assert_eq!(planned[0], Action::InstallPackage);
    assert_eq!(put(&planned, "quorate.yaml").unwrap().0, YAML);
    assert_eq!(put(&planned, "tls.key").unwrap().1, Readers::Member);
    assert_eq!(put(&planned, "signing.key").unwrap().1, Readers::Member);
    assert_eq!(put(&actions("--restore /b", &seen), "backup.key"), None);
}

#[test]
fn joining_member_never_gets_the_state_new() {
    let (joining, _) = put(&actions("--join b=u&|\"", &new_host()), "quorate.yaml").unwrap();
    assert!(joining.contains("initial-cluster-state: \"existing\"\n"), "{joining}");
    assert!(joining.contains("initial-cluster: \"b=u&|\\\"\"\n"), "{joining}");

    let mut seen = installed_host();
    seen.present.insert("quorate.yaml", joining);
    let state = |seen: &Observation| {
        let planned = actions("--update --no-restart", seen);
        assert!(!planned.contains(&Action::SetRestartDue(true)));
        put(&planned, "quorate.yaml").unwrap().0
    };
    assert!(state(&seen).contains("existing"));
    seen.has_served = true;
    assert_eq!(state(&seen), YAML);
}

#[test]
fn host_with_data_or_a_past_bootstraps_no_cluster() {
    let occupied = Observation { occupied_directory: Some("/data".into()), ..new_host() };
    assert_refused(&["", "--join", "--join a=u"], &occupied, "/data holds data");
    let wiped = Observation { has_served: true, ..installed_host() };
    assert_refused(&[""], &wiped, "has been a member");
    actions("--join", &wiped);

    let disk = tempfile::tempdir().unwrap();
    assert!(!holds_data(&disk.path().join("missing"), false).unwrap());
    fs::create_dir(disk.path().join("lost+found")).unwrap();
    assert!(!holds_data(disk.path(), false).unwrap());
    fs::create_dir(disk.path().join(".before-restore-1")).unwrap();
    assert_eq!([false, true].map(|joins| holds_data(disk.path(), joins).unwrap()), [true, false]);
    fs::write(disk.path().join(".hidden"), "").unwrap();
    assert!(holds_data(disk.path(), true).unwrap());
    assert!(holds_data(&disk.path().join(".hidden"), true).is_err());
}

#[test]
fn only_a_running_bft_joiner_is_left_as_it_is() {
    let joiner = |consensus: &str, state: &str, has_process| {
        let mut seen =
            Observation { has_process, occupied_directory: Some("/d".into()), ..installed_host() };
        deliver(&mut seen, "quorate.yaml", &format!("{YAML}consensus: {consensus}\n"));
        seen.present.insert("quorate.yaml", YAML.replace(": new", state));
        seen
    };
    let mut waiting = joiner("bft", ": existing", true);
    assert!(matches!(*actions("--join a=u", &waiting), [Action::Note(_)]));
    for seen in [
        joiner("raft", ": existing", true),
        joiner("bft", ": new", true),
        joiner("bft", ": existing", false),
    ] {
        assert_refused(&["--join a=u"], &seen, "holds data");
    }
    deliver(&mut waiting, "quorate.yaml", "name: b\nconsensus: bft\n");
    assert_refused(&["--join a=u"], &waiting, "another name");
}

#[test]
fn files_of_another_host_or_cluster_are_refused() {
    let own = ["", "--join", "--start", "--update", "--renew", "--keep-trust"];
    let mut seen = installed_host();
    deliver(&mut seen, "quorate.yaml", &YAML.replace("\"a\"", "b"));
    assert_refused(&own, &seen, "another name");
    // A restore may rename the host.
    actions("--stop", &seen);
    actions("--restore /b", &seen);
    deliver(&mut seen, "quorate.yaml", &YAML.replace("token: one", "token: two"));
    assert_refused(
        &[&own[..], &RESTORES, &REPLACEMENTS, &["--stop"]].concat(),
        &seen,
        "another initial-cluster-token",
    );
    assert_refused(&["--start", "--update"], &new_host(), "has no member");
}

#[test]
fn configuration_is_read_as_the_server_reads_it() {
    let mut seen = installed_host();
    let other_form = "{Name: 'a', \"initial-cluster-token\": one} # edited\n";
    seen.present.insert("quorate.yaml", other_form.to_owned());
    actions("--start", &seen);
    assert_refused(&[""], &seen, "was edited");
    seen.present.insert("quorate.yaml", format!("{YAML}name: b\n"));
    assert_refused(&["--start"], &seen, "another name");
    seen.present.insert("quorate.yaml", "name: [".to_owned());
    assert_refused(&["", "--stop", "--restore /b"], &seen, "repair this host's configuration");
}

#[test]
fn older_copy_of_the_directory_may_only_stop_the_member() {
    let mut seen = installed_host();
    let remembered = Action::Remember { name: "changes", text: "first\nsecond\n".to_owned() };
    for line in ["", "--stop", "--update", "--renew"] {
        assert!(actions(line, &seen).contains(&remembered), "{line}");
    }
    deliver(&mut seen, "changes", "first\nsecond-of-a-fork\n");
    let lines = ["", "--join", "--start", "--update", "--renew", "--keep-trust"];
    assert_refused(
        &[&lines[..], &RESTORES, &REPLACEMENTS].concat(),
        &seen,
        "another copy of init's directory",
    );
    assert_eq!(actions("--stop", &seen), [Action::Disable]);
    assert_eq!(actions("--stop", &new_host()), []);
}

#[test]
fn file_that_was_edited_on_the_host_is_not_replaced() {
    for name in ["quorate.yaml", "ca.crt", "backup.pub", "bucket.env"] {
        let mut seen = installed_host();
        let original = seen.delivered.get(name).cloned().unwrap_or_default();
        let edited = format!("{original}\n# secret\n");
        deliver(&mut seen, name, &original);
        seen.present.insert(name, edited.clone());
        let lines = [&["", "--update"][..], &RESTORES].concat();
        assert_refused(&lines, &seen, &format!("{name} was edited on this host"));
        let refusal = decide("--update", &seen).unwrap_err().to_string();
        assert_eq!(refusal.contains("> # secret\n"), name == "quorate.yaml", "{refusal}");

        // Release 0.3.0 kept no installed copy on the host.
        seen.installed.remove(name);
        seen.first.insert(name, edited.clone());
        actions("--update", &seen);
        seen.first.clear();
        deliver(&mut seen, name, &edited);
        actions("--update", &seen);
    }
}

#[test]
fn update_restarts_only_for_files_that_are_read_at_a_start() {
    let restarts = |name, text: &str| {
        let mut seen = serving_host();
        deliver(&mut seen, name, text);
        let planned = actions("--update", &seen);
        assert!(name == "backups.conf" || put(&planned, name).unwrap().0 == text);
        planned.ends_with(&[Action::AwaitMember { restarts: true }, Action::SetRestartDue(false)])
    };
    assert!(restarts("quorate.yaml", &format!("{YAML}quota-backend-bytes: 1GiB\n")));
    assert!(restarts("backup.pub", "another"));
    assert!(restarts("backups.conf", "[Service]\n"));
    assert!(!restarts("quorate.yaml", &YAML.replace("a=https://a:2380", "b=https://b:2380")));
    assert!(!restarts("description.yaml", "serial: 2\n"));
    assert!(!restarts("tls.crt", "renewed"));
    assert!(!restarts("ca.crt", NEW_CA));
}

#[test]
fn dropped_ca_needs_a_restart() {
    let mut seen = serving_host();
    let both = format!("{OLD_CA}{NEW_CA}");
    seen.present.insert("ca.crt", both.clone());
    seen.installed.insert("ca.crt", both.clone());
    for (text, is_due) in [(&*both, false), (NEW_CA, true)] {
        deliver(&mut seen, "ca.crt", text);
        assert_eq!(actions("--renew", &seen).contains(&Action::SetRestartDue(true)), is_due);
        assert!(actions("--update", &seen).contains(&Action::AwaitMember { restarts: is_due }));
    }
}

#[test]
fn update_checks_the_configuration_before_it_replaces_a_file() {
    let planned = actions("--update", &serving_host());
    let check = planned.iter().position(|it| *it == Action::CheckDraft(YAML.to_owned()));
    assert!(
        check.unwrap() < planned.iter().position(|it| matches!(it, Action::Put { .. })).unwrap()
    );
}

#[test]
fn deferred_restart_and_package_wait_for_the_next_update() {
    let seen = Observation { is_restart_due: true, has_newer_package: true, ..serving_host() };
    let deferred = actions("--update --no-restart", &seen);
    assert!(!deferred.contains(&Action::InstallPackage));
    assert!(
        matches!(deferred.last(), Some(Action::Note(text)) if text.contains("needs a restart"))
    );
    let planned = actions("--update", &seen);
    assert_eq!(planned[0], Action::InstallPackage);
    assert!(planned.contains(&Action::AwaitMember { restarts: true }));
    assert_eq!(actions("--start", &seen), [Action::Enable { waits: true }]);
    assert_eq!(
        actions("--start --no-block", &Observation { unit: UnitState::Stopped, ..seen }),
        [Action::SetRestartDue(false), Action::Enable { waits: false }]
    );
}

#[test]
fn member_that_does_not_serve_stops_a_rolling_update() {
    assert_eq!(actions("--is-serving", &serving_host()), []);
    for unit in [UnitState::Stopped, UnitState::Unsettled] {
        let seen = Observation { unit, ..serving_host() };
        assert_refused(&["--is-serving"], &seen, "no other may restart");
        assert!(matches!(actions("--update", &seen).last(), Some(Action::Fail(_))));
        assert!(matches!(actions("--update --no-restart", &seen).last(), Some(Action::Note(_))));
    }
}

#[test]
fn keep_trust_leaves_the_cas_and_waits_for_both_listeners() {
    let planned = actions("--keep-trust", &serving_host());
    assert_eq!(put(&planned, "ca.crt"), None);
    let urls = ["https://0.0.0.0:2379", "https://0.0.0.0:2380"].map(str::to_owned);
    assert_eq!(planned.last(), Some(&Action::AwaitCertificate(urls.to_vec())));
    let local: Vec<_> = addresses(&urls[0]).unwrap().iter().map(ToString::to_string).collect();
    assert_eq!(local, ["127.0.0.1:2379", "[::1]:2379"]);
}

#[test]
fn wait_for_a_new_certificate_fails_at_its_deadline() {
    let former = CertificateDer::from(vec![1]);
    let is_over =
        |ask: fn() -> Answer| await_replacement("u", &former, Instant::now(), ask).is_ok();
    assert!(is_over(|| Answer::Closed));
    assert!(is_over(|| Answer::Shows(vec![2].into())));
    assert!(!is_over(|| Answer::Shows(vec![1].into())));
    assert!(!is_over(|| Answer::Unknown));
}

#[test]
fn bucket_file_of_another_form_is_refused_without_its_secret() {
    let mut seen = new_host();
    deliver(&mut seen, "bucket.env", "# keys\n\nA=secret+/=\nB='a secret'\nC=\"a secret\"");
    let expected = [("A", "secret+/="), ("B", "a secret"), ("C", "a secret")];
    assert_eq!(seen.bucket_variables().unwrap(), expected);
    let malformed = "A=1\nexport B=secret\nC = secret\nD=secret\r\nE=\"secret\n=secret\nF='\n";
    deliver(&mut seen, "bucket.env", malformed);
    let refusal = decide("--stop", &seen).unwrap_err().to_string();
    assert!(refusal.ends_with(": 2 3 4 5 6 7") && !refusal.contains("secret"), "{refusal}");
    seen.delivered.remove("bucket.env");
    seen.present.insert("bucket.env", malformed.to_owned());
    assert_refused(&["", "--check /b"], &seen, "/etc/quorate/bucket.env: these lines");
}

#[test]
fn bucket_keys_on_the_host_are_kept_and_only_root_reads_them() {
    let mut seen = new_host();
    deliver(&mut seen, "backups.conf", "[Service]\nEnvironmentFile=-/etc/quorate/bucket.env\n");
    assert_eq!(put(&actions("", &seen), "bucket.env"), Some((String::new(), Readers::Root)));
    seen.present.insert("bucket.env", "A=1\n".to_owned());
    assert_eq!(put(&actions("", &seen), "bucket.env"), None);
    assert!(actions("", &seen).contains(&Action::ProtectBucketFile));
}

#[test]
fn bucket_keys_are_installed_only_for_a_unit_that_reads_them() {
    for (drop_in, is_read) in
        [("EnvironmentFile=-/etc/quorate/bucket.env", true), ("# bucket.env", false)]
    {
        let mut seen = Observation { drop_in: Some(drop_in.to_owned()), ..serving_host() };
        deliver(&mut seen, "backups.conf", drop_in);
        deliver(&mut seen, "bucket.env", "A=1\n");
        let planned = actions("--update", &seen);
        assert_eq!(put(&planned, "bucket.env").is_some(), is_read);
        assert!(planned.contains(&Action::AwaitMember { restarts: is_read }));
    }
}

#[test]
fn move_from_etcd_copies_etcds_keys() {
    let mut seen = installed_host();
    seen.delivered.remove("tls.key");
    deliver(&mut seen, "copy-keys", "");
    assert!(matches!(*actions("--renew", &seen), [Action::CopyEtcdKeys, Action::CheckFile(_)]));
    let planned = actions("--unit", &seen);
    assert!(matches!(
        *planned,
        [.., Action::CopyEtcdKeys, Action::WatchEtcdKeys, Action::CheckFile(_)]
    ));
}

#[test]
fn backups_directory_is_created_only_on_a_mounted_share() {
    let mounted = Share { parent_device: Some(2), root_device: Some(1), ..Share::default() };
    assert!(mounted.should_create());
    assert!(!Share { parent_device: Some(1), ..mounted }.should_create());
    assert!(!Share { parent_device: None, ..mounted }.should_create());
    assert!(!Share { owner: Some(990), ..mounted }.should_create());
}

#[test]
fn only_a_new_host_takes_the_free_id_of_the_shares_owner() {
    let share = Share { owner: Some(990), ..Share::default() };
    assert_eq!(share.id_to_adopt(), Some(990));
    assert_eq!(Share { is_owner_known: true, ..share }.id_to_adopt(), None);
    let adoption = Action::AdoptShareOwner("/mnt/share/prod".to_owned());
    assert!(actions("", &new_host()).contains(&adoption));
    for line in ["--join", "--update", "--restore /b"] {
        assert!(!actions(line, &installed_host()).contains(&adoption), "{line}");
    }
}

#[test]
fn member_that_kubeadm_owns_is_left_alone() {
    let seen = Observation { is_owned_by_kubeadm: true, ..installed_host() };
    assert_refused(&["", "--stop", "--restore /b"], &seen, "kubeadm owns");
}

#[test]
fn oversized_host_file_is_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(HOST_FILE_BYTES_MAX).unwrap();
    assert!(read_file(file.path()).unwrap().is_some());
    file.as_file().set_len(HOST_FILE_BYTES_MAX + 1).unwrap();
    assert!(read_file(file.path()).unwrap_err().to_string().contains("has more than"));
}
