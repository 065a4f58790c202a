//! Every connection is checked against the current files.

use std::{fs, sync::Arc};

use rustls::{
    HandshakeKind,
    client::Resumption,
    server::{ServerConfig, ServerSessionMemoryCache},
};

use super::{
    connect, open,
    pki::{Party, Site, bundle, plain},
};
use crate::{FileHealth, Policy, TlsConfig, TlsVersion, watched::FILE_BYTES_MAX};

#[test]
fn side_that_verifies_certificates_never_resumes() {
    let root = Party::root("root");
    let ann = root.issue("ann", plain);
    let site = Site::new(&[&root], None);
    for version in [TlsVersion::Tls12, TlsVersion::Tls13] {
        let policy = Policy { version_max: Some(version), ..Policy::default() };
        let client = open(TlsConfig { policy, ..site.client(&[&ann]) }).client();
        let server = site.server.server().unwrap();
        let resumes = |client_would: bool, server_would: bool| {
            let mut client = (*client).clone();
            let mut server = ServerConfig::clone(&server);
            if client_would {
                client.resumption = Resumption::default();
            }
            if server_would {
                server.session_storage = ServerSessionMemoryCache::new(32);
                server.send_tls13_tickets = 2;
            }
            let client = Arc::new(client);
            let server = Arc::new(server);
            connect(Arc::clone(&client), Arc::clone(&server)).unwrap();
            connect(client, server).unwrap().1.handshake_kind() == Some(HandshakeKind::Resumed)
        };
        assert!(resumes(true, true), "the test can see a resumption");
        assert!(!resumes(true, false) && !resumes(false, true), "{version:?}");
    }
}

#[test]
fn broken_file_holds_no_other_back() {
    let root = Party::root("root");
    let next = Party::root("next");
    let ann = root.issue("ann", plain);
    let bob = root.issue("bob", plain);
    let site = Site::new(&[&root], Some(&root.revoke(&[])));
    site.replace("server", "garbage");
    site.replace("trusted", "garbage");
    site.replace("crl", root.revoke(&[&ann]));
    assert_eq!(site.server.health(), FileHealth { is_crl_unusable: false, is_stale: true });
    site.assert_refuses(&[&ann], "Revoked");
    site.call(&[&bob]).unwrap();
    site.replace("trusted", bundle(&[&next]));
    site.assert_refuses(&[&bob], "UnknownIssuer");
    site.call(&[&next.issue("eve", plain)]).unwrap();
}

#[test]
fn change_that_keeps_size_and_time_is_seen() {
    let root = Party::root("root");
    let next = Party::root("next");
    let ann = root.issue("ann", plain);
    let site = Site::new(&[&root], None);
    site.replace("trusted", format!("{:2000}", bundle(&[&root])));
    site.call(&[&ann]).unwrap();
    site.replace("trusted", format!("{:2000}", bundle(&[&next])));
    site.assert_refuses(&[&ann], "UnknownIssuer");
}

#[test]
fn oversized_file_is_refused() {
    let site = Site::new(&[&Party::root("root")], None);
    let file = fs::File::options().write(true).open(site.path("trusted")).unwrap();
    file.set_len(FILE_BYTES_MAX + 1).unwrap();
    site.let_interval_pass();
    assert!(site.server.health().is_stale);
}
