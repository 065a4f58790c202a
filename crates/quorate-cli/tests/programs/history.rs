//! `ctl history`, `du` and `get --at` on a real cluster.

use quorate_etcd_kv::COMMAND_VERSION;
use quorate_test_support::wait_until;
use rustix::process::Signal;

use crate::{
    command_line::called,
    process::{cluster, ctl, ctl_at_last, quorate},
};

/// The words of each change of `key`, newest first.
fn changes(endpoint: &str, flags: &[&str], key: &str) -> Vec<Vec<String>> {
    let text = ctl_at_last(endpoint, &[&["history", key], flags].concat());
    let words = |line: &str| {
        line.split("  ").map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned).collect()
    };
    text.lines().skip(1).map(words).collect()
}

#[test]
fn history_says_who_and_when_and_obeys_permissions() {
    let home = tempfile::tempdir().unwrap();
    let (_members, endpoint) =
        cluster(home.path(), &["a", "b", "c"], |_| "--bcrypt-cost=4".to_owned());
    let run = |line: &str| ctl(&endpoint, &line.split(' ').collect::<Vec<_>>());
    // Two members serve before the third has connected, at a level that records no authors.
    wait_until("the highest feature level", || {
        let level = format!("\"FeatureLevel\" : {COMMAND_VERSION}\n");
        run("upgrade status -w fields").is_ok_and(|fields| fields.contains(&level))
    });
    ctl_at_last(&endpoint, &["put", "/app/mode", "one"]);
    for line in [
        "user add root:pw",
        "user grant-role root root",
        "user add ann:pw",
        "role add app",
        "role grant-permission app readwrite /app/ --prefix",
        "user grant-role ann app",
        "auth enable",
        "--user=ann:pw put /app/mode two",
        "--user=root:pw put /other x",
        "--user=root:pw del /app/ --prefix",
    ] {
        run(line).unwrap();
    }
    let changes = changes(&endpoint, &["--user=ann:pw"], "/app/mode");
    let who: Vec<_> = changes.iter().map(|it| [&*it[2], &*it[4]]).collect();
    assert_eq!(who[..3], [["delete", "root"], ["update", "ann"], [who[2][0], "(no user)"]]);
    assert!(changes[0][5].starts_with("127.0.0.1:"), "{changes:?}");
    let read = run(&format!("--user=ann:pw get /app/mode --at {}", changes[1][1]));
    assert_eq!(read.unwrap(), "/app/mode\ntwo\n");

    assert!(run("--user=ann:pw du /app/").unwrap().contains("root "));
    for line in ["du", "du /other", "history /other", "history / --prefix"] {
        let refusal = run(&format!("--user=ann:pw {line}")).unwrap_err();
        assert!(refusal.contains("permission denied"), "{line}: {refusal}");
    }
    run(&format!("--user=root:pw compaction {}", changes[0][0])).unwrap();
    let refusal = run(&format!("--user=ann:pw get /app/mode --at {}", changes[2][1])).unwrap_err();
    assert!(refusal.contains("that time is compacted"), "{refusal}");
    let left = run(&format!("--user=ann:pw history /app/mode --since {}", changes[2][1])).unwrap();
    assert!(left.contains(" delete "), "{left}");
}

#[test]
fn printed_commands_lead_from_a_compacted_deletion_to_its_undo() {
    let home = tempfile::tempdir().unwrap();
    let flags = |_: &str| "--archive-to=archive --archive-interval=200ms".to_owned();
    let (_members, endpoint) = cluster(home.path(), &["a"], flags);
    let call = |line: &str| {
        let words = line.split_whitespace().skip(1);
        called(quorate().current_dir(&home).env("TMPDIR", home.path()).args(words))
    };
    let run = |line: &str| call(&format!("quorate ctl --endpoints {endpoint} {line}"));
    let follow = |text: &str| call(text.lines().last().unwrap());
    let revisions = |text: &str| text.lines().skip(1).map(|it| &it[..1]).collect::<String>();
    wait_until("the archive begins", || run("archive status").1.contains("\npromised"));
    let all = |lines: &str| lines.split("; ").for_each(|it| assert_eq!(run(it).0, Some(0), "{it}"));
    all("put /p/a/1 1; put /p/b/1 2; put /p/a/1 3; put /p/b/1 longer");
    assert_eq!(revisions(&run("history /p/ --prefix --limit 3").1), "543");
    assert!(run("du /p/").1.lines().nth(1).unwrap().ends_with("/p/b/"));
    all("compaction 5; del /p/a/1; del /p/b/1; put /q 1; compaction 8; put /q 2");
    wait_until("the archive has all", || call("quorate backup list archive").1.contains("to 9\n"));

    assert_eq!(run("history /p/ --prefix --since 8").2, "");
    let (_, changes, notes) = run("history /p/ --prefix");
    assert!(changes.is_empty() && notes.contains("back to revision 8, at 20"), "{notes}");
    let (_, changes, notes) = follow(&notes);
    assert_eq!(revisions(&changes), "765432", "{notes}");
    follow(&follow(&notes).1);
    assert_eq!(run("get /p/ --prefix").1, "/p/b/1\nlonger\n", "{notes}");

    let counts = notes.lines().filter_map(|it| it.split_once("It covers ")?.1.get(..10));
    assert_eq!(counts.collect::<Vec<_>>(), ["2 of the 2", "1 of the 2"], "{notes}");
    follow(&call(notes.lines().find(|it| it.contains(" undo --")).unwrap()).1);
    assert_eq!(run("get /p/ --prefix").1, "/p/a/1\n3\n/p/b/1\nlonger\n", "{notes}");
}

#[test]
fn history_offers_an_uninstall_from_the_mark_of_its_release() {
    const RECORD: &str = "/registry/secrets/shop/sh.helm.release.v1.db.v1";
    let home = tempfile::tempdir().unwrap();
    let (_members, endpoint) = cluster(home.path(), &["a"], |_| String::new());
    let run = |line: &str| {
        called(quorate().args(["ctl", "--endpoints", &endpoint]).args(line.split(' ')))
    };
    ctl_at_last(&endpoint, &["get", RECORD]);
    for line in [
        "put /registry/statefulsets/shop/db x".to_owned(),
        format!(r#"put {RECORD} {{"status":"deployed"}}"#),
        format!(r#"put {RECORD} {{"status":"uninstalling"}}"#),
        "del /registry/statefulsets/shop/db".to_owned(),
        format!("del {RECORD}"),
    ] {
        assert_eq!(run(&line).0, Some(0), "{line}");
    }
    let notes = run("history /registry/statefulsets/shop/db").2;
    assert!(notes.contains(" history --prefix /registry/\n"), "{notes}");
    for (flags, covered, is_cut) in [("", "2 of the 2", false), (" --limit 1", "1 of the 1", true)]
    {
        let notes = run(&format!("history /registry/ --prefix{flags}")).2;
        assert!(notes.contains("Helm release db") && notes.contains(covered), "{notes}");
        assert!(notes.contains(" undo --kubeconfig --to 3 --only-deleted "), "{notes}");
        assert_eq!(notes.contains("may have begun earlier"), is_cut, "{notes}");
        assert!(!notes.contains(" history --prefix"), "{notes}");
    }
}

#[test]
fn get_decodes_only_when_asked() {
    let home = tempfile::tempdir().unwrap();
    let (_members, endpoint) = cluster(home.path(), &["a"], |_| String::new());
    let get = |flags: &[&str]| ctl(&endpoint, &[&["get", "key"], flags].concat());
    let value = r#"{"apiVersion":"v1","kind":"Widget"}"#;
    ctl_at_last(&endpoint, &["put", "key", value]);
    assert_eq!(get(&[]).unwrap(), format!("key\n{value}\n"));
    assert_eq!(get(&["--decode"]).unwrap(), "key\n  kind: Widget\n  apiVersion: v1\n");
    let json = get(&["--decode", "-w", "json"]).unwrap();
    let decoded = r#""decoded":{"encoding":"json","content":{"kind":"Widget","apiVersion":"v1"}}"#;
    assert!(json.contains(decoded) && json.contains(r#""key":"a2V5""#), "{json}");
    assert!(get(&["--decode", "-w", "fields"]).unwrap_err().contains("--decode is only for"));
}

#[test]
fn expiry_is_named_and_authors_survive_a_kill() {
    let home = tempfile::tempdir().unwrap();
    let (mut members, endpoint) = cluster(home.path(), &["a"], |_| String::new());
    quorate_test_support::wait_for(|| {
        let granted = ctl(&endpoint, &["lease", "grant", "2"])?;
        ctl(&endpoint, &["put", "key", "v", "--lease", granted.split(' ').nth(1).unwrap()])
    });
    wait_until("the lease expires", || changes(&endpoint, &[], "key").len() == 2);
    let before = changes(&endpoint, &[], "key");
    assert_eq!(before[0][4], "(lease expired)");
    members.remove(0).end(Signal::KILL);
    let (_members, endpoint) = cluster(home.path(), &["a"], |_| String::new());
    assert_eq!(changes(&endpoint, &[], "key"), before);
}
