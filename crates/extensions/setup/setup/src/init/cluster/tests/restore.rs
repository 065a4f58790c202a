//! The steps of `init --restore`.

use super::*;

#[test]
fn restore_confines_the_users_that_have_a_prefix() {
    let prod = Directory::new("a b c", Mode::Raft);
    let restore = Act::Restore { source: String::new(), goal: Vec::new(), mark: "M".into() };
    let users = ["app=/app/", "free"].map(|it| User::parse(it).unwrap());
    let steps = prod.edit(|it| it.users = users.to_vec()).run(&restore, running("a b c"));
    assert_has(&steps, "on a --restore /mnt/b --to-latest --drop-user=app;");
    assert!(steps.ends_with("}; confine app /app/"), "{steps}");
}

#[test]
fn restore_waits_for_the_regions_only_with_tikv() {
    let restore = Act::Restore { source: String::new(), goal: Vec::new(), mark: "M".into() };
    for mode in [Mode::Raft, Mode::Tikv] {
        let steps = Directory::new("a b c", mode).script(&restore, running("a b c")).unwrap();
        assert_eq!(steps.contains("grep restore-unfinished"), mode == Mode::Tikv, "{steps}");
    }
}

#[test]
fn restore_stops_all_before_it_restores_and_starts_none_before_all_are_restored() {
    let prod = Directory::new("a b c", Mode::Accountable);
    let restore = |source: &str, goal: &[&str]| Act::Restore {
        source: source.into(),
        goal: goal.iter().map(|&it| it.into()).collect(),
        mark: "M".into(),
    };
    prod.edit(|it| it.users = vec![User::parse("old").unwrap()]).steps("a b c");
    let steps = prod
        .edit(|it| (it.hosts, it.users) = (hosts("a b"), Vec::new()))
        .run(&restore("", &[]), running("a b c"));
    let words = "/mnt/b --to-latest --enable-auth --drop-user=old";
    assert!(steps.starts_with("grep -qs M .restore ||"), "{steps}");
    assert_has(
        &steps,
        &format!(
            "on a --check {words}; on b --check {words}; on c@10.0.0.3 --stop; on a --stop; on b --stop; \
         on a --restore {words}; on b --restore {words}; touch founded; : >.restore; on a --start"
        ),
    );
    assert_eq!(prod.read("hosts/c/changes"), prod.read("hosts/a/changes"));
    assert_eq!(prod.read(RESTORE), "M");
    prod.steps("a b c");
    assert_eq!(prod.read(RESTORE), "", "its steps may start the members");
    let unseen = |source, goal| prod.run(&restore(source, goal), Observation::default());
    assert_has(
        &unseen("", &["--copy", "x"]),
        "on b --check; on c@10.0.0.3 --stop || true; on a --stop; on b --stop; on a --restore /mnt/b --enable-auth --drop-user=old --copy x;",
    );
    assert_has(
        &unseen("", &["--history", "h"]),
        "--to-latest --enable-auth --drop-user=old --history h;",
    );
    assert_has(
        &unseen("/srv/x.db", &[]),
        "on a --restore /srv/x.db --enable-auth --drop-user=old;",
    );
    assert_has(&prod.run(&restore("", &[]), running("a b x")), "no such name");
    let moved = prod.with_hosts("a b=10.0.0.9").run(&restore("", &[]), running("a b"));
    assert_has(&moved, "on b@10.0.0.2 --stop; on a --stop; on b --stop");
    fs::remove_file(prod.path.join("backup.key")).unwrap();
    assert_has(&unseen("", &[]), "backup.key is missing");
}
