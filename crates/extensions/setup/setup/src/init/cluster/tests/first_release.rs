//! A directory that release 0.3.0 wrote.

use super::*;

fn of_release_0_3_0() -> Directory {
    let home = tempfile::tempdir().unwrap();
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/init-0.3.0.tar.gz");
    assert!(
        Command::new("tar").args(["-xzf", fixture]).current_dir(&home).status().unwrap().success()
    );
    Directory { path: home.path().join("prod"), _home: home }
}

#[test]
fn folder_of_a_removed_member_does_not_bring_it_back() {
    assert!(!of_release_0_3_0().steps("a b").contains("member add"));
}

#[test]
fn directory_of_release_0_3_0_is_described_and_keeps_its_keys() {
    let prod = of_release_0_3_0();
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
