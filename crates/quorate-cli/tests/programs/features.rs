//! Features that do not combine are refused or reported, and a mistake can be undone.

use std::{
    io::{Read, Write},
    net::TcpStream,
};

use rustix::process::Signal;

use crate::process::{cluster, ctl, ctl_at_last, free_ports, local_url, wait_logged};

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

#[test]
fn archive_logs_no_failure_at_a_first_start_or_at_a_stop_without_a_majority() {
    let home = tempfile::tempdir().unwrap();
    let names = ["a", "b"];
    let flags = |_: &str| "--archive-to=archive --archive-interval=10ms".to_owned();
    let (mut members, _) = cluster(home.path(), &names, flags);
    let log =
        |name: &str| std::fs::read_to_string(home.path().join(format!("{name}.log"))).unwrap();
    let leader = quorate_test_support::wait_for(|| {
        let leader = names.iter().position(|name| log(name).contains("archived a full copy"));
        leader.ok_or_else(|| "no member has archived a full copy".to_owned())
    });
    // The leader's next round waits for a majority until the stop ends it.
    assert!(!members.remove(1 - leader).end(Signal::KILL).success());
    wait_logged(&home.path().join(format!("{}.log", names[leader])), "no leader: nothing is");
    assert!(members.remove(0).end(Signal::TERM).success());
    let log = log(names[leader]);
    assert!(!log.contains("archiving has failed"), "{log}");
}

/// A Go client that hears so drops its token, and is then refused at every endpoint.
#[test]
fn standby_without_users_does_not_say_that_authentication_is_off() {
    let home = tempfile::tempdir().unwrap();
    let flags = format!("--standby-of-quorate={}", local_url(free_ports()));
    let (_standby, endpoint) = cluster(home.path(), &["copy"], |_| flags.clone());
    ctl_at_last(&endpoint, &["--user=root:secret", "standby", "status"]);
    let mut stream = TcpStream::connect(endpoint.trim_start_matches("http://")).unwrap();
    let request = "POST /v3/auth/authenticate HTTP/1.1\r\nHost: copy\r\nConnection: close\r\n\
                   Content-Length: 2\r\n\r\n{}";
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.contains("has not loaded its source's data"), "{answer}");
}
