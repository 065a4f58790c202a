//! Directories that earlier releases wrote.

use super::*;

#[test]
fn folder_of_a_removed_member_does_not_bring_it_back() {
    assert!(!Directory::of_release("0.3.0").steps("a b").contains("member add"));
}

#[test]
fn directory_of_release_0_3_0_is_described_and_keeps_its_keys() {
    let prod = Directory::of_release("0.3.0");
    fs::create_dir(prod.path.join("hosts/a.orig")).unwrap();
    fs::copy(prod.path.join("hosts/a/quorate.yaml"), prod.path.join("hosts/a.orig/quorate.yaml"))
        .unwrap();
    let files = || {
        [
            "hosts/a/tls.key",
            "hosts/a/quorate.yaml",
            "hosts/a/ca.crt",
            "clients/app/tls.crt",
            "backup.key",
        ]
        .map(|it| prod.read(it))
    };
    let before = files();
    assert!(prod.run(&Act::Update, Observation::default()).starts_with("on a --update"));
    assert_eq!(
        (files(), prod.read("hosts/a/first/quorate.yaml")),
        (before.clone(), before[1].clone())
    );
    let token = Written::read(&prod.path.join(WRITTEN)).unwrap().token;
    assert_eq!(
        prod.read(WRITTEN).replace(&token, "T"),
        include_str!("../../../../testdata/written-1.yaml")
    );
    assert_has(&prod.with_hosts("a b c d").steps("a b c"), "member add d");
    assert_has(
        &certified_hosts(&prod.path.join("hosts/d/tls.crt")).unwrap().0.join(" "),
        "10.0.0.4 kv.example",
    );
}

#[test]
fn directory_of_release_0_4_0_keeps_its_changes_and_its_unusual_prefix() {
    let prod = Directory::of_release("0.4.0");
    let files = || [WRITTEN, ".changes", "hosts/a/tls.key"].map(|it| prod.read(it));
    let before = files();
    assert_has(&prod.script(&Act::Update, running("a b c")).unwrap(), "ctl apply");
    assert_eq!(files(), before);
    let record = quorate_description::Declaration::parse(&prod.read(DECLARATION)).unwrap().record;
    assert_eq!((record.serial, record.users["app"].as_deref()), (2, Some("/my app/")));
    assert!(record.retired_users.contains("guest"));
    prod.edit(|it| it.days = 30).steps("a b c");
    assert!(prod.read(".changes").starts_with(&format!("{}3-", before[1])));
}
