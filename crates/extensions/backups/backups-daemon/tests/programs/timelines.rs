//! Restores that go by recorded timelines: rivals, claims, drills, and each kind of repository.

use std::{fs, path::Path, process::Command};

use quorate_test_support::{wait_for, wait_until};
use rustix::process::Signal;

use crate::process::{
    Program, cluster, ctl, ctl_at_last, free_ports, local_url, quorate, signing_flags, text,
    wait_logged,
};

/// Standard output, or the error.
pub(crate) fn run(home: &Path, line: &str) -> Result<String, String> {
    let output = quorate().current_dir(home).args(line.split_whitespace()).output().unwrap();
    let said = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(said(output.stdout)) } else { Err(said(output.stderr)) }
}

/// A cluster of one member, with a configuration file and an address of its own.
pub(crate) struct Host<'a> {
    home: &'a Path,
    pub(crate) name: &'a str,
    pub(crate) endpoint: String,
}

impl<'a> Host<'a> {
    /// `place` is the line of the configuration that names its repository.
    pub(crate) fn new(home: &'a Path, name: &'a str, token: &str, place: &str) -> Self {
        let port = free_ports();
        let [endpoint, peer] = [port, port + 1].map(local_url);
        let configuration = format!(
            "name: m\ndata-dir: {name}\nlog-outputs: [{name}.log]\ninitial-cluster-token: {token}\n\
             listen-client-urls: {endpoint}\nadvertise-client-urls: {endpoint}\n\
             listen-peer-urls: {peer}\ninitial-advertise-peer-urls: {peer}\n\
             initial-cluster: m={peer}\n{place}\n"
        );
        fs::write(home.join(format!("{name}.yaml")), configuration).unwrap();
        Self { home, name, endpoint }
    }

    pub(crate) fn start(&self) -> Program {
        let member =
            Program::start_in(self.home, &format!("server --config-file {}.yaml", self.name));
        ctl_at_last(&self.endpoint, &["get", "key"]);
        member
    }

    pub(crate) fn restore(&self, flags: &str) -> Result<String, String> {
        run(self.home, &format!("backup restore {flags} --config-file {}.yaml", self.name))
    }

    /// Writes the key, and waits until the repository `saved` has its revision.
    pub(crate) fn save(&self, value: &str) {
        let reply = ctl_at_last(&self.endpoint, &["put", "key", value, "-w", "fields"]);
        let revision = reply.lines().find_map(|it| it.strip_prefix("\"Revision\" : ")).unwrap();
        let listing = || run(self.home, "backup list saved").unwrap_or_default();
        let offers =
            |line: &str| line.contains("restorable") && line.ends_with(&format!(" {revision}"));
        wait_until("the write is saved", || listing().lines().any(offers));
    }

    pub(crate) fn value(&self) -> String {
        ctl_at_last(&self.endpoint, &["get", "key", "--print-value-only"]).trim().to_owned()
    }

    pub(crate) fn await_rival(&self, is_reported: bool) {
        let reports = || {
            let doctor = quorate().args(["ctl", "--endpoints", &self.endpoint, "doctor"]).output();
            String::from_utf8(doctor.unwrap().stdout).unwrap().contains("[backup-rival")
        };
        wait_until("the doctor has judged the rivals", || reports() == is_reported);
    }
}

/// The archive, a schedule of copies, and a schedule of loose files, all in the folder `saved`.
pub(crate) fn places(home: &Path) -> [String; 3] {
    [
        "archive-to: saved\narchive-interval: 200ms".to_owned(),
        format!("backup-dir: file://{}/saved\nbackup-interval: 1s", text(home)),
        "backup-dir: saved\nbackup-interval: 1s".to_owned(),
    ]
}

fn old_cluster_that_returns_is_a_rival_until_a_claim(place: usize) {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let place = &places(home)[place];
    let [old, new, last] = ["old", "new", "last"].map(|name| Host::new(home, name, "prod", place));
    let member = old.start();
    old.save("first");
    drop(member);
    let staging = Host::new(home, "staging", "staging", place);
    let _staging = staging.start();
    ctl_at_last(&staging.endpoint, &["put", "key", "foreign"]);
    staging.save("foreign");

    new.restore("saved --to-latest").unwrap();
    let member = new.start();
    assert_eq!(new.value(), "first");
    new.save("second");
    let _old = old.start();
    old.await_rival(true);
    new.await_rival(true);
    staging.await_rival(false);
    assert!(last.restore("saved --to-latest").unwrap_err().contains("may be production"));

    assert!(ctl(&new.endpoint, &["archive", "claim"]).unwrap().contains("is production"));
    new.await_rival(false);
    old.await_rival(true);
    drop(member);
    last.restore("saved --to-latest").unwrap();
    let _last = last.start();
    assert_eq!(last.value(), "second");
}

#[test]
fn old_cluster_that_returns_is_a_rival_in_an_archive() {
    old_cluster_that_returns_is_a_rival_until_a_claim(0);
}

#[test]
fn old_cluster_that_returns_is_a_rival_among_scheduled_copies() {
    old_cluster_that_returns_is_a_rival_until_a_claim(1);
}

#[test]
fn old_cluster_that_returns_is_a_rival_among_loose_files() {
    old_cluster_that_returns_is_a_rival_until_a_claim(2);
}

#[test]
fn backups_without_a_timeline_belong_to_an_upgraded_cluster_but_not_to_an_empty_one() {
    for place in 0..3 {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        let [seed, old, empty] =
            [("seed", ""), ("old", &*places(home)[place]), ("empty", &*places(home)[place])]
                .map(|(name, place)| Host::new(home, name, "prod", place));
        let member = seed.start();
        ctl(&seed.endpoint, &["snapshot", "save", text(&home.join("file.db"))]).unwrap();
        drop(member);
        old.restore("file.db --feature-level 5 --bump-revision 0").unwrap();
        let member = old.start();
        old.save("first");
        member.end(Signal::TERM);
        let copied = Command::new("cp").current_dir(home).args(["-a", "saved", "before"]).status();
        assert!(copied.unwrap().success());

        let member = empty.start();
        for value in ["a", "b", "c"] {
            empty.save(value);
        }
        empty.await_rival(true);
        for goal in ["--to-latest", "--to-revision 2"] {
            let refusal = seed.restore(&format!("saved {goal} --dry-run")).unwrap_err();
            assert!(refusal.contains("records no timeline"), "{refusal}");
        }
        ctl(&empty.endpoint, &["archive", "claim"]).unwrap();
        run(home, "backup verify saved --to-latest").unwrap();
        drop(member);

        fs::remove_dir_all(home.join("saved")).unwrap();
        fs::rename(home.join("before"), home.join("saved")).unwrap();
        let _member = old.start();
        ctl_at_last(&old.endpoint, &["upgrade", "finalize", "6"]);
        let listing = || run(home, "backup list saved").unwrap_or_default();
        wait_until("a backup has the timeline", || listing().contains(": production"));
        old.save("second");
        run(home, "backup verify saved --to-latest").unwrap();
        old.await_rival(false);
    }
}

#[test]
fn rotation_spares_the_loose_files_of_a_rival() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let place = format!("{}\nbackup-keep: 1", places(home)[2]);
    let [own, clone] = ["own", "clone"].map(|name| Host::new(home, name, "prod", &place));
    let member = own.start();
    own.save("first");
    member.end(Signal::TERM);
    let copied = Command::new("cp").current_dir(home).args(["-a", "own", "clone"]).status();
    assert!(copied.unwrap().success());
    let _clone = clone.start();
    clone.save("second");
    clone.save("third");
    let files = || {
        let names = fs::read_dir(home.join("saved")).unwrap().map(|it| it.unwrap().file_name());
        names.filter(|it| !it.to_str().unwrap().starts_with('.')).count()
    };
    wait_until("each timeline has one file", || files() == 2);
    assert!(run(home, "backup list saved").unwrap().contains("-2.db"));
}

#[test]
fn clone_is_a_rival_among_saved_copies_until_the_repository_is_claimed() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let [own, clone, last] = ["own", "clone", "last"].map(|name| Host::new(home, name, "prod", ""));
    let save = |host: &Host<'_>, value| {
        ctl_at_last(&host.endpoint, &["put", "key", value]);
        run(home, &format!("backup save saved --endpoints {}", host.endpoint)).unwrap();
    };
    let member = own.start();
    save(&own, "first");
    member.end(Signal::TERM);
    assert!(
        Command::new("cp")
            .current_dir(home)
            .args(["-a", "own", "clone"])
            .status()
            .unwrap()
            .success()
    );
    let _members = [own.start(), clone.start()];
    save(&clone, "astray");
    assert!(last.restore("saved --to-latest").unwrap_err().contains("may be production"));
    assert!(ctl(&own.endpoint, &["archive", "claim"]).unwrap_err().contains("give the repository"));
    ctl(&own.endpoint, &["archive", "claim", text(&home.join("saved"))]).unwrap();
    last.restore("saved --to-latest").unwrap();
    let _last = last.start();
    assert_eq!(last.value(), "first");
}

#[test]
fn drill_writes_no_backup_and_cannot_claim() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let [archive, schedule, _] = places(home);
    let [own, drill] =
        ["own", "drill"].map(|it| Host::new(home, it, "prod", &format!("{archive}\n{schedule}")));
    let member = own.start();
    own.save("first");
    // A scheduled copy may have ended that wait, while the archive has no full backup yet.
    let archived = || run(home, "archive list saved").unwrap_or_default();
    wait_until("the archive is restorable", || archived().contains("\n  restorable "));
    let timelines = || fs::read_dir(home.join("saved/timelines")).map_or(0, Iterator::count);
    wait_until("the timeline is recorded", || timelines() > 0);
    member.end(Signal::TERM);
    // A backup from before the timeline gets a record of its own.
    let recorded = timelines();
    let before = run(home, "backup list saved").unwrap();
    let flags = drill.restore("saved --to-latest --dry-run").unwrap();
    assert!(flags.ends_with(" --bump-revision 1000000000\n") && !home.join("drill").exists());
    drill.restore(&format!("saved {flags} --drill")).unwrap();
    let member = drill.start();
    assert_eq!(drill.value(), "first");
    wait_logged(&home.join("drill.log"), "since this cluster is a restore drill");
    for repository in [&[][..], &[text(&home.join("saved"))]] {
        let refusal = ctl(&drill.endpoint, &[&["archive", "claim"], repository].concat());
        assert!(refusal.unwrap_err().contains("is a restore drill"));
    }
    member.end(Signal::TERM);
    assert_eq!(run(home, "backup list saved").unwrap(), before);
    assert_eq!(timelines(), recorded);
}

#[test]
fn restore_from_a_mirror_or_a_file_rises_above_the_configured_repository() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let [archive, ..] = places(home);
    let [first, second, third] = ["a", "b", "c"].map(|it| Host::new(home, it, "prod", &archive));
    let member = first.start();
    first.save("first");
    run(home, &format!("backup save mirror --endpoints {}", first.endpoint)).unwrap();
    ctl(&first.endpoint, &["snapshot", "save", text(&home.join("file.db"))]).unwrap();
    drop(member);
    second.restore("saved --to-latest").unwrap();
    let member = second.start();
    second.save("second");
    drop(member);
    for source in ["mirror --to-latest", "file.db"] {
        let flags = third.restore(&format!("{source} --dry-run")).unwrap();
        assert!(flags.ends_with("--bump-revision 2000000000\n"), "{flags}");
    }
    let warns = ["mirror", "saved"].map(|source| {
        let line = format!("backup restore {source} --to-latest --dry-run --config-file c.yaml");
        let output = quorate().current_dir(home).args(line.split(' ')).output().unwrap();
        String::from_utf8(output.stderr).unwrap().contains("archive-to has a newer backup")
    });
    assert_eq!(warns, [true, false]);
    let history = fs::read_dir(home.join("saved/histories")).unwrap().next().unwrap().unwrap();
    let beyond =
        format!("saved --to-latest --history {} --until-index 999", history.file_name().display());
    assert!(third.restore(&beyond).unwrap_err().contains("does not end at log index 999"));
    third.restore("file.db").unwrap();
    let _member = third.start();
    third.save("third");
    let listing = run(home, "backup list saved").unwrap();
    let production = listing.lines().find(|it| it.ends_with(": production")).unwrap();
    assert!(production.contains("-3-"), "{listing}");
}

#[test]
fn signed_cluster_that_is_bootstrapped_anew_is_a_rival() {
    for (mode, names) in [("accountable", &["a", "b", "c"][..]), ("bft", &["a", "b", "c", "d"])] {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        run(home, &format!("pki init pki --members={}", names.join(","))).unwrap();
        let schedule = format!("--backup-dir=file://{}/saved --backup-interval=1s", text(home));
        let start = |incarnation: u8| {
            let flags = |name: &str| {
                let schedule = if name == "a" { &schedule } else { "" };
                format!(
                    "--data-dir={name}{incarnation} --consensus={mode} {} {schedule}",
                    signing_flags(name)
                )
            };
            cluster(home, names, flags)
        };
        let await_standing = |word: &str| {
            wait_for(|| {
                run(home, "backup list saved").ok().filter(|it| it.contains(word)).ok_or("none")
            })
        };
        let lost = start(1);
        await_standing(": production");
        drop(lost);
        let (_members, endpoint) = start(2);
        await_standing(": disputed");
        wait_until("the claim is recorded", || ctl(&endpoint, &["archive", "claim"]).is_ok());
        await_standing(": production");
        await_standing(": overruled");
        run(home, "backup verify saved --to-latest").unwrap();
    }
}

#[test]
fn resolved_restore_point_stays_while_the_cluster_archives_on() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let [archive, ..] = places(home);
    let own = Host::new(home, "own", "prod", &archive);
    let next = Host::new(home, "next", "prod", "");
    let _member = own.start();
    own.save("first");
    let flags = next.restore("saved --to-latest --dry-run").unwrap();
    own.save("second");
    next.restore(&format!("saved {flags}")).unwrap();
    let _next = next.start();
    assert_eq!(next.value(), "first");
}

#[test]
fn default_token_of_a_member_that_has_joined_selects_no_cluster() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let joined = Host::new(home, "joined", "etcd-cluster", "initial-cluster-state: existing");
    let configuration = fs::read_to_string(home.join("joined.yaml")).unwrap();
    let members =
        configuration.lines().find_map(|it| it.strip_prefix("initial-cluster: ")).unwrap();
    let [alone, beside_another] = ["prod", "etcd-cluster"].map(|token| {
        let host = Host::new(home, token, token, "");
        let _member = host.start();
        run(home, &format!("backup save saved --endpoints {}", host.endpoint)).unwrap();
        joined.restore(&format!("saved --to-latest --dry-run --initial-cluster {members}"))
    });
    assert!(alone.is_ok() && beside_another.unwrap_err().contains("may be production"));
}

#[test]
fn member_that_has_joined_without_a_token_is_restored_like_an_initial_member() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let [archive, ..] = places(home);
    let initial_member = Host::new(home, "founder", "prod", &archive);
    let file = fs::read_to_string(home.join("founder.yaml")).unwrap();
    let members = file.lines().find_map(|it| it.strip_prefix("initial-cluster: ")).unwrap();
    let joined = file.replace("-token: prod", "-state: existing").replace("founder", "joined");
    fs::write(home.join("joined.yaml"), joined).unwrap();
    let joined = Host { home, name: "joined", endpoint: initial_member.endpoint.clone() };
    let ids = |host: &Host<'_>| ctl_at_last(&host.endpoint, &["member", "list"]);
    let member = initial_member.start();
    initial_member.save("first");
    drop(member);

    joined.restore(&format!("saved --to-latest --initial-cluster {members}")).unwrap();
    let member = joined.start();
    joined.save("second");
    let joined_ids = ids(&joined);
    drop(member);
    fs::remove_dir_all(home.join("founder")).unwrap();
    initial_member.restore("saved --to-latest").unwrap();
    let _member = initial_member.start();
    assert_eq!((initial_member.value().as_str(), ids(&initial_member)), ("second", joined_ids));
}

#[test]
fn cluster_below_the_feature_level_of_timelines_reports_that_its_restore_needs_a_name() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let [archive, ..] = places(home);
    let [first, second] = ["a", "b"].map(|it| Host::new(home, it, "prod", &archive));
    let member = first.start();
    first.save("first");
    drop(member);
    second.restore("saved --to-latest --feature-level 5").unwrap();
    let _member = second.start();
    second.await_rival(true);
    ctl_at_last(&second.endpoint, &["upgrade", "finalize", "6"]);
    second.await_rival(false);
}

/// A cluster of `init` that has retired the user `guest`, and has stopped. `older.yaml` is its
/// description from before that, and the result is a restore point of that time.
fn retire_user(home: &Path, flags: &str, has_new_key: bool) -> String {
    let port = free_ports();
    let place = format!("--hosts=a=127.0.0.1:{port} --backup-to={}/saved", text(home));
    run(home, &format!("init prod --in-place --clients=app,guest {place} {flags}")).unwrap();
    let start = || Program::start_in(home, "server --config-file=prod/hosts/a/quorate.yaml");
    let root = format!(
        "--endpoints=https://127.0.0.1:{port} --cacert=prod/clients/root/ca.crt \
         --cert=prod/clients/root/tls.crt --key=prod/clients/root/tls.key"
    );
    let apply_and_save = |name: &str| {
        wait_for(|| run(home, &format!("ctl {root} apply prod/description.yaml")));
        wait_for(|| run(home, &format!("ctl {root} put key {name}")));
        let save = format!("backup save saved --keep {name}");
        run(home, &format!("{save} {root} --encrypt-to prod/backup.pub")).unwrap();
    };
    let member = start();
    apply_and_save("early");
    assert!(member.end(Signal::TERM).success());
    fs::copy(home.join("prod/description.yaml"), home.join("older.yaml")).unwrap();
    fs::copy(home.join("prod/backup.key"), home.join("older.key")).unwrap();
    let path = home.join("prod/cluster.yaml");
    let edit = |line: &str| match line.split_once(':') {
        Some(("users", _)) => "users: [app]\n".to_owned(),
        Some(("backup-key", _)) if has_new_key => "backup-key: 2\n".to_owned(),
        _ => format!("{line}\n"),
    };
    fs::write(&path, fs::read_to_string(&path).unwrap().lines().map(edit).collect::<String>())
        .unwrap();
    let member = start();
    wait_for(|| run(home, &format!("ctl {root} get key")));
    run(home, "init prod").unwrap();
    assert!(member.end(Signal::TERM).success());
    let member = start();
    apply_and_save("late");
    assert!(member.end(Signal::TERM).success());
    fs::remove_dir_all(home.join("prod/hosts/a/data")).unwrap();
    "--copy early --config-file prod/hosts/a/quorate.yaml".to_owned()
}

#[test]
fn outdated_description_is_refused_by_the_record_or_else_by_the_newest_backup() {
    for (flags, has_new_key) in [("", false), ("--consensus=accountable", true)] {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        let early = retire_user(home, flags, has_new_key);
        let copied = Command::new("cp").current_dir(home).args(["-a", "saved", "mirror"]).status();
        assert!(copied.unwrap().success());
        let restore = |files: &str| run(home, &format!("backup restore mirror {early} {files}"));
        let older = "--description older.yaml --decrypt-with older.key";
        let shown = if has_new_key { "give its backup key" } else { "retired users: [\"guest\"]" };
        // The configuration's repository has the record that the source lacks.
        fs::remove_dir_all(home.join("mirror/descriptions")).unwrap();
        let refusal = restore(&format!("{older} --dry-run")).unwrap_err();
        assert!(refusal.contains("--supersede 2-") && refusal.contains(shown), "{refusal}");

        fs::remove_dir_all(home.join("saved/descriptions")).unwrap();
        let shown = if has_new_key { "--supersede unread-" } else { "--supersede 2-" };
        let refusal = restore(older).unwrap_err();
        assert!(refusal.contains(shown), "{refusal}");
        restore("--description prod/description.yaml --decrypt-with prod/backup.key").unwrap();
    }
}

#[test]
fn past_is_read_across_a_restore_and_a_successor_with_another_token_is_named() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let place = &places(home)[0];
    let [old, new, staging, last] =
        [("old", "prod"), ("new", "prod"), ("staging", "staging"), ("last", "prod")]
            .map(|(name, token)| Host::new(home, name, token, place));
    let said = |line: &str| {
        let output = quorate().current_dir(home).args(line.split_whitespace()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let archives = || {
        let folders = fs::read_dir(home.join("saved/histories")).unwrap();
        folders.map(|it| it.unwrap().file_name().into_string().unwrap()).collect::<Vec<_>>()
    };
    let member = old.start();
    old.save("first");
    drop(member);
    // The names of two archives that begin in one second are in no order.
    let earlier = archives();
    new.restore("saved --to-latest").unwrap();
    let member = new.start();
    new.save("second");
    let archive = archives().into_iter().find(|it| !earlier.contains(it)).unwrap();
    staging.restore(&format!("saved --to-latest --history {archive}")).unwrap();
    let _staging = staging.start();
    staging.save("foreign");

    let ask = |host: &Host<'_>, line| said(&format!("ctl --endpoints {} {line}", host.endpoint));
    let changes = ask(&new, "history key --values --from saved");
    assert!(changes.contains("second") && !changes.contains("foreign"), "{changes}");
    assert!(changes.contains("only the archive"), "{changes}");
    assert!(ask(&new, "history key --values --from saved --since 1").contains("first"));
    let preview = ask(&new, "undo key --from saved --to 2");
    assert!(!preview.contains("ANOTHER CLUSTER"), "{preview}");

    drop(member);
    let dry = said(&format!(
        "backup restore saved --to-latest --dry-run --config-file {}.yaml",
        last.name
    ));
    assert!(dry.contains("has a newer backup") && dry.contains("has not read"), "{dry}");
}
