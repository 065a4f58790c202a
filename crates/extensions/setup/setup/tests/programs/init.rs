//! A cluster from `quorate init`, and the check of its configuration.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use quorate_test_support::{wait_for, wait_until};
use rustix::process::Signal;

use crate::process::{Program, free_ports, lines_until, quorate, text};

fn outcome(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(printed) } else { Err(printed) }
}

fn run(home: &Path, line: &str) -> Result<String, String> {
    outcome(quorate().current_dir(home).args(line.split_whitespace()))
}

/// Runs `ctl` in a shell that has read the profile.
fn ctl(home: &Path, line: &str) -> Result<String, String> {
    let script = format!(". ./prod/ctl.env && exec \"$0\" ctl --command-timeout=30s {line}");
    let program = env!("CARGO_BIN_EXE_quorate");
    outcome(Command::new("sh").current_dir(home).args(["-c", &script, program]))
}

fn start(home: &Path, names: &[&str]) -> Vec<Program> {
    let line = |name| format!("server --config-file=prod/hosts/{name}/quorate.yaml");
    let mut members: Vec<_> = names.iter().map(|it| Program::start_in(home, &line(it))).collect();
    for member in &mut members {
        let log = lines_until(&mut member.stderr, "ready to serve client requests");
        assert!(!log.concat().contains("a setting has no effect"), "{log:#?}");
    }
    members
}

/// Writes the directory `prod` below a path that needs quoting.
fn init(scratch: &Path, names: &[&str]) -> PathBuf {
    let home = scratch.join("it's \"here\" $HOME");
    fs::create_dir(&home).unwrap();
    let hosts: Vec<_> = names.iter().map(|it| format!("{it}=127.0.0.1:{}", free_ports())).collect();
    let hosts = hosts.join(",");
    let backups = scratch.join("backups");
    let line = format!(
        "init prod --in-place --clients=app --hosts={hosts} --backup-to={}",
        text(&backups)
    );
    run(&home, &line).unwrap();
    assert!(run(&home, &line).unwrap().contains("No file in ./prod has changed"));
    assert!(run(&home, &format!("{line} --tikv")).unwrap_err().contains("may hold the only keys"));
    home
}

#[test]
fn cluster_starts_with_users_and_encrypted_backups() {
    let scratch = tempfile::tempdir().unwrap();
    let names = ["a", "b", "c"];
    let home = init(scratch.path(), &names);
    let members = start(&home, &names);
    assert!(ctl(&home, "auth status").unwrap().contains("Status: true"));
    wait_for(|| ctl(&home, "put greeting hello"));
    let app = "--cert=prod/clients/app/tls.crt --key=prod/clients/app/tls.key";
    let refusal = ctl(&home, &format!("{app} get greeting")).unwrap_err();
    assert!(refusal.contains("permission denied"), "{refusal}");
    let backups = format!("archive list {}", text(&scratch.path().join("backups")));
    wait_until("a backup", || run(&home, &backups).is_ok_and(|it| it.contains("\n  restorable ")));
    let save = format!("backup save file://{}", text(&scratch.path().join("backups")));
    assert!(ctl(&home, &save).unwrap_err().contains("are encrypted, and this one would not be"));
    ctl(&home, &format!("{save} --encrypt-to prod/backup.pub")).unwrap();

    let certificates = || {
        ["hosts/a", "clients/root"]
            .map(|it| fs::read(home.join(format!("prod/{it}/tls.crt"))).unwrap())
    };
    let before = certificates();
    run(&home, "pki issue prod/pki --client late").unwrap();
    let said = run(&home, "init prod --renew --days=3650").unwrap();
    assert!(said.contains("pki/clients/late is not renewed"), "{said}");
    assert!(certificates().iter().zip(&before).all(|(new, old)| new != old));

    // The same files serve the next start, which respects the operator's choice.
    wait_for(|| ctl(&home, "auth disable"));
    for member in members {
        assert!(member.end(Signal::TERM).success());
    }
    let _members = start(&home, &names);
    assert!(ctl(&home, "auth status").unwrap().contains("Status: false"));
    assert_eq!(wait_for(|| ctl(&home, "get greeting")), "greeting\nhello\n");
}

#[test]
fn init_asks_the_members_and_refuses_those_of_another_ca() {
    let scratch = tempfile::tempdir().unwrap();
    let home = init(scratch.path(), &["a"]);
    let _members = start(&home, &["a"]);
    let edit = |from: &str, to: &str| {
        let path = home.join("prod/cluster.yaml");
        fs::write(&path, fs::read_to_string(&path).unwrap().replace(from, to)).unwrap();
    };
    edit("users: [app]", "users: [app=/app/]");
    let steps = wait_for(|| {
        run(&home, "init prod")
            .and_then(|it| if it.contains("# role add") { Ok(it) } else { Err(it) })
    });
    for verb in steps.lines().filter_map(|line| line.strip_prefix("quorate ctl ")) {
        ctl(&home, verb).unwrap();
    }
    ctl(&home, "--cert=prod/clients/app/tls.crt --key=prod/clients/app/tls.key put /app/a b")
        .unwrap();
    assert!(!run(&home, "init prod").unwrap().contains("quorate ctl"));

    let description = fs::read_to_string(home.join("prod/cluster.yaml")).unwrap();
    let hosts = description.lines().find_map(|it| it.strip_prefix("hosts: ")).unwrap();
    let hosts = hosts.trim_matches(['[', '"', ']']);
    run(&home, &format!("init other --in-place --hosts={hosts} --backup-to=/mnt/b")).unwrap();
    assert!(run(&home, "init other --renew").unwrap_err().contains("that this directory lacks"));
}

/// Runs `init`, and its steps but for the start of the members and all that follows it.
fn take_steps(home: &Path, flags: &str) -> Result<String, String> {
    let script = format!(
        r#"quorate() {{ "$0" "$@"; }}; export ETCDCTL_COMMAND_TIMEOUT=30s
        quorate init prod {flags} >all || exit; sed '/^quorate server/,$d' all >steps; . ./steps"#
    );
    outcome(Command::new("sh").current_dir(home).args([
        "-c",
        &script,
        env!("CARGO_BIN_EXE_quorate"),
    ]))
}

fn set_users(home: &Path, users: &str) {
    let path = home.join("prod/cluster.yaml");
    let text = fs::read_to_string(&path).unwrap();
    let line = text.lines().find(|it| it.starts_with("users:")).unwrap();
    fs::write(&path, text.replace(line, &format!("users: [{users}]"))).unwrap();
}

fn revision(home: &Path) -> u64 {
    let answer = wait_for(|| ctl(home, "put greeting hello -w json"));
    let answer: serde_json::Value = serde_json::from_str(&answer).unwrap();
    answer["header"]["revision"].as_u64().unwrap()
}

fn await_archived(scratch: &Path, revision: u64) {
    let listing = || run(scratch, "backup list backups").unwrap_or_default();
    wait_until("the archive", || listing().contains(&format!(" to {revision}\n")));
}

#[test]
fn restore_brings_the_description_into_force_and_refuses_an_older_copy() {
    let scratch = tempfile::tempdir().unwrap();
    let home = init(scratch.path(), &["a"]);
    let members = start(&home, &["a"]);
    wait_for(|| ctl(&home, "user add app:secret"));
    set_users(&home, "app=/old/, guest=/guest/");
    take_steps(&home, "").unwrap();
    let earlier = revision(&home);
    await_archived(scratch.path(), earlier);
    revision(&home);
    let files = ["cluster.yaml", ".written.yaml", ".changes"].map(|it| home.join("prod").join(it));
    let save = || files.clone().map(|it| fs::read(it).unwrap());
    let put_back = |saved: &[Vec<u8>; 3]| {
        files.iter().zip(saved).for_each(|(path, text)| fs::write(path, text).unwrap());
    };
    let older = save();
    set_users(&home, "app=/app/");
    assert!(take_steps(&home, "").unwrap().contains("warning: The steps delete the user guest"));
    await_archived(scratch.path(), revision(&home));
    let newer = save();
    drop(members);
    fs::remove_dir_all(home.join("prod/hosts/a/data")).unwrap();

    put_back(&older);
    let to_earlier = format!("--restore -- --to-revision {earlier}");
    for flags in ["--restore", &to_earlier] {
        let refusal = take_steps(&home, flags).unwrap_err();
        assert!(refusal.contains("--supersede 3-"), "{refusal}");
    }
    put_back(&newer);
    take_steps(&home, &to_earlier).unwrap();
    let _members = start(&home, &["a"]);
    wait_for(|| ctl(&home, "endpoint health"));
    assert_eq!(ctl(&home, "user list").unwrap(), "app\nroot\n");
    ctl(&home, "--user=app:secret put /app/a b").unwrap();
    assert!(ctl(&home, "--user=app:secret get /old/a").unwrap_err().contains("permission denied"));
    assert!(!run(&home, "init prod").unwrap().contains("quorate ctl"));
}

#[test]
fn one_member_is_restored_beside_its_data_and_the_others_join() {
    let scratch = tempfile::tempdir().unwrap();
    let names = ["a", "b", "c"];
    let home = init(scratch.path(), &names);
    let members = start(&home, &names);
    await_archived(scratch.path(), revision(&home));
    let last_change = || {
        let listed = run(scratch.path(), "backup list backups -w json").unwrap();
        serde_json::from_str::<serde_json::Value>(&listed).unwrap()["histories"][0]["lastChange"]
            .clone()
    };
    let refusal = take_steps(&home, "--restore").unwrap_err();
    for words in ["etcd's keys are those of revision", "serves now is at", "stop all members"] {
        assert!(refusal.contains(words), "{refusal}");
    }
    // This change makes no revision.
    let before = last_change();
    wait_for(|| ctl(&home, "role add late"));
    wait_until("the archived role", || last_change() != before);
    drop(members);

    take_steps(&home, "--restore").unwrap();
    for name in names {
        let data = fs::read_dir(home.join(format!("prod/hosts/{name}/data"))).unwrap();
        let kept = data.filter(|it| it.as_ref().unwrap().path().join("member").exists());
        assert_eq!(kept.count(), 1, "{name}");
    }
    let _first = Program::start_in(&home, "server --config-file=prod/hosts/a/quorate.yaml");
    wait_for(|| ctl(&home, "member list --consistency=s"));
    let _others = start(&home, &names[1..]);
    assert_eq!(wait_for(|| ctl(&home, "get greeting")), "greeting\nhello\n");
    wait_for(|| ctl(&home, "role get late"));
}

#[test]
fn tenants_come_into_force_while_serving_and_in_a_restore() {
    let scratch = tempfile::tempdir().unwrap();
    let home = scratch.path();
    let flags = format!("--hosts=a=127.0.0.1:{} --backup-to={}/backups", free_ports(), text(home));
    let line = format!("init prod --in-place --tikv --clients=app=/app/,ops {flags}");
    run(home, &line).unwrap();
    let members = start(home, &["a"]);
    let listing = || wait_for(|| ctl(home, "quota list -w json"));
    assert!(listing().contains(r#""tikv_auth":true"#), "{}", listing());

    let path = home.join("prod/cluster.yaml");
    let first = fs::read_to_string(&path).unwrap();
    // The same flags fit a directory of a release that did not write this key.
    fs::write(&path, first.replace("tikv-auth: true", "")).unwrap();
    run(home, &line).unwrap();
    let describe =
        |tenants: &str| fs::write(&path, format!("{first}tenants: {tenants}\n")).unwrap();
    describe("{app: {quota-keys: 1, requests-per-second: 900}, ops: {roles: [builtin:backup]}}");
    ctl(home, "quota set /hand/ --keys 7").unwrap();
    take_steps(home, "").unwrap();
    let said = run(home, "init prod").unwrap();
    assert!(said.contains("warning: These users can fill the cluster"), "{said}");
    assert!(said.lines().all(|it| it.starts_with("warning:") || !it.contains("quorate ctl")));
    let by = |user: &str, line: &str| {
        let files = format!("prod/clients/{user}/tls");
        ctl(home, &format!("--cert={files}.crt --key={files}.key {line}"))
    };
    by("app", "put /app/a b").unwrap();
    by("app", "put /app/b b").unwrap_err();
    by("ops", "snapshot save limited.db").unwrap();

    describe("{}");
    assert!(take_steps(home, "").unwrap().contains("lift a limit"));
    let check = || {
        let listed = wait_for(|| ctl(home, "quota list"));
        assert!(listed.contains("/hand/") && !listed.contains("app"), "{listed}");
        by("ops", "snapshot save refused.db").unwrap_err();
    };
    check();
    drop(members);
    fs::remove_dir_all(home.join("prod/hosts/a/data")).unwrap();
    let restore = "backup restore limited.db --config-file=prod/hosts/a/quorate.yaml \
                   --description=prod/description.yaml --skip-regions";
    let refusal = run(home, &format!("{restore} --feature-level=6")).unwrap_err();
    assert!(refusal.contains("need feature level 7"), "{refusal}");
    run(home, restore).unwrap();
    let _members = start(home, &["a"]);
    check();
}

#[test]
fn drill_serves_productions_data_beside_it() {
    let scratch = tempfile::tempdir().unwrap();
    let home = init(scratch.path(), &["a"]);
    let _members = start(&home, &["a"]);
    await_archived(scratch.path(), revision(&home));
    let profile = fs::read_to_string(home.join("prod/ctl.env")).unwrap();
    let own = profile.lines().next().unwrap().split_once("//").unwrap().1;
    let refusal = take_steps(&home, &format!("--restore --drill t={own}")).unwrap_err();
    assert!(refusal.contains("a host of production"), "{refusal}");
    let port = free_ports();
    take_steps(&home, &format!("--restore --drill t=127.0.0.1:{port}")).unwrap();
    let mut member =
        Program::start_in(&home, "server --config-file=prod/drill/hosts/t/quorate.yaml");
    lines_until(&mut member.stderr, "ready to serve client requests");
    let files = "--cert=prod/drill/clients/root/tls.crt --key=prod/drill/clients/root/tls.key";
    let at_drill =
        format!("--endpoints=https://127.0.0.1:{port} --cacert=prod/drill/clients/root/ca.crt");
    let read = wait_for(|| ctl(&home, &format!("{at_drill} {files} get greeting")));
    assert_eq!(read, "greeting\nhello\n");
    assert!(ctl(&home, &format!("{files} --command-timeout=2s get greeting")).is_err());
    ctl(&home, "put greeting again").unwrap();
}

#[test]
fn restore_and_check_name_a_certificate_of_the_former_member() {
    let scratch = tempfile::tempdir().unwrap();
    let home = init(scratch.path(), &["a"]);
    let members = start(&home, &["a"]);
    wait_for(|| ctl(&home, "snapshot save open.db"));
    drop(members);
    let host = home.join("prod/hosts/a");
    fs::remove_dir_all(host.join("data")).unwrap();
    let certify = |id: &str, serial: u8| {
        run(&home, &format!("pki issue prod/pki --member a --renew --member-id {id}")).unwrap();
        for kind in ["crt", "key"] {
            let issued = home.join(format!("prod/pki/members/a/tls-{serial}.{kind}"));
            fs::copy(issued, host.join(format!("tls.{kind}"))).unwrap();
        }
    };
    certify("ff", 2);
    let own = fs::read_to_string(host.join("quorate.yaml")).unwrap();
    let two = own.replace("initial-cluster: \"", "initial-cluster: \"b=https://127.0.0.1:1,");
    fs::write(host.join("quorate.yaml"), two).unwrap();
    let said =
        run(&home, "backup restore open.db --config-file=prod/hosts/a/quorate.yaml").unwrap();
    let check = || run(&home, "check-config prod/hosts/a/quorate.yaml");
    assert!(check().unwrap_err().contains("is for the member ff"));
    certify(said.split_once("--member-id ").unwrap().1.lines().next().unwrap(), 3);
    check().unwrap();
}

#[test]
fn signing_modes_are_restored_with_authentication() {
    for (mode, count) in [("accountable", 1), ("bft", 4)] {
        let scratch = tempfile::tempdir().unwrap();
        let home = scratch.path();
        let names = &["a", "b", "c", "d"][..count];
        let hosts: Vec<_> =
            names.iter().map(|it| format!("{it}=127.0.0.1:{}", free_ports())).collect();
        let first = hosts[0].replace("a=", "https://");
        let hosts = hosts.join(",");
        let backups = format!("{}/backups", text(home));
        let flags = format!("--consensus={mode} --hosts={hosts} --backup-to={backups}");
        run(home, &format!("init prod --in-place {flags}")).unwrap();
        let members = start(home, names);
        assert!(wait_for(|| ctl(home, "auth status")).contains("Status: true"), "{mode}");
        wait_for(|| ctl(home, "put greeting hello"));
        for user in ["kept", "retired"] {
            ctl(home, &format!("user add {user} --no-password")).unwrap();
        }
        ctl(home, "auth disable").unwrap();
        // That member may not have applied those yet.
        wait_for(|| ctl(home, &format!("--endpoints={first} get greeting")));
        ctl(home, &format!("--endpoints={first} snapshot save open.db")).unwrap();
        drop(members);
        for name in names {
            fs::remove_dir_all(home.join(format!("prod/hosts/{name}/data"))).unwrap();
            // Without the flag, only the restore turns authentication on.
            let path = home.join(format!("prod/hosts/{name}/quorate.yaml"));
            let own = fs::read_to_string(&path).unwrap();
            fs::write(path, own.replace("initial-auth: true", "")).unwrap();
            let file = format!("--config-file=prod/hosts/{name}/quorate.yaml");
            let line = format!("backup restore open.db --enable-auth {file} --drop-user=absent");
            assert!(
                run(home, &format!("{line} --drop-user=root")).unwrap_err().contains("must stay")
            );
            run(home, &format!("{line} --drop-user=retired")).unwrap();
        }
        let _members = start(home, names);
        assert!(wait_for(|| ctl(home, "auth status")).contains("Status: true"), "{mode}");
        assert_eq!(wait_for(|| ctl(home, "get greeting")), "greeting\nhello\n");
        assert_eq!(wait_for(|| ctl(home, "user list")), "kept\nroot\n");

        set_users(home, "app=/app/");
        fs::copy(home.join("prod/description.yaml"), home.join("older.yaml")).unwrap();
        take_steps(home, "").unwrap();
        wait_for(|| ctl(home, &format!("--endpoints={first} get greeting")));
        ctl(home, &format!("--endpoints={first} snapshot save applied.db")).unwrap();
        let line = format!("snapshot restore applied.db --consensus={mode} --description");
        assert!(run(home, &format!("{line} older.yaml")).unwrap_err().contains("--supersede 2-"));
        run(home, &format!("{line} prod/description.yaml")).unwrap();
        let refusal = take_steps(home, "--restore applied.db").unwrap_err();
        assert!(refusal.contains("in use by another process"), "{refusal}");
    }
}

#[test]
fn check_names_what_would_stop_the_start_and_writes_nothing() {
    let scratch = tempfile::tempdir().unwrap();
    let home = init(scratch.path(), &["a"]);
    let host = home.join("prod/hosts/a");
    let written = fs::read_to_string(host.join("quorate.yaml")).unwrap();
    fs::write(scratch.path().join("file"), "").unwrap();
    let check = |from: &str, to: &str| {
        fs::write(home.join("changed.yaml"), written.replacen(from, to, 1)).unwrap();
        run(&home, "check-config changed.yaml")
    };
    assert_eq!(check("", "").unwrap(), "changed.yaml is valid\n");
    assert!(check("quota-backend", "quota-backed").unwrap().contains("did you mean"));
    for (from, to, words) in [
        ("8GiB", "8G", "GiB or TiB"),
        ("a/tls.key", "a/absent.key", "absent.key"),
        ("hosts/a/tls.key", "pki/clients/app/tls.key", "TLS for clients"),
        ("a/data", "a/ca.crt", "not a directory"),
        (
            "client-cert-auth: true",
            "client-cert-auth: true\nlog-outputs: [absent/log]",
            "absent/log",
        ),
        ("a/backup.pub", "a/ca.crt", "--backup-encrypt-to"),
        ("/backups\"", "/file/backups\"", "would serve, but cannot use --archive-to"),
        ("client-cert-auth: true", "client-cert-auth: false", "--initial-auth needs"),
        ("initial-auth: true", "initial-tikv-auth: true", "--initial-tikv-auth needs"),
    ] {
        let refusal = check(from, to).unwrap_err();
        assert!(refusal.contains(words), "{to}: {refusal}");
    }
    assert!(!host.join("data").exists());
}

#[test]
fn hosts_get_no_key_but_their_own() {
    let home = tempfile::tempdir().unwrap();
    let line = "init prod --hosts=a=fd00::1,b=fd00::2,db3.example --backup-to=/mnt/backups";
    run(home.path(), line).unwrap();
    let host = home.path().join("prod/hosts/a");
    let read = |name: &str| fs::read_to_string(host.join(name)).unwrap();
    let names = fs::read_dir(&host).unwrap().map(|it| it.unwrap().file_name());
    let secret = |name: &str| read(name).contains("PRIVATE") || read(name).contains("SECRET");
    assert_eq!(names.filter(|it| secret(it.to_str().unwrap())).collect::<Vec<_>>(), ["tls.key"]);
    assert_eq!(fs::metadata(host.join("tls.key")).unwrap().permissions().mode() & 0o077, 0);
    assert!(read("backups.conf").contains("ProtectSystem=full\n"));

    let moved = read("quorate.yaml").replace("/etc/quorate", text(&host));
    let moved = moved.replace("/var/lib", text(&host)).replace("/mnt", text(&host));
    fs::write(host.join("moved.yaml"), moved).unwrap();
    assert_eq!(run(&host, "check-config moved.yaml").unwrap(), "moved.yaml is valid\n");

    for (target, words) in [
        ("backups", "absolute"),
        ("/mnt/%h", "'%'"),
        ("s3:/x", "s3:"),
        ("/var/tmp/b", "would not last"),
        ("/mnt/../tmp/b", "without .."),
        ("/", "network file system"),
        ("/etc/quorate", "network file system"),
    ] {
        let refusal = run(home.path(), &format!("init other --hosts=h --backup-to={target}"));
        assert!(refusal.unwrap_err().contains(words), "{target}");
    }
    assert!(!home.path().join("other").exists());

    fs::create_dir(home.path().join("empty")).unwrap();
    let refusal = run(&home.path().join("empty"), "init . --hosts=h --backup-to=/mnt/b");
    assert!(refusal.unwrap_err().contains("the working directory"));
}

#[test]
fn plan_from_etcd_starts_as_a_standby_and_as_an_ordinary_member() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let port = free_ports();
    run(home, "pki init pki --members=a").unwrap();
    let at = text(home);
    let peer = port + 1;
    let tls = format!(
        "{{cert-file: {at}/pki/members/a/tls.crt, key-file: {at}/pki/members/a/tls.key, \
         trusted-ca-file: {at}/pki/ca.crt, client-cert-auth: true}}"
    );
    let of_etcd = format!(
        "name: a\nquota-backend-bytes: 4294967296\n\
         listen-client-urls: https://127.0.0.1:{port}\n\
         advertise-client-urls: https://127.0.0.1:{port}\n\
         listen-peer-urls: https://127.0.0.1:{peer}\n\
         initial-advertise-peer-urls: https://127.0.0.1:{peer}\n\
         client-transport-security: {tls}\npeer-transport-security: {tls}\n"
    );
    fs::write(home.join("etcd.yml"), of_etcd).unwrap();
    let report = run(home, "init prod --from-etcd etcd.yml --backup-to=/mnt/backups").unwrap();
    assert!(report.contains("--stop-hook './prod/hook stop'"), "{report}");
    assert!(run(home, "init prod --renew").unwrap_err().contains("as for etcd"));

    // The part of install.sh, in a directory of the test.
    let host = home.join("prod/hosts/a");
    let read = |name: &str| fs::read_to_string(host.join(name)).unwrap();
    fs::create_dir(host.join("keys")).unwrap();
    for copy in read("copy-keys").lines().filter_map(|line| line.strip_prefix("copy ")) {
        let (original, name) = copy.split_once(' ').unwrap();
        fs::copy(original.trim_matches('\''), host.join("keys").join(name)).unwrap();
    }
    for name in ["quorate.yaml", "finished.yaml"] {
        let moved = read(name).replace("/etc/quorate", text(&host));
        let moved = moved.replace("/var/lib/quorate", "data").replace("/mnt", at);
        fs::write(host.join("quorate.yaml"), moved).unwrap();
        let verdict = run(&host, "check-config quorate.yaml").unwrap();
        assert_eq!(verdict, "quorate.yaml is valid\n");
        assert!(start(home, &["a"]).remove(0).end(Signal::TERM).success());
    }
}
