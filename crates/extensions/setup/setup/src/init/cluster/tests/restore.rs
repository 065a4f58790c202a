//! The steps of `init --restore`.

use super::*;

#[test]
fn restore_waits_for_the_regions_only_with_tikv() {
    for mode in [Mode::Raft, Mode::Tikv] {
        let prod = Directory::new("a b c", mode);
        let steps = prod.script(&restore("", ""), running("a b c")).unwrap();
        assert_eq!(steps.contains("grep restore-unfinished"), mode == Mode::Tikv, "{steps}");
    }
}

#[test]
fn restore_rehearses_before_it_stops_and_starts_none_before_all_are_restored() {
    let prod = Directory::new("a b c", Mode::Accountable);
    prod.with_hosts("a b");
    for (seen, stop) in [(running("a b c"), "--stop"), (Observation::default(), "--stop || true")] {
        let steps = prod.run(&restore("", ""), seen);
        let resolve = "point=$(on a --resolve /mnt/b --to-latest)";
        let words = "/mnt/b $point --check-repository";
        assert!(steps.starts_with("grep -qs M .restore ||"), "{steps}");
        assert_has(&steps, "}; failure=$(on a --check /mnt/b --to-latest --check-repository 2>&1)");
        assert_has(
            &steps,
            &format!(
                "exit 1; }}; {resolve}; \
                 on b --check {words}; on c@10.0.0.3 {stop}; on a --stop; on b --stop; {resolve}; \
                 on a --restore {words}; on b --restore {words}; touch founded; : >.restore; \
                 on a --start"
            ),
        );
    }
    assert_eq!(prod.read("hosts/c/changes"), prod.read("hosts/a/changes"));
    assert_eq!(prod.read(RESTORE), "M");
    prod.steps("a b c");
    assert_eq!(prod.read(RESTORE), "", "its steps may start the members");
    assert_has(&prod.run(&restore("", ""), running("a b x")), "no such name");
    let moved = prod.with_hosts("a b=10.0.0.9").run(&restore("", ""), running("a b"));
    assert_has(&moved, "on b@10.0.0.2 --stop; on a --stop; on b --stop");
    fs::remove_file(prod.path.join("backup.key")).unwrap();
    assert_has(&prod.run(&restore("", ""), running("a b")), "backup.key is missing");
}

#[test]
fn earlier_restore_point_is_resolved_once_and_the_newest_backup_judges_the_directory() {
    let prod = Directory::new("a", Mode::Raft);
    let steps = |source: &str, goal: &str| prod.run(&restore(source, goal), Observation::default());
    for goal in
        ["--copy x", "--to-time=1", "--to-revision 5 --history h --until-index 9 --bump-revision 7"]
    {
        let steps = steps("", &format!("{goal} --skip-regions"));
        assert_has(
            &steps,
            "said=$(on a --check /mnt/b --to-latest --check-repository --skip-regions",
        );
        assert_has(
            &steps,
            &format!("esac; failure=$(on a --check /mnt/b {goal} --skip-regions 2>&1)"),
        );
        assert_has(
            &steps,
            &format!(
                "}}; point=$(on a --resolve /mnt/b {goal} --skip-regions); on a --stop; \
                 on a --restore /mnt/b $point --skip-regions;"
            ),
        );
    }
    let named = steps("", "--history h");
    assert_has(&named, "--resolve /mnt/b --to-latest --history h");
    assert_has(&named, "said=$(on a --check /mnt/b --to-latest --check-repository 2>&1");
    let file = steps("/srv/x.db", "");
    assert_has(&file, "said=$(on a --check /mnt/b --to-latest 2>&1");
    assert_has(&file, "esac; failure=$(on a --check /srv/x.db --to-latest 2>&1");
    assert_has(
        &steps("/mnt/mirror", "--copy x"),
        "said=$(on a --check /mnt/mirror --to-latest 2>&1",
    );
}

#[test]
fn only_an_outdated_directory_or_key_stops_the_restore_of_an_earlier_point() {
    let prod = Directory::new("a", Mode::Raft);
    let steps = prod.script(&restore("", "--copy x"), Observation::default()).unwrap();
    let check = &steps[steps.find("said=").unwrap()..steps.find("\nfailure=").unwrap()];
    for (failure, stops) in [
        (quorate_description::Refusal::RetiredCa(1).to_string(), true),
        (quorate_age::Error::WrongKey.to_string(), true),
        ("a segment is damaged".to_owned(), false),
    ] {
        fs::write(prod.path.join("on"), format!("#!/bin/sh\necho '{failure}' >&2; exit 1"))
            .unwrap();
        // A script that was just written may be busy for `exec`, so the shell reads it.
        let check = check.replace("said=$(", "said=$(sh ");
        let output = Command::new("sh").args(["-ec", &check]).output().unwrap();
        assert_eq!((output.status.success(), output.stderr.is_empty()), (!stops, false));
    }
}

#[test]
fn repository_that_the_hosts_do_not_use_is_refused() {
    for (mode, key) in [(Mode::Raft, "archive-to"), (Mode::Accountable, "backup-dir")] {
        let prod = Directory::new("a b", mode);
        let run = |act: &Act| prod.script(act, Observation::default());
        prod.replace("hosts/b/quorate.yaml", "/mnt/b", "/mnt//b/");
        run(&restore("", "")).unwrap();
        prod.replace("hosts/b/quorate.yaml", "/mnt//b/", "/mnt/second");
        for act in [Act::Update, restore("", "")] {
            assert_has(&run(&act).unwrap_err(), &format!("has {key}"));
        }
        run(&Act::Renew { days: None }).unwrap();
        prod.edit(|it| it.backup_to = "/mnt/second".into());
        assert_has(&run(&restore("", "")).unwrap_err(), "until now");
        let named = run(&restore("/mnt/second", "")).unwrap();
        assert!(named.contains("--to-latest") && !named.contains("--check-repository"), "{named}");
        prod.replace("hosts/a/quorate.yaml", key, "# ");
        assert_has(&run(&restore("", "")).unwrap_err(), &format!("has no {key}"));
        run(&Act::Update).unwrap();
    }
}

#[test]
fn only_the_endpoint_and_the_account_move_a_bucket() {
    let place = |target| repository::place(target).unwrap();
    assert_eq!(place("s3://b/p/?region=r&identity=instance"), "s3://b/p");
    assert_eq!(place("s3://b?endpoint=https://e/&region=r"), "s3://b?endpoint=https://e");
    assert_eq!(place("az://b?account=a"), "az://b?account=a");
}

#[test]
fn failed_rehearsal_stops_and_explains_a_wrong_key() {
    let prod = Directory::new("a", Mode::Tikv);
    let steps = prod.script(&restore("", ""), Observation::default()).unwrap();
    let check = &steps[steps.find("failure=").unwrap()..steps.find("\npoint=").unwrap()];
    let check = check.replace("failure=$(", "failure=$(sh ");
    let wrong_key = quorate_age::Error::WrongKey.to_string();
    for (failure, is_explained) in [(wrong_key.as_str(), true), ("damaged", false)] {
        fs::write(prod.path.join("on"), format!("echo '{failure}' >&2; exit 1")).unwrap();
        let output = Command::new("sh").args(["-ec", &check]).output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && said.contains(failure), "{said}");
        assert_eq!(said.contains("older copy"), is_explained);
    }
}

#[test]
fn plain_file_is_restored_in_place_without_the_key() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("snap.db").display().to_string();
    fs::write(&file, "plain").unwrap();
    let prod = Directory { path: home.path().join("prod"), _home: home };
    create(&prod.path, Description::new(hosts("a=127.0.0.1"), "/mnt/b".into()), true).unwrap();
    let steps = prod.script(&restore(&file, ""), Observation::default()).unwrap();
    assert_has(&steps, "rehearse /mnt/b --to-latest --decrypt-with");
    assert!(steps.lines().all(|it| !it.contains(&file) || !it.contains("--decrypt-with")));
}
