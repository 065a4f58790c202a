//! `ctl clients` on real members.

use std::{
    io::{Read, Write},
    net::TcpStream,
};

use quorate_test_support::{wait_for, wait_until};
use rustix::process::Signal;
use serde_json::Value;

use crate::process::{Program, cluster, ctl, ctl_at_last};

/// Sends a request to the gateway, and reads nothing.
fn post(endpoint: &str, route: &str, body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(endpoint.trim_start_matches("http://")).unwrap();
    let head = format!("POST /v3/{route} HTTP/1.1\r\nHost: localhost\r\nUser-Agent: idler/1");
    let length = body.len();
    write!(stream, "{head}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}")
        .unwrap();
    stream
}

fn listed(endpoint: &str, flags: &[&str]) -> Value {
    let text = ctl_at_last(endpoint, &[&["clients", "-w=json"], flags].concat());
    serde_json::from_str::<Value>(&text).unwrap()[0]["Clients"].clone()
}

#[test]
fn root_sees_who_watches_and_who_was_refused_without_a_quorum() {
    let home = tempfile::tempdir().unwrap();
    let (mut members, endpoint) =
        cluster(home.path(), &["a", "b"], |_| "--bcrypt-cost=4".to_owned());
    let run = |line: &str| ctl(&endpoint, &line.split(' ').collect::<Vec<_>>());
    ctl_at_last(&endpoint, &["put", "/pay/rate", "1"]);
    for line in [
        "user add root:pw",
        "user grant-role root root",
        "user add ann:pw",
        "role add app",
        "role grant-permission app read /app/ --prefix",
        "user grant-role ann app",
        "auth enable",
    ] {
        run(line).unwrap();
    }
    let line = format!("ctl --endpoints={endpoint} --user=ann:pw watch /app/ --prefix");
    let _watcher = Program::start_line(&line);
    for line in ["clients", "del /pay/rate"] {
        let refusal = run(&format!("--user=ann:pw {line}")).unwrap_err();
        assert!(refusal.contains("permission denied"), "{refusal}");
    }
    let wanted = [
        "  watches /app/ (prefix)\n",
        "  1 denied, last ",
        " ago DeleteRange /pay/rate by ann: etcdserver: permission denied\n",
        "\nClosed after a slow or refused call: ",
    ];
    wait_for(|| {
        let text = run("--user=root:pw clients --cluster")?;
        let is_whole = text.matches("Open connections at ").count() == 2;
        if is_whole && wanted.iter().all(|it| text.contains(it)) { Ok(()) } else { Err(text) }
    });

    let mut answer = String::new();
    let mut login = post(&endpoint, "auth/authenticate", r#"{"name":"root","password":"pw"}"#);
    login.read_to_string(&mut answer).unwrap();
    let token = answer.split_once(r#""token":""#).unwrap().1.split('"').next().unwrap();
    members.remove(0).end(Signal::KILL);
    let flags = ["--auth-jwt-token", token, "--sort-by=watches", "--limit=1"];
    let list = listed(&endpoint, &flags);
    assert_eq!(list["open"].as_array().unwrap().len(), 1, "{list}");
    assert!(list["open"][0]["user"] == "ann" && list["open_count"].as_u64() > Some(1), "{list}");
    for format in ["-w=table", "-w=fields"] {
        let text = ctl(&endpoint, &[&["clients", format], &flags[..]].concat()).unwrap();
        assert!(text.contains("/app/"), "{text}");
    }
}

#[test]
fn watch_of_a_client_that_does_not_read_is_shown_to_lag() {
    let home = tempfile::tempdir().unwrap();
    let (_members, endpoint) = cluster(home.path(), &["a"], |_| String::new());
    ctl_at_last(&endpoint, &["put", "k", "v"]);
    let idler = post(&endpoint, "watch", &r#"{"create_request":{"key":"aw=="}}"#.repeat(20));
    let first = |order| listed(&endpoint, &["--sort-by", order])["open"][0].clone();
    wait_until("the watches are listed", || first("watches")["watches"] == 20);
    ctl_at_last(&endpoint, &["put", "unwatched", "v"]);
    let client = first("watches");
    assert!(client["watch_lag"].is_null() && client["user_agent"] == "idler/1", "{client}");
    assert_eq!(client["watched"].as_array().unwrap().len(), 4);
    wait_until("the watches lag", || {
        ctl_at_last(&endpoint, &["put", "k", &"v".repeat(100_000)]);
        first("lag")["watch_lag"].as_u64() > Some(2)
    });
    drop(idler);
    wait_until("the watches are gone", || first("watches")["watches"].is_null());
}
