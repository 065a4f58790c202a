//! Entries that look mistyped, all of which release 0.4.0 took.

use super::{super::typos::warnings, *};

#[test]
fn unusual_entry_is_taken_with_a_warning() {
    for (key, entry, words) in [
        ("users", "x=/tenant=x/", "'='"),
        ("users", "x=/x/ y=/y/", "' '"),
        ("users", "x=/x/，y", "'，'"),
        ("users", "x=/x/*", "'*'"),
        ("users", "x;y", "';'"),
        ("shared-hosts", "10.0.0.300", "no IP address"),
    ] {
        let prod = Directory::new("a", Mode::Raft);
        prod.replace(DESCRIPTION, &format!("{key}: []"), &format!("{key}: [{entry}]"));
        prod.script(&Act::Update, running("a")).unwrap();
        assert_has(&prod.read(WRITTEN), entry);
        let wanted = Written::read(&prod.path.join(WRITTEN)).unwrap().wanted;
        assert_has(&warnings(&wanted, &[]).concat(), words);
        assert_eq!(warnings(&wanted, &wanted.users).is_empty(), key == "users");
    }
    let mut usual = Description::new(hosts("a"), "/mnt/b".into());
    usual.users.push(User::parse("ann@shop=/café/").unwrap());
    usual.shared_hosts = vec!["10.0.0.30".into(), "*.kv.example".into()];
    assert_eq!(warnings(&usual, &[]), [""; 0]);
}

#[test]
fn entry_that_swallows_an_existing_user_is_refused() {
    let prod = Directory::new("a", Mode::Raft);
    let run = |users: &str| {
        prod.edit(|it| it.users.clear()).replace(DESCRIPTION, "users: []", users);
        prod.script(&Act::Update, running("a"))
    };
    run("users: [x=/x/, z]").unwrap();
    for users in [
        "users: [y=/y/ x=/x/, z]",
        "users: [x=/x/ y=/y/, z]",
        "users: [x=/x/，z]",
        "users: [x=/x/, y;z]",
        "users: [x=/x/, y\u{a0}z]",
        "users: [\"x=/x/,z\"]",
        "users:\n  - x=/x/\n    z",
    ] {
        assert_has(&run(users).unwrap_err(), "plain comma");
    }
    // No user is lost: `z` stays, and `x` gets a narrower prefix.
    run("users: [x=/x/env=prod/, z, y=/y z]").unwrap();
    // An entry that was taken before may name a user that is retired now.
    run("users: [x=/x/env=prod/, y=/y z]").unwrap();
}

#[test]
fn key_in_two_spellings_is_refused_only_if_the_values_differ() {
    let setting = |other: &str| {
        let content = format!("archive-to: /a\nArchive-To: {other}\n");
        Configuration::parse("file".into(), content).unwrap().setting("archive-to")
    };
    assert_eq!(setting("/a").unwrap().as_deref(), Some("/a"));
    assert_has(&setting("/b").unwrap_err().to_string(), "two spellings");
}
