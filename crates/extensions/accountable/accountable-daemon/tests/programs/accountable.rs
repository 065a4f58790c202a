//! Accountable mode with real keys: receipts, keys, proofs, and members in the wrong mode.

use std::{fs, path::Path};

use quorate_accountable::{
    JOURNAL_MAGIC, JournalRecord, LogPosition, MisdeedProof, SignedStatement, StatementBody,
    StatementClaim, StatementSigner, journal_frame, read_journal,
};
use quorate_accountable_keys::MemberSigner;
use quorate_keys::signing::{KeyCertificate, MemberKeys, RootPublicKey, SigningKey};
use quorate_test_support::Wait;
use rustix::process::Signal;

use crate::{
    demo::Demo,
    process::{
        Program, cluster_flag, ctl_at_last, free_ports, local_url, port_flags, quorate,
        signing_flags, text,
    },
};

/// Runs `quorate` in `home`. Returns its exit code and all its output.
fn run(home: &Path, line: &str) -> (i32, String) {
    let output = quorate().current_dir(home).args(line.split(' ')).output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), printed)
}

#[track_caller]
fn check(home: &Path, line: &str, code: i32, wanted: &str) {
    let found = run(home, line);
    assert!(found.0 == code && found.1.contains(wanted), "{line}: {found:?}");
}

#[track_caller]
fn wait_for(endpoint: &str, arguments: &[&str], wanted: &str) {
    let wait = Wait::begin();
    while !ctl_at_last(endpoint, arguments).contains(wanted) {
        wait.pause(format_args!("no {wanted:?} from {arguments:?}"));
    }
}

fn start(home: &Path, port: u16) -> Demo {
    Demo::start(port, &["--consensus", "accountable", "--data-dir", text(home)])
}

/// Makes node3 sign two votes in one term. Returns the records of its certificate and of each vote.
fn double_vote(home: &Path) -> [JournalRecord; 3] {
    let read = |name: &str| fs::read_to_string(home.join("pki").join(name)).unwrap();
    let key = SigningKey::from_pem(&read("members/node3/signing.key")).unwrap();
    let certificate = KeyCertificate::from_pem(&read("members/node3/signing.crt")).unwrap();
    let root = RootPublicKey::from_pem(&read("root.pub")).unwrap();
    let signer = MemberSigner(MemberKeys::new(key, certificate, root, false).unwrap());
    let id = quorate_keys::signing::sha256(&[signer.certificate()]);
    let journal = fs::read(home.join("node3/member/quorate/statements")).unwrap();
    let own = read_journal(&journal).unwrap().into_iter().find_map(|record| {
        let JournalRecord::Statement(signed) = record else { return None };
        Some(signed.body).filter(|body| body.key == id)
    });
    let vote = |candidate| {
        let last = LogPosition { term: 999, index: 999 };
        let claim = StatementClaim::Vote { candidate, last, transfer: false };
        let body = StatementBody { term: 1000, claim, ..own.unwrap() };
        JournalRecord::Statement(SignedStatement {
            body,
            signature: signer.sign(&body.message()).unwrap(),
        })
    };
    [JournalRecord::Certificate(signer.certificate().to_vec()), vote(1), vote(2)]
}

fn append(home: &Path, node: &str, records: &[JournalRecord]) {
    let path = home.join(node).join("member/quorate/statements");
    let mut all = read_journal(&fs::read(&path).unwrap()).unwrap();
    all.extend_from_slice(records);
    fs::write(path, [JOURNAL_MAGIC, &journal_frame(&all)].concat()).unwrap();
}

#[test]
fn accountable_cluster_gives_receipts_and_removes_a_proved_liar() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let home = home.path();
    let demo = start(home, port);
    let at = |node| format!("ctl --endpoints {}", demo.endpoint(node));
    let first = at(0);
    let third = at(2);
    let root = "--trusted-root-file pki/root.pub";

    check(home, &format!("{third} audit put k v --receipt r"), 0, "OK");
    check(home, &format!("audit verify r {root}"), 0, "put \"k\" \"v\"");
    check(home, &format!("audit verify r {root} --signers 4"), 1, "--signers is 4");
    check(home, "pki init other --members a", 0, "");
    check(home, "audit verify r --trusted-root-file other/root.pub", 1, "not certified");
    check(home, &format!("{first} audit receipt 2 --receipt r2"), 1, "did not receive that write");
    check(home, &format!("{first} audit {root}"), 0, "no misdeed found");
    check(home, &format!("{first} audit confirm node3"), 1, "no proof against");
    check(home, &format!("ctl audit {root} --data-dir none"), 7, "1 of 1 journals were not read");
    check(home, &format!("{first} role add {}", "r".repeat(70_000)), 1, "at most 65536 bytes");

    check(home, &format!("{first} audit rotate-key"), 1, "not newer");
    check(home, "pki issue pki --signing-key node1", 0, "");
    for kind in ["key", "crt"] {
        let keys = home.join("pki/members/node1");
        fs::copy(keys.join(format!("signing-2.{kind}")), keys.join(format!("signing.{kind}")))
            .unwrap();
    }
    check(home, &format!("{first} audit rotate-key"), 0, "node1, serial 2, current");
    check(home, "pki revoke pki --member node1 --serial 1", 0, "");
    let revoke = format!("{third} audit revoke-key pki/root.pub");
    check(home, &revoke, 0, "node1, serial 1, revoked");
    check(home, &format!("{first} audit put k w --receipt r"), 0, "OK");
    assert!(demo.program.end(Signal::TERM).success());

    let plain = format!("server --name node1 --data-dir node1 {}", port_flags(port));
    check(home, &plain, 1, "this cluster runs --consensus accountable");

    let [certificate, one, other] = double_vote(home);
    append(home, "node1", &[certificate.clone(), one]);
    append(home, "node2", &[certificate, other]);
    check(home, &format!("ctl audit {root} --data-dir node1"), 0, "no misdeed found");
    let named = "member \"node3\" of cluster";
    check(home, &format!("ctl audit {root} --data-dir node1 --data-dir node2"), 1, named);
    check(home, &format!("audit verify misdeed.proof {root}"), 0, "voted for two candidates");
    let proofs = MisdeedProof::decode_file(&fs::read(home.join("misdeed.proof")).unwrap()).unwrap();
    let mut altered = proofs.clone();
    altered[0].statements[0].body.sequence += 1;
    fs::write(home.join("altered"), MisdeedProof::encode_file(&altered)).unwrap();
    check(home, &format!("audit verify altered {root}"), 1, "signature does not match");

    // A thief of the keys could have signed all that. Verifiers learn of it from the root's file.
    let root_file = home.join("pki/root.pub");
    let before = fs::read(&root_file).unwrap();
    check(home, "pki revoke pki --member node3 --serial 1", 0, "");
    check(home, &format!("audit verify misdeed.proof {root}"), 7, "node3 (key serial 1)");
    let both = format!("ctl audit {root} --data-dir node1 --data-dir node2");
    check(home, &both, 0, "records of revoked keys");
    assert!(!run(home, &both).1.contains("node3"), "its statements are counted");
    check(home, "pki revoke pki --member node2 --serial 1", 0, "");
    check(home, &format!("audit verify r {root}"), 7, "rests on revoked keys");
    check(home, "pki revoke pki --member node1 --serial 2", 0, "");
    check(home, &format!("audit verify r {root} --signers 0"), 7, "rests on revoked keys");
    fs::write(root_file, before).unwrap();

    // The running members detect the same by gossiping their statements.
    let demo = start(home, port);
    wait_for(&demo.endpoint(0), &["audit", "status"], "Alarm: node3 voted for two candidates");
    wait_for(&demo.endpoint(1), &["endpoint", "status"], "misdeed proved: member node3");
    assert!(ctl_at_last(&demo.endpoint(0), &["audit", "confirm", "node3"]).contains("removed"));
    assert!(!ctl_at_last(&demo.endpoint(0), &["member", "list"]).contains("node3"));
}

#[test]
fn accountable_member_is_refused_by_a_plain_cluster_and_refuses_regions() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let home = home.path();
    check(home, "pki init pki --members a,b,c", 0, "");
    let all = cluster_flag([("a", port), ("b", port + 100), ("c", port + 200)]);
    let _plain =
        [Program::server(home, "a", port, &all), Program::server(home, "b", port + 100, &all)];
    let urls = port_flags(port + 200);
    let third =
        format!("server --name c {urls} {all} --consensus accountable {}", signing_flags("c"));
    check(home, &format!("{third} --tikv"), 2, "regions are not signed");
    let site = format!("{third} --site-parent s=http://127.0.0.1:1");
    check(home, &site, 2, "--site-parent does not work with --consensus accountable");
    check(home, &format!("{third} --max-request-bytes 16777217"), 1, "at most 16777216");
    check(home, &third, 1, "this cluster runs --consensus raft");
    wait_for(&local_url(port), &["audit", "status"], "Mode: raft");
}

#[test]
fn parent_of_sites_is_not_converted() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let home = home.path();
    check(home, "pki init pki --members a", 0, "");
    let plain = Program::server(home, "a", port, "");
    ctl_at_last(&local_url(port), &["site", "add", "s"]);
    assert!(plain.end(Signal::TERM).success(), "the plain member did not stop cleanly");
    let keys = signing_flags("a");
    let converted = format!("server --name a {} --consensus accountable {keys}", port_flags(port));
    check(home, &converted, 1, "a parent of sites");
}

#[test]
fn member_takes_the_revocations_of_its_root_file_and_of_a_whole_file() {
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let home = home.path();
    check(home, "pki init pki --members a,b,c,d", 0, "");
    let revoke = |name| check(home, &format!("pki revoke pki --member {name} --serial 1"), 0, "");
    revoke("b");
    let flags = format!("--consensus accountable {}", signing_flags("a"));
    let server = Program::server(home, "a", port, &flags);
    let at = &local_url(port);
    wait_for(at, &["audit", "status"], "b, serial 1, revoked");
    revoke("c");
    revoke("d");
    let status = ctl_at_last(at, &["audit", "revoke-key", text(&home.join("pki/root.pub"))]);
    assert_eq!(status.matches("serial 1, revoked").count(), 3, "{status}");
    assert!(server.end(Signal::TERM).success());

    revoke("a");
    let _server = Program::server(home, "a", port, &flags);
    let doctor = format!("ctl --endpoints {at} doctor");
    quorate_test_support::wait_until("the finding", || {
        run(home, &doctor).1.contains("signing-key-revoked")
    });
}
