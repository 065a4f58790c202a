//! Features that do not combine are refused or reported, and a mistake can be undone.

use rustix::process::Signal;

use crate::process::{cluster, ctl, ctl_at_last, wait_logged};

#[test]
fn archive_and_standby_return_after_the_last_site_and_then_keep_sites_out() {
    let home = tempfile::tempdir().unwrap();
    let start = |name, flags: &str| {
        let (mut members, endpoint) = cluster(home.path(), &[name], |_| flags.to_owned());
        (members.remove(0), endpoint)
    };
    let (parent, endpoint) = start("hq", "");
    ctl_at_last(&endpoint, &["site", "add", "typo"]);
    assert!(parent.end(Signal::TERM).success());

    // A parent that was set up with 0.2.0 may have this flag.
    let (parent, endpoint) = start("hq", "--archive-to=archive");
    wait_logged(&home.path().join("hq.log"), "--archive-to does not work with a parent of sites");
    wait_logged(&home.path().join("hq.log"), "archiving has failed");
    ctl_at_last(&endpoint, &["put", "key", "value"]);
    ctl(&endpoint, &["site", "remove", "typo", "--command-timeout=60s"]).unwrap();
    wait_logged(&home.path().join("hq.log"), "archiving has resumed");
    assert!(parent.end(Signal::TERM).success());
    let (_source, endpoint) = start("hq", "--archive-to=archive");
    let (_standby, copy) = start("copy", &format!("--standby-of-quorate={endpoint}"));
    assert_eq!(ctl_at_last(&copy, &["get", "key", "--consistency=s"]), "key\nvalue\n");
    quorate_test_support::wait_until("the source refuses a site for its standby", || {
        ctl(&endpoint, &["site", "add", "shop"]).unwrap_err().contains("the source of a standby")
    });
}
