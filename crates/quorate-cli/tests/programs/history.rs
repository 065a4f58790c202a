//! `ctl history`, `du` and `get --at` on a real cluster.

use quorate_test_support::wait_until;
use rustix::process::Signal;

use crate::process::{cluster, ctl, ctl_at_last};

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
