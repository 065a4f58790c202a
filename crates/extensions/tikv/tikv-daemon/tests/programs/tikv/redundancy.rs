//! Commands that must leave the regions their replicas and their zone rules.

use std::fs;

use quorate_test_support::wait_until;
use rustix::process::Signal;

use super::{Members, stores_of};
use crate::process::{Program, ctl, ctl_at_last, text};

/// Three members with stores in the zones `z0` to `z2`, and three replicas of each region.
fn zoned() -> (Members, Vec<Program>) {
    let members = Members::new(3);
    let start = |number| members.start(number, &format!("--tikv --tikv-labels=zone=z{number}"));
    let programs = (0..3).map(start).collect();
    members.ctl("raw put key value");
    wait_until("three replicas", || {
        members.list("region").iter().all(|it| stores_of(it).len() == 3)
    });
    (members, programs)
}

#[test]
fn replacement_is_checked_first_and_keeps_the_store() {
    let (members, mut programs) = zoned();
    let first = &members.endpoints()[0];
    wait_until("all names", || members.ctl("member list").matches(", started").count() == 3);
    let listed = members.ctl("member list");
    let refusal = |line: &str| ctl(first, &line.split(' ').collect::<Vec<_>>()).unwrap_err();
    let taken = format!("member replace m2 --peer-urls=https://localhost:{}", members.ports[1] + 1);
    for (line, cause) in [
        ("member replace m2", "is running, and its replacement"),
        ("member replace m0 --force", "ask another member"),
        ("member replace m2 --force --peer-urls=http://127.0.0.1:326800", "has the form"),
        (&taken, "already uses"),
    ] {
        wait_until(line, || refusal(line).contains(cause));
    }
    programs.remove(2).end(Signal::KILL);
    // Only the server knows how many URLs a member may have.
    let many: Vec<_> = (1..=17).map(|port| format!("http://127.0.0.1:{port}")).collect();
    let many = format!("member replace m2 --peer-urls={}", many.join(","));
    wait_until("the refusal", || refusal(&many).contains("URLs are invalid"));
    assert_eq!(members.ctl("member list"), listed);

    let told = ctl_at_last(first, &["member", "replace", "m2"]);
    assert!(told.ends_with("ETCD_TIKV=\"true\"\nETCD_TIKV_LABELS=\"zone=z2\"\n"), "{told}");
    assert_eq!(ctl_at_last(first, &["member", "list"]).matches("unstarted").count(), 1);
}

#[test]
fn plan_keeps_the_rules_of_other_prefixes() {
    let (members, _programs) = zoned();
    let file = members.home.path().join("topology.yaml");
    let apply = |data: &str, flags: &str| {
        let links =
            "[{between: [z0, z1], round-trip-ms: 1}, {between: [z0, z2], round-trip-ms: 1}]";
        let places = "[{name: z0, networks: [127.0.0.0/8]}, {name: z1}, {name: z2}]";
        fs::write(
            &file,
            format!("{{places: {places}, links: {links}, parent: [z0], data: [{data}]}}"),
        )
        .unwrap();
        members.try_ctl(&format!("place apply --topology={} --observe=1s{flags}", text(&file)))
    };
    let constrained = "{prefix: eu/, api: tikv, zones: [z0, z1, z2]}";
    wait_until("the first plan", || apply(constrained, "").is_ok());
    apply("{prefix: us/, api: tikv}", "").unwrap();
    let loosened = "{prefix: eu/, api: tikv}";
    assert!(apply(loosened, "").unwrap_err().contains("would permit more"));
    let nested = "{prefix: us/west/, api: tikv}";
    assert!(apply(nested, "").unwrap_err().contains("would be dropped"));
    apply(nested, " --force").unwrap();
    members.ctl("place clear");
    apply(loosened, "").unwrap();
}
