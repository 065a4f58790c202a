//! Handshakes in memory, with certificates made for the occasion.

mod chains;
mod encodings;
mod pki;
mod reloading;
mod revoking;
mod strict;

use std::{fs, path::Path};

use rcgen::{CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::{
    ClientConnection, ServerConnection,
    pki_types::{ServerName, pem::PemObject},
};

use super::*;

const YEAR: Duration = Duration::from_hours(24 * 365);

/// An authority whose certificate is in `ca.pem`.
struct Authority(Issuer<'static, KeyPair>);

impl Authority {
    fn new(directory: &Path) -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        fs::write(directory.join("ca.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        Self(Issuer::new(params, key))
    }

    /// A certificate for a common name, which is good for `localhost`.
    fn issue(&self, directory: &Path, name: &str) -> CertificateFiles {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        let [cert_file, key_file] =
            ["cert", "key"].map(|kind| directory.join(format!("{name}-{kind}.pem")));
        fs::write(&cert_file, params.signed_by(&key, &self.0).unwrap().pem()).unwrap();
        fs::write(&key_file, key.serialize_pem()).unwrap();
        CertificateFiles { cert_file, key_file }
    }
}

/// The exchange that both sides agree on, or why they don't agree.
fn shake(client: &Tls, server: &Tls) -> Result<String, String> {
    let (client, there) = connect(client.client(), server.server().map_err(|it| it.to_string())?)?;
    server
        .admit(there.peer_certificates(), Some([127, 0, 0, 1].into()))
        .map_err(|it| it.to_string())?;
    let group = client.negotiated_key_exchange_group().ok_or("it never ends")?;
    Ok(format!("{:?}", group.name()))
}

fn connect(
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
) -> Result<(ClientConnection, ServerConnection), String> {
    let name = ServerName::try_from("localhost").unwrap();
    let mut client = ClientConnection::new(client, name).map_err(|it| it.to_string())?;
    let mut there = ServerConnection::new(server).map_err(|it| it.to_string())?;
    for _ in 0..9 {
        let mut wire = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut wire).unwrap();
        }
        let mut rest = &*wire;
        while !rest.is_empty() {
            there.read_tls(&mut rest).unwrap();
            there.process_new_packets().map_err(|it| it.to_string())?;
        }
        let mut wire = Vec::new();
        while there.wants_write() {
            there.write_tls(&mut wire).unwrap();
        }
        let mut rest = &*wire;
        while !rest.is_empty() {
            client.read_tls(&mut rest).unwrap();
            client.process_new_packets().map_err(|it| it.to_string())?;
        }
    }
    assert!(!client.is_handshaking() && !there.is_handshaking());
    Ok((client, there))
}

fn open(config: TlsConfig) -> Tls {
    Tls::open(config).unwrap()
}

#[test]
fn keys_are_exchanged_so_that_quantum_computers_do_not_help() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new(directory.path());
    let trusted_ca_file = Some(directory.path().join("ca.pem"));
    let identity = Some(authority.issue(directory.path(), "one"));
    let server = open(TlsConfig { identity, ..TlsConfig::default() });
    let client = open(TlsConfig { trusted_ca_file, ..TlsConfig::default() });
    assert_eq!(shake(&client, &server).unwrap(), "X25519MLKEM768");
    let stranger = open(TlsConfig::default());
    assert!(shake(&stranger, &server).is_err(), "nobody vouches for the server");
}

#[test]
fn whoever_calls_needs_a_certificate_with_the_right_name() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new(directory.path());
    let issue = |name| Some(authority.issue(directory.path(), name));
    let trusted_ca_file = Some(directory.path().join("ca.pem"));
    let base = TlsConfig { trusted_ca_file, ..TlsConfig::default() };
    let requires = TlsConfig { requires_client_cert: true, identity: issue("one"), ..base.clone() };
    let server = open(requires.clone());
    let [ann, nobody] = [issue("ann"), None]
        .map(|client_identity| open(TlsConfig { client_identity, ..base.clone() }));
    assert!(shake(&ann, &server).is_ok());
    assert!(shake(&nobody, &server).is_err());
    let only_bob = TlsConfig { allowed_cns: vec!["bob".into()], ..requires.clone() };
    assert!(shake(&ann, &open(only_bob)).is_err_and(|why| why.contains("ann")));
    let elsewhere = |address: [u8; 4]| {
        let found = authority.issue(directory.path(), "eve");
        let certificates = CertificateDer::pem_file_iter(&found.cert_file).unwrap();
        let certificates: Vec<_> = certificates.map(Result::unwrap).collect();
        let server = open(TlsConfig { checks_address: true, ..requires.clone() });
        server.admit(Some(&certificates), Some(address.into()))
    };
    assert!(elsewhere([127, 0, 0, 1]).is_ok() && elsewhere([192, 0, 2, 1]).is_err());
    for (host, is_let_in) in [("localhost", true), ("elsewhere", false)] {
        let allowed_hostnames = vec![host.to_owned()];
        let only = open(TlsConfig { allowed_hostnames, ..requires.clone() });
        assert_eq!(shake(&ann, &only).is_ok(), is_let_in);
    }
}

#[test]
fn certificates_made_here_do_for_who_believes_anybody() {
    let directory = tempfile::tempdir().unwrap();
    let hosts = ["localhost".to_owned(), "127.0.0.1".to_owned()];
    let made = self_signed(directory.path(), &hosts, YEAR).unwrap();
    assert_eq!(self_signed(directory.path(), &[], YEAR).unwrap(), made, "it is kept");
    let config = TlsConfig { identity: Some(made), ..TlsConfig::default() };
    let server = open(config.clone());
    assert!(shake(&open(config.clone()), &server).is_err());
    assert!(shake(&open(TlsConfig { trusts_any_server: true, ..config }), &server).is_ok());
}

#[test]
fn what_can_not_be_used_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new(directory.path());
    let [one, two] = ["one", "two"].map(|name| authority.issue(directory.path(), name));
    let text_of = |config| Tls::open(config).unwrap_err().to_string();
    let with = |cert_file: &Path, key_file: &Path| {
        let (cert_file, key_file) = (cert_file.to_owned(), key_file.to_owned());
        let identity = Some(CertificateFiles { cert_file, key_file });
        text_of(TlsConfig { identity, ..TlsConfig::default() })
    };
    assert!(with(&one.cert_file, &two.key_file).contains("two-key.pem"));
    assert!(with(&one.key_file, &one.key_file).contains("no certificate in it"));
    assert!(with(Path::new("/none"), &one.key_file).contains("read /none"));
    let policy = |cipher_suites: &[&str], version_max| {
        let cipher_suites = cipher_suites.iter().map(ToString::to_string).collect();
        let version_min = Some(TlsVersion::Tls13);
        Policy { version_min, version_max, cipher_suites, ..Policy::default() }
    };
    let of_go = ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"];
    assert!(Tls::open(TlsConfig { policy: policy(&of_go, None), ..TlsConfig::default() }).is_ok());
    let unknown = policy(&["TLS_RSA_WITH_RC4_128"], None);
    assert!(text_of(TlsConfig { policy: unknown, ..TlsConfig::default() }).contains("RC4"));
    let reversed = policy(&[], Some(TlsVersion::Tls12));
    assert!(text_of(TlsConfig { policy: reversed, ..TlsConfig::default() }).contains("greater"));
}

#[test]
fn changed_files_are_read_again_and_broken_ones_are_not_used() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new(directory.path());
    let identity = authority.issue(directory.path(), "one");
    let tls = open(TlsConfig { identity: Some(identity.clone()), ..TlsConfig::default() });
    let shown = || {
        tls.state.lock().looked_at -= LOOK_INTERVAL;
        tls.client().client_auth_cert_resolver.resolve(&[], &[]).unwrap().cert.clone()
    };
    let first = shown();
    fs::write(&identity.cert_file, "garbage").unwrap();
    assert_eq!(shown(), first);
    authority.issue(directory.path(), "one");
    assert_ne!(shown(), first);
}

#[test]
fn a_trusted_authority_may_show_its_own_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let own = |host: &str, until: i32| {
        let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        let key = KeyPair::generate().unwrap();
        let [cert_file, key_file] =
            ["cert", "key"].map(|kind| directory.path().join(format!("{host}{until}.{kind}")));
        fs::write(&cert_file, params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(&key_file, key.serialize_pem()).unwrap();
        CertificateFiles { cert_file, key_file }
    };
    let side = |shown: &CertificateFiles, trusted: &CertificateFiles| {
        open(TlsConfig {
            identity: Some(shown.clone()),
            trusted_ca_file: Some(trusted.cert_file.clone()),
            requires_client_cert: true,
            ..TlsConfig::default()
        })
    };
    let (good, stranger, expired) =
        (own("localhost", 4000), own("localhost", 4001), own("localhost", 2001));
    let elsewhere = own("elsewhere", 4000);
    shake(&side(&good, &good), &side(&good, &good)).unwrap();
    shake(&side(&stranger, &good), &side(&good, &good)).unwrap_err();
    shake(&side(&good, &good), &side(&stranger, &good)).unwrap_err();
    shake(&side(&expired, &good), &side(&good, &expired)).unwrap_err();
    shake(&side(&good, &elsewhere), &side(&elsewhere, &good)).unwrap_err();
}

#[test]
fn of_several_common_names_the_last_counts() {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "root");
    params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 3]), "ann");
    let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    assert_eq!(common_name(certificate.der()).as_deref(), Some("ann"));
}
