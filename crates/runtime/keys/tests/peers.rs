//! Transports with the certificates of a directory: each holder can authenticate only as itself.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "helpers of tests")]

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use quorate_keys::pki::{Applicant, HolderRole, PkiDirectory};
use quorate_net::{Config, Damaged, Limits, Transport, inquire};
use quorate_node::{Admission, DirectoryId, PeerInfo};
use quorate_raft::NodeId;
use quorate_test_support::{PATIENCE, wait_until};
use quorate_tls::{BindingRules, CertificateFiles, Tls, TlsConfig};
use tempfile::TempDir;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);

fn directory() -> TempDir {
    let home = tempfile::tempdir().unwrap();
    let holders = [("a", HolderRole::Member), ("b", HolderRole::Member), ("c", HolderRole::Member)];
    let holders = holders.into_iter().chain([("b", HolderRole::Client)]).map(|(name, role)| {
        let hosts = vec!["127.0.0.1".to_owned()];
        let validity = Duration::from_hours(1);
        Applicant { role, name: name.to_owned(), member_id: None, hosts, validity, suite: None }
    });
    PkiDirectory::init(home.path(), "the cluster", false, &holders.collect::<Vec<_>>()).unwrap();
    home
}

/// With `is_required` of `None` it is a member of a release that knows no bindings.
fn tls(home: &Path, holder: &str, is_required: Option<bool>) -> Arc<Tls> {
    let [cert_file, key_file] = ["tls.crt", "tls.key"].map(|file| home.join(holder).join(file));
    let tls = Tls::open(TlsConfig {
        identity: Some(CertificateFiles { cert_file, key_file }),
        trusted_ca_file: Some(home.join("ca.crt")),
        requires_client_cert: true,
        binding: is_required.map(|is_required| BindingRules {
            cluster: String::new(),
            is_required,
            requires_tls: false,
        }),
        ..TlsConfig::default()
    });
    let tls = tls.unwrap();
    tls.learn_members([(1, "a"), (2, "b"), (3, "c")]);
    // A member that publishes another's name does not get it.
    tls.learn_members([(2, "c"), (3, "b")]);
    Arc::new(tls)
}

fn start(me: NodeId, scheme: &str, tls: Option<Arc<Tls>>) -> Transport {
    let config = Config {
        me,
        cluster_id: 9,
        peer_info: PeerInfo { directory: DirectoryId(me.0), command_version: 1 },
        address: String::new(),
        listen: vec![format!("{scheme}127.0.0.1:0")],
        peers: BTreeMap::new(),
        tls,
        limits: Limits { handshake_wait: PATIENCE, ..Limits::default() },
    };
    Transport::start(config, |_, _| Admission::Admitted, |_, _| {}).unwrap()
}

fn address(transport: &Transport) -> String {
    transport.addresses()[0].to_string()
}

fn introduce(one: &Transport, two: &Transport) {
    one.meet(&[(B, address(two))].into()).unwrap();
    two.meet(&[(A, address(one))].into()).unwrap();
}

fn has_refused(transport: &Transport, kind: &str, peer: Option<NodeId>) -> bool {
    transport.refusals().iter().any(|it| (it.kind, it.peer) == (kind, peer))
}

#[test]
fn members_with_their_own_certificates_connect_whoever_checks() {
    let home = directory();
    for other in [None, Some(false), Some(true)] {
        let one = start(A, "https://", Some(tls(home.path(), "members/a", Some(true))));
        let two = start(B, "https://", Some(tls(home.path(), "members/b", other)));
        introduce(&one, &two);
        wait_until("the handshake has ended", || one.stats()[0].active && two.stats()[0].active);
        assert_eq!(one.stats()[0].certificate, Some("ecdsa"));
    }
}

#[test]
fn members_connect_before_and_after_they_trust_the_renewed_ca() {
    let home = directory();
    let path = |name| home.path().join(name);
    let one = start(A, "https://", Some(tls(home.path(), "members/a", Some(true))));
    let mut pki = PkiDirectory::open(home.path()).unwrap();
    let [renewed, _] = pki.renew_ca().unwrap();
    let role = HolderRole::Member;
    let name = "b".to_owned();
    let validity = Duration::from_hours(1);
    let b = Applicant { role, name, member_id: None, hosts: Vec::new(), validity, suite: None };
    let certificate = pki.renew(&b).unwrap().certificate;
    // The second member has only new files, in a directory of its own; the first has only old ones.
    std::fs::create_dir(path("new")).unwrap();
    std::fs::copy(renewed, path("new/ca.crt")).unwrap();
    std::fs::copy(&certificate, path("new/tls.crt")).unwrap();
    std::fs::copy(certificate.with_extension("key"), path("new/tls.key")).unwrap();
    let two = start(B, "https://", Some(tls(&path("new"), ".", Some(true))));
    introduce(&one, &two);
    wait_until("the handshake has ended", || one.stats()[0].active && two.stats()[0].active);
    assert!(one.refusals().is_empty() && two.refusals().is_empty());
}

#[test]
fn anothers_certificate_is_refused_in_both_directions() {
    let home = directory();
    let start_one = || start(A, "https://", Some(tls(home.path(), "members/a", Some(false))));
    for holder in ["members/c", "clients/b"] {
        let one = start_one();
        let caller = start(B, "", Some(tls(home.path(), holder, None)));
        // The first member dials another transport, so that only the caller can be refused.
        let honest = start(B, "https://", Some(tls(home.path(), "members/b", None)));
        introduce(&one, &honest);
        caller.meet(&[(A, format!("https://{}", address(&one)))].into()).unwrap();
        wait_until("the handshake has ended", || has_refused(&one, "impersonation", Some(B)));
        assert_eq!(caller.stats()[0].connects, 0);
    }
    let one = start_one();
    let dialled = start(B, "https://", Some(tls(home.path(), "members/c", None)));
    one.meet(&[(B, address(&dialled))].into()).unwrap();
    wait_until("the handshake has ended", || has_refused(&one, "impersonation", Some(B)));
    assert_eq!(one.stats()[0].connects, 0);
}

#[test]
fn a_required_binding_leaves_no_way_in_the_clear() {
    let home = directory();
    let one = start(A, "https://", Some(tls(home.path(), "members/a", Some(true))));
    let plain = start(B, "", None);
    introduce(&one, &plain);
    wait_until("the handshake has ended", || {
        has_refused(&one, "no_tls", Some(B)) && has_refused(&one, "tls", None)
    });
    assert_eq!(one.stats()[0].connects, 0);
}

#[test]
fn an_unbound_certificate_is_refused_only_on_demand() {
    let home = directory();
    let hosts = ["127.0.0.1".to_owned()];
    let own = quorate_tls::self_signed(&home.path().join("old"), &hosts, Duration::from_hours(1));
    let identity = own.unwrap();
    let open = |binding| {
        let trusted_ca_file = Some(identity.cert_file.clone());
        let identity = Some(identity.clone());
        let base = TlsConfig { requires_client_cert: true, ..TlsConfig::default() };
        Some(Arc::new(Tls::open(TlsConfig { identity, trusted_ca_file, binding, ..base }).unwrap()))
    };
    for is_required in [false, true] {
        let one = start(
            A,
            "https://",
            open(Some(BindingRules { cluster: "c".into(), is_required, requires_tls: false })),
        );
        let two = start(B, "https://", open(None));
        introduce(&one, &two);
        wait_until("the handshake has ended", || {
            two.stats()[0].active || has_refused(&one, "unbound_certificate", Some(B))
        });
        assert_eq!(two.stats()[0].connects == 0, is_required);
    }
}

#[test]
fn only_a_member_itself_reports_its_damage() {
    let home = directory();
    let one = start(A, "https://", Some(tls(home.path(), "members/a", Some(true))));
    one.serve_member_list(|damaged| vec![damaged.is_some().into()]);
    let damaged = Some(Damaged { cluster_id: 9, member: B, directory: DirectoryId(2) });
    let ask = |holder| {
        inquire(&address(&one), damaged, Some(&tls(home.path(), holder, None)), PATIENCE).ok()
    };
    assert_eq!(
        ["members/b", "members/c", "clients/b"].map(ask),
        [Some(vec![1]), Some(vec![0]), None]
    );
}

#[test]
fn ids_that_no_peer_has_share_one_count() {
    let home = directory();
    let one = start(A, "https://", Some(tls(home.path(), "members/a", Some(true))));
    for id in 100..105 {
        let caller = start(NodeId(id), "https://", Some(tls(home.path(), "members/c", None)));
        let total = || one.refusals().iter().map(|it| it.count).sum::<u64>();
        let before = total();
        caller.meet(&[(A, address(&one))].into()).unwrap();
        wait_until("the handshake has ended", || total() > before);
    }
    assert!(one.refusals().iter().all(|it| it.peer.is_none()));
    assert!(has_refused(&one, "impersonation", None));
}
