//! A parent and a site, one member each.

use std::{fs, path::Path};

use quorate_test_support::Wait;

use crate::{
    listeners::put_keys,
    process::{Program, cluster, ctl, ctl_at_last, quorate},
};

/// A member, and its endpoint.
fn member(home: &Path, name: &str, flags: &str) -> (Vec<Program>, String) {
    cluster(home, &[name], |_| flags.to_owned())
}

fn at_last(endpoint: &str, line: &str) -> String {
    ctl_at_last(endpoint, &line.split(' ').collect::<Vec<_>>())
}

/// The error of a command that reads `input`, if it fails.
fn fed(home: &Path, endpoint: &str, line: &str, input: &[u8]) -> Option<String> {
    fs::write(home.join("input"), input).unwrap();
    let limits = "--command-timeout=60s --dial-timeout=60s --keepalive-timeout=60s \
                  --max-request-bytes=20000000";
    let line = format!("ctl --endpoints={endpoint} {limits} {line}");
    let input = fs::File::open(home.join("input")).unwrap();
    let output = quorate().args(line.split_whitespace()).stdin(input).output().unwrap();
    (!output.status.success()).then(|| String::from_utf8(output.stderr).unwrap())
}

#[test]
fn site_stays_insecure_until_told_otherwise_and_lists_no_sites() {
    let home = tempfile::tempdir().unwrap();
    let (_parent, hq) = member(home.path(), "hq", "");
    let (_site, shop) = member(home.path(), "shop", &format!("--site-parent=shop={hq}"));
    let listed_after = |flags| {
        at_last(&hq, &format!("site add shop {flags}"));
        at_last(&hq, "site list").split(',').next().unwrap().to_owned()
    };
    assert_eq!(listed_after("--backlog-bytes=9000"), "shop");
    assert_eq!(listed_after("--insecure"), "shop (insecure)");
    assert_eq!(listed_after("--backlog-bytes=8000"), "shop (insecure)");
    at_last(&shop, "site status");
    let said = ctl(&shop, &["site", "list", "--command-timeout=60s"]).unwrap_err();
    assert!(said.contains("is the site shop, not a parent"), "{said}");
    assert_eq!(listed_after("--insecure=false"), "shop");
}

#[test]
fn site_refuses_what_would_not_fit_its_link() {
    let home = tempfile::tempdir().unwrap();
    let (_parent, hq) = member(home.path(), "hq", "--max-txn-ops=500");
    let home = home.path();
    let flags = format!("--site-parent=shop={hq} --max-request-bytes=10000000");
    let (_site, shop) = member(home, "shop", &flags);
    at_last(&hq, "site add shop --insecure");
    for first in (0..10_000).step_by(500) {
        put_keys(&hq, (first..first + 500).map(|nth| format!("/c/{nth}")));
    }
    at_last(&hq, "put /c/last v");
    at_last(&hq, "site share /c/ shop");
    let wait = Wait::begin();
    while !at_last(&shop, "site status").contains("/c/, cached") {
        wait.pause("the site does not cache /c/");
    }
    let said = fed(home, &shop, "del /c/ --prefix", b"").unwrap();
    assert!(said.contains("a forwarded range has at most 10000 keys"), "{said}");
    let said = fed(home, &shop, "put /c/large", &vec![b'v'; 8 << 20]).unwrap();
    assert!(said.contains("request is too large"), "{said}");
}

/// Repeats a command until its output has `wanted`, whatever its exit status.
fn until_said(endpoint: &str, line: &str, wanted: &str) {
    let wait = Wait::begin();
    loop {
        let output =
            quorate().args(["ctl", "--endpoints", endpoint]).args(line.split(' ')).output();
        let said = String::from_utf8(output.unwrap().stdout).unwrap();
        if said.contains(wanted) {
            return;
        }
        wait.pause(format_args!("{line}: {said}"));
    }
}

#[test]
fn site_status_names_the_error_of_the_uplink() {
    let home = tempfile::tempdir().unwrap();
    let (parent, hq) = member(home.path(), "hq", "");
    let (_site, shop) = member(home.path(), "shop", &format!("--site-parent=shop={hq}"));
    at_last(&hq, "site add shop");
    until_said(&shop, "site status", "error, site shop needs a client certificate");
    drop(parent);
    until_said(&shop, "site status", "error, Connection refused");
}

#[test]
fn stranded_write_is_recovered_under_a_new_grant() {
    let home = tempfile::tempdir().unwrap();
    let (_parent, hq) = member(home.path(), "hq", "");
    let (_site, shop) = member(home.path(), "shop", &format!("--site-parent=shop={hq}"));
    at_last(&hq, "site add shop --insecure");
    at_last(&hq, "site grant /shop/ shop");
    at_last(&shop, "put /shop/sale 4.50 --consistency-level=global");
    // The parent loses the site and its write, as in a restore.
    at_last(&hq, "site remove shop --force");
    at_last(&hq, "del /shop/sale");
    until_said(&shop, "site status", "kept, since the parent may lack it");
    until_said(&shop, "doctor -w json", "site-keeps-keys");
    until_said(&hq, "doctor -w json", "site-refused");
    at_last(&hq, "site add shop --insecure");
    at_last(&hq, "site grant /shop/ shop");
    until_said(&hq, "site stranded shop", "PUT, /shop/sale, 4.50");
    until_said(&shop, "site status", "/shop/, withheld");
    let said = fed(home.path(), &shop, "put /shop/sale 9", b"").unwrap();
    assert!(said.contains("its newest values may be set aside"), "{said}");
    at_last(&hq, "site recover shop --overwrite --regrant --command-timeout=60s");
    assert_eq!(at_last(&shop, "get /shop/sale --print-value-only").trim(), "4.50");
}

#[test]
fn quotas_and_reserves_bound_what_crosses_the_link_or_waits_for_it() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let (parent, hq) = member(home, "hq", "--quota-backend-bytes=12000000");
    let flags = format!("--site-parent=shop={hq} --quota-backend-bytes=4000000");
    let (_site, shop) = member(home, "shop", &flags);
    at_last(&hq, "site add shop --insecure --backlog-bytes=1000");
    at_last(&hq, "site share /c/ shop");
    at_last(&hq, "site grant /shop/ shop --command-timeout=60s");
    for (place, prefix) in [(&hq, "/c/hq/"), (&shop, "/c/shop/")] {
        at_last(place, &format!("quota set {prefix} --keys=1"));
        at_last(&shop, &format!("put {prefix}1 v"));
        let said = fed(home, &shop, &format!("put {prefix}2 v"), b"").unwrap();
        assert!(said.contains("database space exceeded"), "{said}");
    }

    // The versions of one key add up to more than the site's quota, and then to the parent's.
    let is_refused = |said: String| said.contains("the parent has no room for sites");
    let mut puts = (0..40).map(|version| fed(home, &shop, "put /c/large", &vec![version; 400_000]));
    assert!(puts.any(|said| said.is_some_and(is_refused)));
    assert_eq!(fed(home, &hq, "put /c/last seen", b""), None);
    until_said(&shop, "get /c/last --consistency=s", "seen");

    drop(parent);
    at_last(&shop, "quota set /shop/red/ --keys=9");
    assert_eq!(fed(home, &shop, "put /shop/red/1", &[0; 600]), None);
    let said = fed(home, &shop, "put /shop/red/1 v", b"").unwrap();
    assert!(said.contains("backlog of the site is full for"), "{said}");
    assert_eq!(fed(home, &shop, "put /shop/sale 2", b""), None);
}

#[test]
fn concurrent_forwarded_puts_leave_the_parent_its_reserve() {
    let home = tempfile::tempdir().unwrap();
    let (_parent, hq) = member(home.path(), "hq", "--quota-backend-bytes=4000000");
    let (_site, shop) = member(home.path(), "shop", &format!("--site-parent=shop={hq}"));
    at_last(&hq, "site add shop --insecure");
    at_last(&hq, "site share /c/ shop");
    at_last(&shop, "put /c/first v");
    let put = || fed(tempfile::tempdir().unwrap().path(), &shop, "put /c/k", &vec![0; 300_000]);
    let refused = std::thread::scope(|scope| {
        let puts: Vec<_> = (0..24).map(|_| scope.spawn(put)).collect();
        puts.into_iter().filter_map(|put| put.join().unwrap()).count()
    });
    assert!(refused >= 18, "{refused}");
    assert_eq!(at_last(&hq, "alarm list").trim(), "");
}
