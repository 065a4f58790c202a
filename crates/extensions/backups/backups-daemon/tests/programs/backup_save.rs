//! `backup save`, `expire` and `keygen`, and scheduled copies, in every mode without stores.

use std::{fs, path::Path, process::Output};

use quorate_archive_target::TargetUrl;
use quorate_etcd_archive::copies::{self, FullCopy};
use quorate_test_support::{wait_for, wait_until};
use serde_json::Value;

use crate::process::{
    Program, cluster, cluster_flag, ctl, ctl_at_last, free_ports, local_url, quorate,
    signing_flags, text, wait_logged,
};

const COPIED: &str = "saved a copy and read it back";

/// Standard output, or the error. `variables` are set for the command.
fn run_with(home: &Path, variables: &[(&str, &str)], line: &str) -> Result<String, String> {
    let mut command = quorate();
    command.current_dir(home).envs(variables.iter().copied()).args(line.split_whitespace());
    let Output { status, stdout, stderr } = command.output().unwrap();
    let said = |bytes| String::from_utf8(bytes).unwrap();
    if status.success() { Ok(said(stdout)) } else { Err(said(stderr)) }
}

fn run(home: &Path, line: &str) -> Result<String, String> {
    run_with(home, &[], line)
}

fn names_in(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter(|name| !name.starts_with('.')).collect();
    names.sort();
    names
}

/// The value of `key` in a new member that is restored from `source`.
fn restored_value(home: &Path, name: &str, source: &str) -> String {
    run(home, &format!("backup restore {source} --name {name} --data-dir {name} --initial-cluster {name}=http://localhost:2380")).unwrap();
    run(home, &format!("export {name}.db --data-dir {name}")).unwrap();
    let file = fs::read(home.join(format!("{name}.db"))).unwrap();
    let has = |value: &&str| file.windows(value.len()).any(|it| it == value.as_bytes());
    ["second-value", "first-value"].into_iter().find(has).unwrap_or_default().to_owned()
}

#[test]
fn copies_of_a_running_and_a_stopped_member_lie_beside_its_archive() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let flags = "--data-dir=m --archive-to=all";
    let (member, endpoint) = cluster(home, &["m"], |_| flags.to_owned());
    ctl_at_last(&endpoint, &["put", "key", "first-value"]);
    wait_logged(&home.join("m.log"), "archived a full copy");
    run(home, "backup keygen a").unwrap();
    let variables = [("ETCDCTL_ENDPOINTS", endpoint.as_str())];
    let save = |line: &str| run_with(home, &variables, &format!("backup save {line}"));
    assert!(save("all --keep first --encrypt-to a.pub").unwrap().contains("revision 2, kept as"));
    assert!(save("all --keep first").unwrap_err().contains("already kept as first"));
    ctl_at_last(&endpoint, &["put", "key", "second-value"]);
    let old_way = format!("ctl --endpoints {endpoint} backup save all");
    assert!(run(home, &old_way).unwrap().contains("revision 3"));
    let history = names_in(&home.join("all/histories")).remove(0);
    let refusal = run(home, &format!("backup expire all --remove {history}")).unwrap_err();
    assert!(refusal.contains("may still be being written"), "{refusal}");
    drop(member);

    let saved: Value = serde_json::from_str(&save("all --data-dir m -w json").unwrap()).unwrap();
    let copies = names_in(&home.join("all/copies"));
    let last = saved["copy"].as_str().unwrap();
    let cluster_id = history.split('-').nth(1).unwrap();
    assert!(copies.len() == 3 && copies.iter().all(|it| it.contains(cluster_id)), "{copies:?}");
    assert_eq!(restored_value(home, "r1", "all --copy first --decrypt-with a.key"), "first-value");
    assert_eq!(restored_value(home, "r2", &format!("all --copy {last}")), "second-value");

    // The arguments of 0.2.0 give its files and its output.
    let single = run_with(home, &[("ETCDCTL_WRITE_OUT", "json")], "backup save one --data-dir m");
    assert!(single.unwrap().starts_with("one holds a whole backup"));
    assert_eq!(names_in(&home.join("one")), ["keys.db", "manifest.json"]);
    assert!(save("one --data-dir m").unwrap_err().contains("no backup is overwritten"));
    assert!(save("one --data-dir m --keep k").unwrap_err().contains("holds a single backup"));
    let move_files = |from: &str, to: &str| {
        for name in ["keys.db", "manifest.json"] {
            fs::rename(home.join(from).join(name), home.join(to).join(name)).unwrap();
        }
    };
    move_files("one", "all");
    let refusal = run(home, "backup restore all --to-latest --data-dir r3").unwrap_err();
    assert!(refusal.contains("show no time and may be the newest"), "{refusal}");
    assert!(save("all --data-dir m --keep first").unwrap_err().contains("already kept"));
    move_files("all", "one");
    let both = save(&format!("all --data-dir m --endpoints {endpoint}"));
    assert!(both.unwrap_err().contains("leave out either"));

    let expire = |line: &str| run(home, &format!("backup expire all {line}"));
    assert_eq!(expire("--retention 30d").unwrap(), "Nothing has expired\n");
    assert!(expire(&format!("--history {history}")).unwrap_err().contains("needs --retention"));
    assert!(expire("--remove first --dry-run").unwrap().starts_with("Would remove"));
    assert_eq!(names_in(&home.join("all/copies")), copies);
    expire("--remove first").unwrap();
    expire(&format!("--remove {history} --force")).unwrap();
    expire(&format!("--remove {last}")).unwrap();
    let only = names_in(&home.join("all/copies")).remove(0);
    assert!(expire(&format!("--remove {only}")).unwrap_err().contains("last good backup"));
    // The key does no harm if the newest backup needs none.
    assert_eq!(restored_value(home, "r3", "all --to-latest --decrypt-with a.key"), "second-value");

    // A second restore would begin at the revision that the first one has reached.
    save("all --data-dir r3").unwrap();
    let refusal = run(home, &format!("backup restore all --copy {only} --data-dir r4"));
    assert!(refusal.unwrap_err().contains("--bump-revision 2000000000"));
    let higher = format!("all --copy {only} --bump-revision 2000000000");
    assert_eq!(restored_value(home, "r4", &higher), "second-value");
}

#[test]
fn copy_of_a_cluster_with_the_same_id_stands_in_for_no_other() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let (member, endpoint) = cluster(home, &["m"], |_| "--data-dir=m".to_owned());
    ctl_at_last(&endpoint, &["put", "key", "first-value"]);
    let save = |line: &str| run(home, &format!("backup save file://{}/all {line}", text(home)));
    // The leader records the members' directories a moment after its election.
    wait_until("the directory is recorded", || {
        run(home, &format!("ctl --endpoints {endpoint} snapshot save now.db")).unwrap();
        fs::read(home.join("now.db")).unwrap().windows(13).any(|it| it == b"quorate/homes")
    });
    save(&format!("--endpoints {endpoint} --keep running")).unwrap();
    drop(member);

    // The same peer URLs and token give the same id.
    let initial_members = fs::read(home.join("now.db")).unwrap();
    let initial_members = String::from_utf8_lossy(&initial_members);
    let peer = initial_members.split_once("\"peerURLs\":[\"").unwrap().1.split_once('"').unwrap().0;
    let flags = format!("--name m --initial-advertise-peer-urls {peer} --initial-cluster m={peer}");
    run(home, &format!("backup restore now.db --data-dir twin {flags}")).unwrap();
    save("--data-dir twin").unwrap();
    let copies = names_in(&home.join("all/copies"));
    assert_eq!(copies[0].split('-').nth(1), copies[1].split('-').nth(1));
    let remove = || run(home, "backup expire all --remove running");
    assert!(remove().unwrap_err().contains("last good backup"));
    save("--data-dir m").unwrap();
    remove().unwrap();
}

#[test]
fn url_never_becomes_a_local_directory() {
    let home = tempfile::tempdir().unwrap();
    let (_member, endpoint) = cluster(home.path(), &["m"], |_| "--data-dir=m".to_owned());
    ctl_at_last(&endpoint, &["put", "key", "value"]);
    let before = names_in(home.path());
    let client = format!("--endpoints {endpoint}");
    for line in [
        format!("backup save s3:/saved/prod {client}"),
        format!("backup save ftp://saved/prod {client}"),
        format!("ctl {client} backup save s3:/saved/prod"),
        format!("ctl {client} snapshot save s3://saved/prod.db"),
        format!("ctl {client} region backup save s3://saved/prod.regions"),
        "backup save s3:saved --data-dir m".to_owned(),
        "backup expire s3:/saved".to_owned(),
        "backup keygen s3://saved/key".to_owned(),
        "export s3://saved/prod.db --data-dir m".to_owned(),
        "server --data-dir m --backup-dir s3:/saved".to_owned(),
    ] {
        let refusal = run(home.path(), &line).unwrap_err();
        assert!(refusal.contains("for a local path of that name, write ./"), "{line}: {refusal}");
    }
    assert_eq!(names_in(home.path()), before);
}

/// Starts a cluster whose last member writes copies to the repository `all`, and saves one by hand
/// too. Returns that one's name, once the cluster is stopped.
fn save_both_ways(home: &Path, names: &[&str], flags: impl Fn(&str) -> String) -> String {
    let last = names.last().unwrap();
    let all = home.join("all");
    let schedule =
        format!("--backup-dir=file://{} --backup-interval=1s --backup-keep=1", text(&all));
    let (_members, endpoint) = cluster(home, names, |name| {
        format!("--data-dir={name} {} {}", flags(name), if name == *last { &schedule } else { "" })
    });
    wait_logged(&home.join(format!("{last}.log")), COPIED);
    let first = wait_for(|| names_in(&all.join("copies")).pop().ok_or("no copy"));
    let saved = run(home, &format!("backup save all --endpoints {endpoint} -w json")).unwrap();
    let saved: Value = serde_json::from_str(&saved).unwrap();
    wait_until("the first copy is removed", || !all.join("copies").join(&first).exists());
    let name = saved["copy"].as_str().unwrap().to_owned();
    assert_eq!(name.split('-').nth(1), first.split('-').nth(1));
    name
}

#[test]
fn signed_modes_are_saved_to_a_repository_by_hand_and_on_a_schedule() {
    for (mode, names) in [("accountable", &["a", "b", "c"][..]), ("bft", &["a", "b", "c", "d"])] {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        run(home, &format!("pki init pki --members={}", names.join(","))).unwrap();
        let flags = |name: &str| format!("--consensus={mode} {}", signing_flags(name));
        let by_hand = save_both_ways(home, names, flags);
        let copies = names_in(&home.join("all/copies"));
        assert!(copies.len() > 1 && copies.contains(&by_hand), "{copies:?}");
        for copy in copies {
            run(home, &format!("backup verify all --copy {copy}")).unwrap();
        }
    }
}

#[test]
fn site_is_saved_to_a_repository_by_hand_and_on_a_schedule() {
    let home = tempfile::tempdir().unwrap();
    let (_parent, endpoint) = cluster(home.path(), &["hq"], |_| String::new());
    ctl_at_last(&endpoint, &["site", "add", "shop"]);
    let copy = save_both_ways(home.path(), &["shop"], |_| format!("--site-parent=shop={endpoint}"));
    run(home.path(), &format!("backup verify all --copy {copy}")).unwrap();
}

#[test]
fn first_scheduled_copy_has_its_timeline_and_no_plain_one_follows_it() {
    let home = tempfile::tempdir().unwrap();
    let all = home.path().join("all");
    let home = home.path();
    run(home, "backup keygen a").unwrap();
    let plain = format!("--data-dir=m --backup-dir=file://{}", text(&all));
    let (member, _) = cluster(home, &["m"], |_| format!("{plain} --backup-encrypt-to=a.pub"));
    wait_logged(&home.join("m.log"), COPIED);
    drop(member);
    let names = names_in(&all.join("copies"));
    let target = TargetUrl::Directory(all.clone()).open().unwrap();
    let first = copies::names(&*target).unwrap().remove(0);
    assert_eq!(FullCopy::read(&*target, &first).unwrap().timeline.unwrap().id.number, 1);

    let member = cluster(home, &["m"], |_| plain.clone());
    wait_logged(&home.join("m.log"), "and this one would not be");
    drop(member);
    assert_eq!(names_in(&all.join("copies")), names);
    run(home, "backup keygen b").unwrap();
    let mut verify = quorate();
    verify.current_dir(home).args(["backup", "verify", "all", "--decrypt-with", "b.key"]);
    assert_eq!(verify.output().unwrap().status.code(), Some(7));

    let _stranger = cluster(home, &["n"], |_| plain.replace("dir=m", "dir=n"));
    wait_logged(&home.join("n.log"), COPIED);
}

#[test]
fn no_plain_copy_joins_an_archive_whose_encryption_began_later() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let port = free_ports();
    run(home, "backup keygen a").unwrap();
    let plain = format!("{} --data-dir=m --archive-to=all", cluster_flag([("m", port)]));
    let save = |rest| run(home, &format!("backup save all --endpoints {} {rest}", local_url(port)));
    let start = |flags: &str| {
        let member = Program::server(home, "m", port, flags);
        wait_logged(&home.join("m.log"), "archived a full copy");
        member
    };
    let member = start(&plain);
    save("").unwrap();
    drop(member);
    let member = start(&format!("{plain} --backup-encrypt-to=a.pub"));
    ctl_at_last(&local_url(port), &["put", "key", "secret"]);
    assert!(save("").unwrap_err().contains("this one would not be"));
    drop(member);
    let stopped = run(home, "backup save all --data-dir m").unwrap_err();
    assert!(stopped.contains("this one would not be"), "{stopped}");
    assert_eq!(names_in(&home.join("all/copies")).len(), 1);
}

#[test]
fn failing_repository_is_a_finding_until_it_works() {
    let home = tempfile::tempdir().unwrap();
    let all = home.path().join("all");
    fs::write(&all, "").unwrap();
    let flags = format!("--backup-dir=file://{} --backup-interval=1s", text(&all));
    let (_member, endpoint) = cluster(home.path(), &["m"], |_| flags.clone());
    let is_failing = || {
        let doctor = quorate().args(["ctl", "--endpoints", &endpoint, "doctor"]).output().unwrap();
        String::from_utf8_lossy(&doctor.stdout).contains("The last backup of the cluster failed")
    };
    wait_until("the failure is a finding", is_failing);
    ctl(&endpoint, &["put", "key", "value"]).unwrap();
    fs::remove_file(&all).unwrap();
    fs::create_dir_all(&all).unwrap();
    wait_logged(&home.path().join("m.log"), COPIED);
    wait_until("the finding ends", || !is_failing());
}
