//! Error codes are assigned by matching the error's text, so each error is provoked here: a
//! reworded error, or a code that nothing provokes, fails the test.

use std::{
    fs,
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::fs::FileExt,
    path::Path,
    sync::Mutex,
    thread,
};

use rustix::process::Signal;

use crate::{
    command_line::called,
    process::{Program, ctl, free_ports, lines_until, quorate, text},
    server::{lone_member, start_with},
};

/// Texts that are too costly to provoke, although others of their codes are provoked; each with the
/// file that must contain it.
const LOOKED_UP: &[(&str, &str)] = &[
    ("request timed out", "etcd/etcd-common/src/errors.rs"),
    ("has already been bootstrapped", "runtime/host/src/peers/admission.rs"),
    ("written by a later version", "etcd/etcd-server/src/apply/kv_machine.rs"),
    ("a build that supports feature level", "etcd/etcd-kv/src/error.rs"),
    ("no space left", "runtime/node/src/log/store.rs"),
    ("sha256 checksum not found", "program/ctl/src/verbs/maintenance/snapshot.rs"),
];
/// musl's text for glibc's "Address already in use".
const OF_ANOTHER_SYSTEM: &str = "Address in use";

/// The printed errors, by their code.
#[derive(Default)]
struct Provoked(Mutex<Vec<(&'static str, String)>>);

impl Provoked {
    /// Asserts that the command fails with this text and code, and shows no library's raw error.
    #[track_caller]
    fn check(&self, line: &str, words: &str, code: &'static str) {
        let (exit, _, stderr) = called(quorate().args(line.split(' ')));
        assert!(exit != Some(0) && stderr.contains(words), "{line}: {stderr}");
        self.note(code, stderr);
    }

    #[track_caller]
    fn note(&self, code: &'static str, stderr: String) {
        let labels = [format!("help[{code}]"), format!(r#""code":"{code}""#)];
        assert!(labels.iter().any(|label| stderr.contains(label)), "no {code} in {stderr}");
        assert!(!stderr.contains("transport error") && !stderr.contains("would block"), "{stderr}");
        self.0.lock().unwrap().push((code, stderr));
    }
}

#[test]
fn every_code_is_provoked_by_each_of_its_words() {
    let provoked = Provoked::default();
    let scenes = [by_itself, non_members, requests, logins, tls, no_majority, directories];
    thread::scope(|scope| {
        for scene in scenes {
            let provoked = &provoked;
            scope.spawn(move || scene(provoked));
        }
    });
    let provoked = provoked.0.into_inner().unwrap();
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    // A unit test beside the codes checks that pages and codes agree.
    for page in fs::read_dir(crates.join("../docs/book/errors")).unwrap() {
        let path = page.unwrap().path();
        let code = path.file_stem().unwrap();
        let page = fs::read_to_string(&path).unwrap();
        if code == "README" {
            continue;
        }
        let printed: Vec<_> = provoked.iter().filter(|(of, _)| code == *of).collect();
        assert!(!printed.is_empty(), "nothing provokes {}", code.display());
        let signs = page.lines().find(|line| line.starts_with("The error contains")).unwrap();
        for sign in signs.split('`').skip(1).step_by(2).filter(|it| *it != OF_ANOTHER_SYSTEM) {
            let is_there = match LOOKED_UP.iter().find(|(words, _)| *words == sign) {
                Some((_, file)) => fs::read_to_string(crates.join(file)).unwrap().contains(sign),
                None => printed.iter().any(|(_, text)| text.contains(sign)),
            };
            assert!(is_there, "no error of {} says {sign:?}", code.display());
        }
    }
}

#[test]
fn closed_connection_is_a_tls_mismatch_only_on_evidence() {
    let all = Provoked::default();
    let get = |scheme: &str, port: u16| {
        let flags = format!("--dial-timeout 1m --insecure-skip-tls-verify={}", scheme == "https");
        format!("ctl get a {flags} --endpoints {scheme}://127.0.0.1:{port}")
    };
    for scheme in ["http", "https"] {
        // Like a member that is killed, it takes one connection and refuses the next.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            drop(listener);
            stream.read_exact(&mut [0]).unwrap();
        });
        all.check(&get(scheme, port), "can't connect", "unreachable");
        server.join().unwrap();
    }
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let (_server, _) = start_with(home.path(), port, &[]);
    all.check(&get("https", port), "it speaks no TLS", "tls-mismatch");
}

/// A `ctl` command line with timeouts long enough for a busy machine.
fn at(port: u16, verb: &str) -> String {
    format!("ctl --dial-timeout 1m --command-timeout 1m --endpoints 127.0.0.1:{port} {verb}")
}

#[track_caller]
fn done(line: &str) {
    let (exit, _, stderr) = called(quorate().args(line.split(' ')));
    assert_eq!(exit, Some(0), "{line}: {stderr}");
}

fn by_itself(all: &Provoked) {
    all.check("ctl get a --endpoints 127.0.0.1:99999", "port \"99999\"", "endpoint-invalid");
    all.check("ctl get a --endpoints http://[::1]:70000", "port \"70000\"", "endpoint-invalid");
    all.check("ctl get a --endpoints 127.0.0.1", "no port", "endpoint-invalid");
    all.check("ctl get a --endpoints ftp://host:1", "ftp is none of", "endpoint-invalid");
    all.check("top --endpoints 127.0.0.1:1", "127.0.0.1:1: can't connect", "unreachable");
    all.check("ctl get a -w yaml", "\"yaml\"", "output-format");
    all.check("snapshot status a -w yaml", "\"yaml\"", "output-format");
    all.check("ctl member add n2", "urls", "peer-url-invalid");
    let full = fs::File::options().write(true).open("/dev/full").unwrap();
    all.note("disk-full", called(quorate().arg("version").stdout(full)).2);
}

/// Provokes the errors of endpoints that are not members.
fn non_members(all: &Provoked) {
    let web = &b"HTTP/1.1 404 Not Found\r\n\r\n"[..];
    let alert = &b"\x15\x03\x03\x00\x02\x02\x28"[..];
    for (answer, scheme, words, code) in [
        (web, "http", "does not speak gRPC", "not-a-client-port"),
        (web, "https", "corrupt message", "tls-mismatch"),
        (alert, "https", "HandshakeFailure", "tls-mismatch"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.write_all(answer).unwrap();
            stream
        });
        let flags = format!("--insecure-skip-tls-verify={}", scheme == "https");
        all.check(
            &format!("ctl get a --dial-timeout 1m {flags} --endpoints {scheme}://{address}"),
            words,
            code,
        );
        server.join().unwrap();
    }
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let line = format!("ctl get a --dial-timeout 1s --endpoints {}", silent.local_addr().unwrap());
    all.check(&line, "--dial-timeout", "unreachable");
}

fn requests(all: &Provoked) {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let limits = ["--max-request-bytes=5000", "--quota-backend-bytes=1000", "--max-txn-ops=1"];
    let (_server, _) = start_with(home.path(), port, &limits);
    let check = |verb: &str, words, code| all.check(&at(port, verb), words, code);
    all.check(&at(port + 1, "get a"), "peer port of a member", "not-a-client-port");
    check("get a -w table", "table not", "output-format");
    check("get a --rev 99", "future", "revision-unavailable");
    for verb in ["put a b", "compact 2"] {
        done(&at(port, verb));
    }
    check("get a --rev 1", "compacted", "revision-unavailable");
    check("put a b --lease 7", "lease", "lease-not-found");
    check("put a b --max-request-bytes 1", "vs. 1", "request-too-large");
    check(&format!("put a {}", "b".repeat(6000)), "too large", "request-too-large");
    let input = home.path().join("txn");
    fs::write(&input, "\nget a\nget b\n\n\n").unwrap();
    let mut txn = quorate();
    txn.args(at(port, "txn").split(' ')).stdin(fs::File::open(input).unwrap());
    all.note("request-too-large", called(&mut txn).2);
    check("member remove node2", "node2", "member-not-found");
    check("member promote 7", "not found", "member-not-found");
    check("member wait 7", "member 7", "member-not-found");
    check("move-leader 7", "transferee", "member-not-found");
    check("member add n --peer-urls host:2380", "URLs", "peer-url-invalid");
    check(&format!("put a {}", "b".repeat(2000)), "space", "out-of-quota");
    raise_corrupt(port);
    check("del a", "corrupt", "members-differ");
}

/// Raises the CORRUPT alarm, as a member does on a hash mismatch.
fn raise_corrupt(port: u16) {
    let body = r#"{"action":"ACTIVATE","memberID":7,"alarm":"CORRUPT"}"#;
    let head =
        "POST /v3/maintenance/alarm HTTP/1.1\r\nHost: n1\r\nConnection: close\r\nContent-Length:";
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let mut answer = String::new();
    write!(stream, "{head} {}\r\n\r\n{body}", body.len()).unwrap();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

fn logins(all: &Provoked) {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let (_server, _) = start_with(home.path(), port, &["--bcrypt-cost=4", "--max-failed-logins=1"]);
    let check = |verb: &str, words, code| all.check(&at(port, verb), words, code);
    check("auth enable", "root", "root-missing");
    for verb in ["user add root:a", "user add ann:b", "auth enable"] {
        done(&at(port, verb));
    }
    check("get a", "user name", "not-logged-in");
    check("get a --auth-jwt-token forged", "token", "not-logged-in");
    check("get a --user ann:b", "denied", "permission-denied");
    check("get a --user ann:guess", "password", "not-logged-in");
    check("get a --user ann:another", "too many", "overloaded");
}

fn tls(all: &Provoked) {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let url = format!("https://127.0.0.1:{port}");
    let urls = ["listen", "advertise"].map(|flag| format!("--{flag}-client-urls={url}"));
    let (_server, _) = start_with(home.path(), port, &["--auto-tls", &urls[0], &urls[1]]);
    all.check(&at(port, "get a"), "it may speak TLS", "tls-mismatch");
    let stranger = rcgen::generate_simple_self_signed(["other".to_owned()]).unwrap();
    let ca = home.path().join("other.pem");
    fs::write(&ca, stranger.cert.pem()).unwrap();
    all.check(&at(port, &format!("get a --cacert {}", text(&ca))), "certificate", "tls-mismatch");
}

/// One member of two.
fn no_majority(all: &Provoked) {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let line = lone_member(home.path(), port);
    let line = format!("{line},other=http://127.0.0.1:1 --wait-cluster-ready-timeout=1s");
    let mut member = Program::start_line(&line);
    lines_until(&mut member.stderr, "serving client traffic");
    all.check(&at(port, "put a b --command-timeout 100ms"), "deadline", "timed-out");
    all.check(&at(port, "move-leader 0000000000000007"), &port.to_string(), "not-the-leader");
    all.check(&at(port, "get a --consistency=s"), "founding a cluster of 2 members", "catching-up");
    all.check(&at(port, "watch a"), "no leader", "no-leader");
}

fn directories(all: &Provoked) {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let dir = home.path().join("d");
    let other = home.path().join("e");
    let backup = home.path().join("b");
    let (member, _) = start_with(&dir, port, &[]);
    let start = lone_member(&dir, port);
    let shown = text(&dir);
    let save = ["--dial-timeout=1m", "snapshot", "save", text(&backup)];
    ctl(&format!("127.0.0.1:{port}"), &save).unwrap();
    let restore =
        |dir: &Path| format!("snapshot restore {} --data-dir {}", text(&backup), text(dir));
    let in_use = format!("{shown} is in use by another process");
    all.check(&start, &in_use, "directory-in-use");
    all.check(&restore(&dir), &format!("Error: {in_use}\n"), "directory-in-use");
    let home_in_use = format!("Error: {shown}/member/quorate is in use by another process\n");
    all.check(&format!("defrag --data-dir {shown}"), &home_in_use, "directory-in-use");
    all.check(&lone_member(&other, port), &(port + 1).to_string(), "address-unusable");
    // The address is reserved for documentation (RFC 5737).
    let foreign = format!("{} --listen-peer-urls http://192.0.2.1:1", lone_member(&other, port));
    all.check(&foreign, "192.0.2.1", "address-unusable");
    assert!(member.end(Signal::TERM).success());

    with_bytes(&backup, 5000, b"damage", || {
        all.check(&restore(&other), "damaged", "backup-damaged");
    });
    fs::File::options().write(true).open(&backup).unwrap().set_len(5000).unwrap();
    all.check(&restore(&other), "cut short", "backup-damaged");
    fs::remove_dir_all(other.join("member")).unwrap();
    fs::create_dir_all(other.join("member/snap")).unwrap();
    let held = fs::File::create(other.join("member/snap/db")).unwrap();
    held.lock().unwrap();
    all.check(&lone_member(&other, port), "stop it first", "directory-in-use");
    changed_files(all, &dir, &start);
}

/// `start` starts the member that has stopped in `dir`.
fn changed_files(all: &Provoked, dir: &Path, start: &str) {
    let home = dir.join("member/quorate");
    let segment = home.join("wal/0000000000000001.wal");
    let identity = home.join("identity");
    with_bytes(&identity, 30, b"?", || all.check(start, "identity", "directory-damaged"));
    with_bytes(&segment, 4096, b"damage", || {
        all.check(&format!("log verify {}", text(dir)), "1 of 1", "directory-damaged");
    });

    // The magic is followed by the checksum of the rest of the header, and the version
    // (`docs/formats/wal.md`).
    let mut header = [0; 72];
    fs::File::open(&segment).unwrap().read_exact(&mut header).unwrap();
    header[12..16].copy_from_slice(&999_u32.to_le_bytes());
    let sum = crc32c::crc32c(&header[12..]);
    header[8..12].copy_from_slice(&sum.to_le_bytes());
    with_bytes(&segment, 0, &header, || all.check(start, "log format", "newer-format"));
    let own = fs::read(&identity).unwrap();
    let later = "quorate-identity 999\n";
    fs::write(&identity, format!("{later}sum {:08x}\n", crc32c::crc32c(later.as_bytes()))).unwrap();
    all.check(start, "999", "newer-format");

    fs::remove_file(&identity).unwrap();
    all.check(start, "identity", "directory-lost");
    fs::write(&identity, own).unwrap();
    fs::remove_dir_all(home.join("state")).unwrap();
    all.check(start, "state/", "directory-lost");
}

/// Runs `meanwhile` with these bytes in a file.
fn with_bytes(path: &Path, offset: u64, bytes: &[u8], meanwhile: impl FnOnce()) {
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let mut before = vec![0; bytes.len()];
    file.read_exact_at(&mut before, offset).unwrap();
    file.write_all_at(bytes, offset).unwrap();
    meanwhile();
    file.write_all_at(&before, offset).unwrap();
}
