//! Settings, and servers on loopback that answer from a script. Every endpoint that a test calls is
//! given explicitly, and no variable of the process is read.

mod identities;

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpListener,
    thread::{self, JoinHandle},
};

use super::{stores::BUCKET_ATTEMPTS_MIN, *};
use crate::{OBJECT_BYTES_MAX, TargetUrl, list_all};

const SECRET: &str = "very-secret";
const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", SECRET)];

fn open(text: &str, variables: &[(&str, &str)]) -> Result<Bucket, String> {
    let environment =
        |name: &str| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
    let TargetUrl::Bucket(location) = TargetUrl::parse(text)? else { panic!("{text}") };
    Bucket::open(&location, &environment).map_err(|error| error.to_string())
}

fn answer(status: u16, headers: &str, body: &str) -> String {
    let length = body.len();
    let modified = "Sun, 06 Nov 1994 08:49:37 GMT";
    format!(
        "HTTP/1.1 {status} X\r\n{headers}etag: e\r\nlast-modified: {modified}\r\n\
         connection: close\r\ncontent-length: {length}\r\n\r\n{body}"
    )
}

fn ok(body: &str) -> String {
    answer(200, "", body)
}

fn refusal(status: u16, code: &str) -> String {
    answer(status, "", &format!("<Error><Code>{code}</Code><Message>{SECRET}</Message></Error>"))
}

/// The URL of a server that gives these answers, and then returns the requests.
fn server(answers: Vec<String>) -> (String, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let serve = move |answer: String| {
        let mut socket = BufReader::new(listener.accept().unwrap().0);
        let mut head = String::new();
        while socket.read_line(&mut head).unwrap() > 2 {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |it| it.parse().unwrap())];
        socket.read_exact(&mut body).unwrap();
        socket.get_mut().write_all(answer.as_bytes()).unwrap();
        head + str::from_utf8(&body).unwrap()
    };
    (url, thread::spawn(move || answers.into_iter().map(serve).collect()))
}

fn scripted(answers: Vec<String>) -> (Bucket, JoinHandle<Vec<String>>) {
    let (url, requests) = server(answers);
    (open(&format!("s3://bucket/pre?endpoint={url}"), &KEYS).unwrap(), requests)
}

fn listing(keys: &[&str], token: Option<&str>) -> String {
    let object = |key: &&str| {
        format!(
            "<Contents><Key>{key}</Key><LastModified>2026-01-01T00:00:00Z</LastModified>\
             <ETag>e</ETag><Size>0</Size></Contents>"
        )
    };
    let next = token.map(|it| format!("<NextContinuationToken>{it}</NextContinuationToken>"));
    let body = keys.iter().map(object).chain(next).collect::<String>();
    ok(&format!("<ListBucketResult><Prefix>pre/a/</Prefix>{body}</ListBucketResult>"))
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} in {text}");
}

#[test]
fn bucket_call_is_retried_a_bounded_number_of_times() {
    let cut_short = "HTTP/1.1 200 X\r\ncontent-length: 9\r\n\r\nhalf".to_owned();
    let chunked = "HTTP/1.1 200 X\r\ntransfer-encoding: chunked\r\nconnection: close\r\n\r\n\
                   5\r\nwhole\r\n0\r\n\r\n";
    let mut answers =
        vec![refusal(503, "SlowDown"), refusal(400, "RequestTimeout"), cut_short, chunked.into()];
    answers.extend((0..BUCKET_ATTEMPTS_MIN).map(|_| refusal(500, "InternalError")));
    let (mut target, requests) = scripted(answers);
    target.retry_time = Duration::ZERO;
    assert_eq!(target.get("a/b").unwrap().unwrap(), "whole");
    let error = target.put("a/b", "content".into()).unwrap_err().to_string();
    assert!(error.ends_with("500 InternalError (attempts: 5)"), "{error}");
    let requests = requests.join().unwrap();
    assert_has(&requests[0], &["GET /bucket/pre/a/b HTTP", "Credential=id/"]);
    assert_has(&requests[4], &["content-md5: mgNkuembtIDdJeHwKEyFVQ==", "content-md5;"]);
}

#[test]
fn outage_gets_its_full_time_once() {
    let busy = |count| vec![refusal(503, "SlowDown"); count];
    let outage = [busy(BUCKET_ATTEMPTS_MIN), vec![ok("1")]].concat();
    let lasting = vec![refusal(501, "NotImplemented"); BUCKET_ATTEMPTS_MIN];
    let answers = [busy(2 * BUCKET_ATTEMPTS_MIN), vec![ok("1")], outage, lasting].concat();
    let url = format!("s3://outage?endpoint={}", server(answers).0);
    let [mut first, target] = [(); 2].map(|()| open(&url, &KEYS).unwrap());
    first.retry_time = Duration::ZERO;
    first.get("a").unwrap_err();
    assert_has(&target.get("a").unwrap_err().to_string(), &["(attempts: 5)"]);
    for _ in 0..2 {
        assert_eq!(target.get("a").unwrap().unwrap(), "1");
    }
    assert_has(&target.get("a").unwrap_err().to_string(), &["501 NotImplemented"]);
}

#[test]
fn cold_storage_is_named_even_if_the_clocks_differ() {
    let late = "date: Sun, 06 Nov 1994 08:49:37 GMT\r\n";
    for (service, status, code, advice) in [
        (Service::S3, 403, "InvalidObjectState", "Glacier"),
        (Service::Azure, 409, "BlobArchived", "rehydrate"),
        (Service::Azure, 409, "BlobBeingRehydrated", "rehydrate"),
    ] {
        let body = format!("<Error><Code>{code}</Code></Error>");
        let (mut target, _) = scripted(vec![answer(status, late, &body)]);
        target.service = service;
        let error = target.get("a").unwrap_err();
        assert!(matches!(error, Error::Cold { .. }), "{error}");
        assert_has(&error.to_string(), &[code, "cold storage", advice]);
    }
}

#[test]
fn pause_that_a_server_asks_for_is_bounded() {
    let pause = |value: &'static str| {
        let mut headers = http::HeaderMap::new();
        headers.insert("retry-after", http::HeaderValue::from_static(value));
        let status = http::StatusCode::SERVICE_UNAVAILABLE;
        Answer { status, headers, body: Bytes::new() }.retry_after().map(|it| it.as_secs())
    };
    assert_eq!(["2", "3600", "soon"].map(pause), [Some(2), Some(10), None]);
}

#[test]
fn transfer_that_moves_outlasts_the_deadline_and_needs_no_other() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("s3://bucket?endpoint=http://{}", listener.local_addr().unwrap());
    let mut target = open(&url, &KEYS).unwrap();
    target.silence_max = Duration::from_secs(3);
    let lasts = target.silence_max + Duration::from_secs(1);
    let trickle = thread::spawn(move || {
        let mut socket = BufReader::new(listener.accept().unwrap().0);
        let mut head = String::new();
        while socket.read_line(&mut head).unwrap() > 2 {}
        let mut socket = socket.into_inner();
        let begun = Instant::now();
        socket.write_all(b"HTTP/1.1 200 X\r\ntransfer-encoding: chunked\r\n\r\n").unwrap();
        quorate_test_support::wait_until("the transfer has outlasted the limit of silence", || {
            socket.write_all(b"1\r\nx\r\n").unwrap();
            begun.elapsed() >= lasts
        });
        socket.write_all(b"0\r\n\r\n").unwrap();
        socket
    });
    let parallel = crate::parallel::Parallel::new(Arc::new(target));
    let bounded = crate::Bounded::new(Arc::new(parallel), Duration::from_millis(1));
    assert!(bounded.get("a").unwrap().unwrap().starts_with(b"x"));
    trickle.join().unwrap();
}

#[test]
fn write_once_bucket_keeps_the_object_that_it_has() {
    for code in ["AccessDenied", "UnauthorizedBlobOverwrite"] {
        let denied = || refusal(403, code);
        let (target, _) =
            scripted(vec![denied(), ok("first"), denied(), refusal(404, "NoSuchKey")]);
        target.put("a", "second".into()).unwrap();
        assert!(matches!(target.put("b", "first".into()), Err(Error::Denied { .. })));
    }
}

#[test]
fn silent_server_ends_a_bucket_call_at_its_deadline() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("s3://bucket?endpoint=http://{}", listener.local_addr().unwrap());
    let mut target = open(&url, &KEYS).unwrap();
    target.silence_max = Duration::from_millis(50);
    assert_has(&target.get("a").unwrap_err().to_string(), &["does not answer in time"]);
}

#[test]
fn oversized_answer_of_a_bucket_is_not_read() {
    let head = format!("HTTP/1.1 200 X\r\ncontent-length: {}\r\n\r\n", OBJECT_BYTES_MAX + 1);
    assert!(matches!(scripted(vec![head]).0.get("a"), Err(Error::TooLarge(_))));
}

#[test]
fn refusal_is_final_and_names_its_cause_but_no_secret() {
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
        let error = target.get("a").unwrap_err();
        assert!(matches!(error, Error::Bucket { .. }), "{error}");
        assert!(
            error.to_string().contains(cause) && !error.to_string().contains(SECRET),
            "{error}"
        );
    }
    assert_eq!(target.get("a").unwrap(), None);
    assert!(matches!(target.get("../a"), Err(Error::Name(_))));
}

#[test]
fn refusal_by_a_policy_is_a_denial() {
    let (target, requests) = scripted(vec![refusal(403, "AccessDenied"); 4]);
    let errors = [
        (target.delete("a").unwrap_err(), "may not delete"),
        (target.put("a", Bytes::new()).unwrap_err(), "add sse=AES256"),
        (target.list("a/", "").unwrap_err(), "allowed to list"),
    ];
    for (error, advice) in errors {
        assert!(matches!(error, Error::Denied { .. }), "{error}");
        assert_has(&error.to_string(), &["403 AccessDenied", advice]);
    }
    assert_has(&requests.join().unwrap()[0], &["DELETE /bucket/pre/a HTTP"]);
}

#[test]
fn listing_passes_empty_pages_and_folders_and_refuses_disorder() {
    let (target, requests) = scripted(vec![
        listing(&["pre/a/", "pre/a/1", "pre/a/1-", "pre/a/1-0/"], Some("one")),
        listing(&[], Some("two")),
        listing(&["pre/a/2"], None),
        listing(&["pre/a/2", "pre/a/1"], None),
        ok("<html></html>"),
        ok("<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>"),
    ]);
    assert_eq!(list_all(&target, "a/", "").unwrap(), ["a/1", "a/1-", "a/2"]);
    for cause in ["in order", "no listing", "no listing"] {
        assert_has(&target.list("a/", "").unwrap_err().to_string(), &[cause]);
    }
    let requests = requests.join().unwrap();
    assert_has(&requests[1], &["prefix=pre%2Fa%2F&", "start-after=pre%2Fa%2F1-"]);
    assert_has(&requests[2], &["continuation-token=two"]);
}

#[test]
fn listing_of_azure_has_the_blob_whose_name_is_the_prefix() {
    let blob = |name| {
        format!(
            "<Blob><Name>{name}</Name><Properties><Content-Length>1</Content-Length>\
             <Last-Modified>Mon, 01 Jan 2024 00:00:00 GMT</Last-Modified>\
             <Content-Type>a/b</Content-Type></Properties></Blob>"
        )
    };
    let blobs = ["pre/a/x1", "pre/a/x2", "pre/a/x2.more"].map(blob).concat();
    let listing = ok(&format!("<EnumerationResults><Blobs>{blobs}</Blobs></EnumerationResults>"));
    let (url, _) = server(vec![listing]);
    let url = format!("az://bucket/pre?account=own&endpoint={url}");
    let target = open(&url, &[("AZURE_STORAGE_KEY", "a2V5")]).unwrap();
    assert_eq!(list_all(&target, "a/x2", "").unwrap(), ["a/x2", "a/x2.more"]);
}

#[test]
fn server_side_encryption_is_asked_for_in_each_put() {
    let (url, requests) = server(vec![ok("")]);
    let text = format!("s3://bucket?endpoint={url}&sse=aws:kms&sse-kms-key=alias/backups");
    open(&text, &KEYS).unwrap().put("a", "content".into()).unwrap();
    let headers = ["x-amz-server-side-encryption: aws:kms", "-kms-key-id: alias/backups"];
    assert_has(&requests.join().unwrap()[0], &headers);
}

#[test]
fn own_endpoint_goes_through_a_proxy_only_on_request() {
    let (url, direct) = server(vec![ok("1"); 2]);
    let (proxy, proxied) = server(vec![ok("2")]);
    let get = |setting: &str, exceptions: &str| {
        let variables = [KEYS[0], KEYS[1], ("http_proxy", &*proxy), ("NO_PROXY", exceptions)];
        let target = open(&format!("s3://bucket?endpoint={url}&{setting}"), &variables).unwrap();
        target.get("a").unwrap().unwrap()
    };
    assert_eq!([get("", ""), get("proxy=env", "127.0.0.1"), get("proxy=env", "")], ["1", "1", "2"]);
    assert_has(&direct.join().unwrap()[0], &["GET /bucket/a HTTP"]);
    assert_has(&proxied.join().unwrap()[0], &[&format!("GET {url}/bucket/a HTTP")]);
}

#[test]
fn virtual_style_puts_the_bucket_into_the_host() {
    // The proxy is the only server that is contacted, so the name is never looked up.
    let (proxy, requests) = server(vec![ok("1")]);
    let text = "s3://bucket/pre?endpoint=http://localhost:1&style=virtual&proxy=env";
    open(text, &[KEYS[0], KEYS[1], ("HTTP_PROXY", &proxy)]).unwrap().get("a").unwrap();
    assert_has(&requests.join().unwrap()[0], &["GET http://bucket.localhost:1/pre/a HTTP"]);
}

#[test]
fn target_needs_an_endpoint_and_credentials() {
    for (text, cause) in [
        ("s3://bucket", "has no endpoint"),
        ("s3://bucket?endpoint=http://127.0.0.1:1", "has no credentials"),
        ("gs://bucket?endpoint=http://127.0.0.1:1", "has no credentials"),
        ("az://bucket?endpoint=http://127.0.0.1:1", "has no storage account"),
        ("az://bucket?endpoint=http://127.0.0.1:1&account=own", "has no credentials"),
        ("s3://bucket?endpoint=127.0.0.1:1", "an endpoint is"),
        ("s3://bucket?endpoint=http://id:very-secret@127.0.0.1:1", "an endpoint is"),
        ("s3://bucket?endpoint=http://127.0.0.1:1&style=virtual", "use style=path"),
        ("s3://bucket?endpoint=http://127.0.0.1:1&cacert=file", "is not https://"),
        ("s3://id:very-secret@bucket", "expected s3://BUCKET"),
        ("s3://bucket/../other", "expected s3://BUCKET"),
        ("s3://bucket?secret=very-secret", "takes endpoint=URL"),
        ("gs://bucket?sse=AES256", "takes endpoint=URL"),
        ("s3://bucket?sse-kms-key=very-secret", "needs sse=aws:kms"),
        ("s3://bucket?identity=instance&credentials=file", "either"),
    ] {
        let error = open(text, &[]).unwrap_err();
        assert!(error.contains(cause) && !error.contains(SECRET), "{text}: {error}");
    }
}

#[test]
fn credentials_file_is_read_by_profile_for_each_call() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("credentials");
    let write = |id: &str| {
        let other = "[default]\naws_access_key_id = other\naws_session_token = other";
        let own = format!("[own]\r\naws_access_key_id = {id}\r\naws_secret_access_key=s\r\n");
        fs::write(&path, format!("{other}\n{own}")).unwrap();
    };
    write("first");
    let (url, requests) = server(vec![ok("")]);
    let text = format!("s3://bucket?endpoint={url}&credentials={}", path.display());
    assert_has(&open(&text, &[]).unwrap_err(), &["under [default]"]);
    let target = open(&text, &[("AWS_PROFILE", "own"), KEYS[0], KEYS[1]]).unwrap();
    write("second");
    let edited = fs::read_to_string(&path).unwrap().replace("[own]", "[own] # for backups");
    fs::write(&path, edited.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    target.get("a").unwrap();
    let request = requests.join().unwrap().remove(0);
    assert!(request.contains("Credential=second/") && !request.contains("other"), "{request}");
    fs::remove_file(&path).unwrap();
    assert_has(&target.get("a").unwrap_err().to_string(), &["read the credentials in"]);
}
