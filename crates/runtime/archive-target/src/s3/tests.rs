//! Settings, and a server on loopback that answers from a script.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpListener,
    thread::JoinHandle,
};

use super::*;
use crate::list_all;

const SECRET: &str = "very-secret";

fn open(text: &str, variables: &[(&str, &str)]) -> Result<S3, String> {
    let environment =
        |name: &str| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
    S3::open(&S3Location::parse(text)?, &environment).map_err(|error| error.to_string())
}

fn target_at(listener: &TcpListener) -> S3 {
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let keys = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", SECRET)];
    open(&format!("bucket/pre?endpoint={endpoint}"), &keys).unwrap()
}

fn answer(status: u16, headers: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "HTTP/1.1 {status} X\r\n{headers}connection: close\r\ncontent-length: {length}\r\n\r\n{body}"
    )
}

fn refusal(status: u16, code: &str) -> String {
    answer(status, "", &format!("<Error><Code>{code}</Code><Message>{SECRET}</Message></Error>"))
}

/// A target whose server gives these answers, and then returns the requests' heads.
fn scripted(answers: Vec<String>) -> (S3, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = target_at(&listener);
    let serve = move |answer: String| {
        let (mut socket, mut head) = (BufReader::new(listener.accept().unwrap().0), String::new());
        while socket.read_line(&mut head).unwrap() > 2 {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        socket.read_exact(&mut vec![0; length.map_or(0, |it| it.parse().unwrap())]).unwrap();
        socket.get_mut().write_all(answer.as_bytes()).unwrap();
        head
    };
    (target, thread::spawn(move || answers.into_iter().map(serve).collect()))
}

fn listing(keys: &[&str], token: Option<&str>) -> String {
    let object = |key: &&str| {
        format!(
            "<Contents><Key>{key}</Key><LastModified>2026-01-01T00:00:00Z</LastModified>\
             <ETag>e</ETag><Size>1</Size></Contents>"
        )
    };
    let next = token.map(|it| format!("<NextContinuationToken>{it}</NextContinuationToken>"));
    let body = keys.iter().map(object).chain(next).collect::<String>();
    let space = "http://s3.amazonaws.com/doc/2006-03-01/";
    answer(
        200,
        "",
        &format!(
            "<ListBucketResult xmlns=\"{space}\"><EncodingType>url</EncodingType>{body}</ListBucketResult>"
        ),
    )
}

#[test]
fn s3_call_is_retried_a_bounded_number_of_times() {
    let cut_short = "HTTP/1.1 200 X\r\ncontent-length: 9\r\n\r\nhalf".to_owned();
    let mut answers = vec![refusal(503, "SlowDown"), cut_short, answer(200, "", "whole")];
    answers.extend((0..S3_ATTEMPTS_MAX).map(|_| refusal(500, "InternalError")));
    let (target, server) = scripted(answers);
    assert_eq!(target.get("a/b").unwrap().unwrap(), "whole");
    let error = target.put("a/b", "content".into()).unwrap_err().to_string();
    assert!(error.ends_with("500 InternalError (attempts: 5)"), "{error}");
    let requests = server.join().unwrap();
    assert!(requests[0].starts_with("GET /bucket/pre/a/b?X-Amz-"), "{}", requests[0]);
    assert!(requests[3].contains("content-md5: mgNkuembtIDdJeHwKEyFVQ=="), "{}", requests[3]);
}

#[test]
fn silent_s3_server_ends_a_call_at_its_deadline() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = S3 { call_time_max: Duration::from_millis(50), ..target_at(&listener) };
    let error = target.get("a").unwrap_err().to_string();
    assert!(error.contains("does not answer in time"), "{error}");
}

#[test]
fn s3_refusal_is_final_and_names_its_cause_but_no_secret() {
    let cases = [
        (refusal(404, "NoSuchBucket"), "create the bucket"),
        (refusal(403, "SignatureDoesNotMatch"), "the secret key is wrong"),
        (refusal(403, "InvalidAccessKeyId"), "does not know the access key id"),
        (answer(403, "date: Sun, 06 Nov 1994 08:49:37 GMT\r\n", ""), "set the clock"),
        (answer(307, "location: /other\r\n", ""), "redirects are not followed"),
        (answer(404, "", "no such page"), "check that the endpoint serves S3"),
    ];
    let answers = cases.iter().map(|(answer, _)| answer.clone());
    let (target, _) = scripted(answers.chain([refusal(404, "NoSuchKey")]).collect());
    for (_, cause) in cases {
        let error = target.get("a").unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
        assert!(!error.contains(SECRET) && !error.contains("X-Amz"), "{error}");
    }
    assert_eq!(target.get("a").unwrap(), None);
    assert!(matches!(target.get("../a"), Err(Error::Name(_))));
}

#[test]
fn s3_listing_passes_empty_pages_and_refuses_disorder() {
    let (target, server) = scripted(vec![
        listing(&["pre/a/", "pre/a%2F1"], Some("one")),
        listing(&[], Some("two")),
        listing(&["pre/a/2"], None),
        listing(&["pre/a/2", "pre/a/1"], None),
        answer(200, "", "<html></html>"),
    ]);
    assert_eq!(list_all(&target, "a/", "").unwrap(), ["a/1", "a/2"]);
    assert!(target.list("a/", "").unwrap_err().to_string().contains("in order"));
    assert!(target.list("a/", "").unwrap_err().to_string().contains("no listing"));
    let requests = server.join().unwrap();
    assert!(requests[1].contains("start-after=pre%2Fa%2F1"), "{}", requests[1]);
    assert!(requests[2].contains("continuation-token=two"), "{}", requests[2]);
}

#[test]
fn s3_target_needs_an_endpoint_and_credentials() {
    for (text, cause) in [
        ("bucket", "has no endpoint"),
        ("bucket?endpoint=http://127.0.0.1:1", "has no credentials"),
        ("bucket?endpoint=127.0.0.1:1", "an endpoint is"),
        ("bucket?endpoint=http://id:very-secret@127.0.0.1:1", "an endpoint is"),
        ("id:very-secret@bucket", "expected s3://BUCKET"),
        ("bucket/../other", "expected s3://BUCKET"),
        ("bucket?secret=very-secret", "takes endpoint=URL"),
    ] {
        let error = open(text, &[]).unwrap_err();
        assert!(error.contains(cause) && !error.contains(SECRET), "{error}");
    }
}

#[test]
fn credentials_file_is_read_by_profile_for_each_request() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("credentials");
    let write = |secret: &str| {
        let other = "[default]\naws_access_key_id = other\naws_session_token = other";
        let own = format!("[own]\r\naws_access_key_id = id\r\naws_secret_access_key={secret}\r\n");
        fs::write(&path, format!("{other}\n{own}")).unwrap();
    };
    write("first");
    let text = format!("bucket?endpoint=http://127.0.0.1:1&credentials={}", path.display());
    assert!(open(&text, &[]).unwrap_err().contains("under [default]"));
    let target = open(&text, &[("AWS_PROFILE", "own")]).unwrap();
    write("second");
    let keys = target.credentials.load().unwrap();
    assert_eq!((keys.key(), keys.secret(), keys.token()), ("id", "second", None));
}
