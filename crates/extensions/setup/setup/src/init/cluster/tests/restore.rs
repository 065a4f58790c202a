//! The steps of `init --restore`.

use super::*;

#[test]
fn one_host_restores_before_any_stops_and_swaps_after_the_others_are_vacated() {
    let prod = Directory::new("a b c", Mode::Accountable);
    prod.with_hosts("a b");
    for (seen, stop) in [(running("a b c"), "--stop"), (Observation::default(), "--stop || true")] {
        let serves = seen.has_answer();
        let steps = prod.run(&restore("", ""), seen);
        let words = "M /mnt/b --to-latest --check-repository";
        assert_has(&steps, &format!("exit 1; }}; on b --vacate --check; on a --stage {words}; "));
        assert_has(
            &steps,
            &format!("{words}; bytes=$(on a --staged-bytes); on b --room \"$bytes\"; "),
        );
        assert_eq!(steps.contains("serves now") && steps.contains("read -r answer"), serves);
        assert_has(
            &steps,
            &format!(
                "on c@10.0.0.3 {stop}; on a --stop; on b --stop; on a --restage {words}; \
                 on b --vacate; on a --swap M; touch founded; echo M restored >.restore; \
                 on a --start --no-block; env ETCDCTL_ENDPOINTS=1 member list --consistency s; \
                 on b --start --no-block; until endpoint health"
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
fn earlier_restore_point_is_restored_once() {
    let prod = Directory::new("a", Mode::Tikv);
    for goal in ["--copy x", "--to-time=1", "--to-revision 5 --history h --skip-regions"] {
        let steps = prod.run(&restore("", goal), Observation::default());
        assert_has(&steps, &format!("on a --stage M /mnt/b {goal}; on a --stop; on a --swap M"));
        assert!(!steps.contains("doctor"), "{steps}");
    }
    let named = prod.run(&restore("/srv/x.db", "--feature-level 8"), Observation::default());
    assert_has(&named, "--restage M /srv/x.db --to-latest --feature-level 8;");
}

#[test]
fn every_host_restores_under_bft_and_below_level_8() {
    for (mode, flags) in [
        (Mode::Bft, "--enable-auth"),
        (Mode::Tikv, "--feature-level 7"),
        (Mode::Raft, "--feature-level=7"),
    ] {
        let prod = Directory::new("a b c d", mode);
        let steps = prod.run(&restore("", flags), Observation::default());
        let words = format!("/mnt/b $point {flags} --check-repository");
        let resolve =
            format!("point=$(on a --resolve /mnt/b --to-latest {flags} --check-repository)");
        assert_has(&steps, &format!("{resolve}; on a --check {words}; on b --check"));
        assert_has(&steps, &format!("on d --check {words}; on a --stop"));
        assert_has(&steps, &format!("on d --stop; {resolve}; on a --restore {words}"));
        assert_has(&steps, &format!("on d --restore {words}; touch founded"));
        assert_eq!(steps.contains("grep restore-unfinished"), mode == Mode::Tikv, "{steps}");
    }
}

#[test]
fn steps_restore_each_host_at_level_7_if_all_stay_at_the_old_release() {
    let prod = Directory::new("a b", Mode::Raft);
    let script = |goal| prod.script(&restore("", goal), Observation::default()).unwrap();
    assert!(!script("--feature-level=8").contains(OLD_STEPS));
    // A function stands for `on`, and ends the usual steps at their first call.
    let steps = script("").replace(&format!("{}/on ", prod.path.display()), "on ");
    let on = r#"on() {
        [ "$2" = --old-release ] || exit 3
        [ "down $1" != "$HOST" ] || return 255
        [ "new $1" = "$HOST" ] || echo 0.5.0
    }"#;
    let old_steps = prod.read(OLD_STEPS);
    assert_has(&old_steps, "on b --restore /mnt/b $point --feature-level 7 --check-repository");
    assert!(!old_steps.contains(OLD_STEPS), "{old_steps}");
    fs::write(prod.path.join(OLD_STEPS), "exit 4").unwrap();
    for (mark, host, status) in [
        ("M", "", 4),
        ("M restored", "", 4),
        ("M", "new a", 3),
        ("M", "new b", 3),
        ("M", "down a", 255),
        ("M", "down b", 255),
        ("N", "", 1),
    ] {
        fs::write(prod.path.join(RESTORE), mark).unwrap();
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!("{on}\n{steps}")).env("HOST", host);
        let output = shell.output().unwrap();
        assert_eq!(output.status.code(), Some(status), "{mark} {host}: {output:?}");
        assert_eq!(String::from_utf8(output.stderr).unwrap().contains("warning: "), status == 4);
    }
}

#[test]
fn repository_that_the_hosts_do_not_use_is_refused_for_a_restore() {
    for (mode, key) in [(Mode::Raft, "archive-to"), (Mode::Accountable, "backup-dir")] {
        let prod = Directory::new("a b", mode);
        let run = |act: &Act| prod.script(act, Observation::default());
        prod.replace("hosts/b/quorate.yaml", "/mnt/b", "/mnt//b/");
        run(&restore("", "")).unwrap();
        prod.replace("hosts/b/quorate.yaml", "/mnt//b/", "/mnt/second");
        let written = Written::read(&prod.path.join(WRITTEN)).unwrap();
        for act in [Act::Update, restore("/mnt/second", "")] {
            let warnings = repository::check(&prod.path, &written, &written, &act).unwrap();
            assert_has(&warnings.concat(), &format!("has {key}"));
            run(&act).unwrap();
        }
        assert_has(&run(&restore("", "")).unwrap_err(), &format!("has {key}"));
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
fn only_the_host_that_restores_gets_the_keys_of_a_named_bucket() {
    let prod = Directory::new("a", Mode::Raft);
    let steps = prod.script(&restore("s3://mirror/prod", ""), Observation::default()).unwrap();
    assert_has(&steps, "put the bucket's keys into");
    let ssh = prod.path.join("ssh");
    fs::write(&ssh, "tar -t").unwrap();
    let sends = |option: &str| {
        let mut on = Command::new("sh");
        on.arg(prod.path.join("on")).args(["a", option]);
        let output = on.env("QUORATE_SSH", format!("sh {}", ssh.display())).output().unwrap();
        let sent = String::from_utf8(output.stdout).unwrap();
        ["backup.key", "bucket.env"].map(|name| sent.contains(name))
    };
    // A file of comments would hide the keys that the host has.
    assert_eq!(sends("--stage"), [true, false]);
    fs::write(prod.path.join("bucket.env"), "AWS_ACCESS_KEY_ID=offsite\n").unwrap();
    assert_eq!(["--stage", "--restage", "--vacate"].map(sends), [[true; 2], [true; 2], [false; 2]]);
}

#[test]
fn members_in_place_bootstrap_no_cluster_after_a_restore() {
    let home = tempfile::tempdir().unwrap();
    let prod = Directory { path: home.path().join("prod"), _home: home };
    let wanted = Description::new(hosts("a=127.0.0.1 b=127.0.0.1:3379"), "/mnt/b".into());
    create(&prod.path, wanted, true).unwrap();
    let joins =
        || ["a", "b"].map(|it| prod.read(&format!("hosts/{it}/quorate.yaml")).contains("existing"));
    prod.script(&restore("", ""), Observation::default()).unwrap();
    assert_eq!(joins(), [true; 2]);
    // The steps were not taken, and the cluster has never run.
    prod.script(&Act::Update, Observation::default()).unwrap();
    assert_eq!(joins(), [false; 2]);
}

#[test]
fn files_of_a_killed_run_are_deleted_by_the_next_but_not_those_of_a_running_one() {
    let prod = Directory::new("a", Mode::Raft);
    let memory = prod.path.join("memory");
    fs::create_dir(&memory).unwrap();
    // This host has its own /dev/shm, and `action` stands for its install.sh.
    let on = |action: &str| {
        let ssh = prod.path.join("ssh");
        let edits = format!("s|/dev/shm|{}|g; s|$(. .*install.sh\"|{action} #|", memory.display());
        fs::write(&ssh, format!("exec sh -c \"$(printf %s \"$2\" | sed '{edits}')\"")).unwrap();
        let mut on = Command::new("sh");
        on.arg(prod.path.join("on")).args(["a", "--stage"]);
        on.env("QUORATE_SSH", format!("sh {}", ssh.display())).output().unwrap().status.success()
    };
    let left = || fs::read_dir(&memory).unwrap().map(|it| it.unwrap().path()).collect::<Vec<_>>();
    assert!(!on("kill -9 $$"));
    let [killed] = left().try_into().unwrap();
    assert!(killed.join("files/backup.key").exists());
    let running = fs::File::open(&killed).unwrap();
    running.lock().unwrap();
    assert!(on("true"));
    assert_eq!(left(), [killed]);
    running.unlock().unwrap();
    assert!(on("true") && left().is_empty());
}
