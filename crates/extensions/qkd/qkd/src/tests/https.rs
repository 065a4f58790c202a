//! The client against the simulated KME's server.

use std::{fs, sync::Arc};

use quorate_tls::{CertificateFiles, Tls, TlsConfig};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tempfile::TempDir;
use tokio::{net::TcpListener, runtime::Runtime};

use crate::{
    KmeClient, KmeUrl, SaeId,
    client::{KME_BODY_BYTES_MAX, KeyDelivery},
};

/// A CA, and the threads of its KMEs.
struct Site {
    home: TempDir,
    issuer: Issuer<'static, KeyPair>,
    runtime: Runtime,
}

fn params(name: &str, hosts: &[&str]) -> (CertificateParams, KeyPair) {
    let hosts: Vec<_> = hosts.iter().map(ToString::to_string).collect();
    let mut params = CertificateParams::new(hosts).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    (params, KeyPair::generate().unwrap())
}

impl Site {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let (mut ca, key) = params("ca", &[]);
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        fs::write(home.path().join("ca"), ca.self_signed(&key).unwrap().pem()).unwrap();
        Self { home, issuer: Issuer::new(ca, key), runtime: Runtime::new().unwrap() }
    }

    fn tls(&self, name: &str, hosts: &[&str]) -> TlsConfig {
        let (params, key) = params(name, hosts);
        let own = tempfile::tempdir_in(&self.home).unwrap().keep();
        let cert_file = own.join("crt");
        let key_file = own.join("key");
        fs::write(&cert_file, params.signed_by(&key, &self.issuer).unwrap().pem()).unwrap();
        fs::write(&key_file, key.serialize_pem()).unwrap();
        TlsConfig {
            identity: Some(CertificateFiles { cert_file, key_file }),
            trusted_ca_file: Some(self.home.path().join("ca")),
            requires_client_cert: true,
            ..TlsConfig::default()
        }
    }

    fn serve(&self, tls: TlsConfig) -> KmeUrl {
        let listener = self.runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap()).parse().unwrap();
        let kme = super::kme(0.0);
        let tls = Arc::new(Tls::open(tls).unwrap());
        self.runtime.spawn(async move { kme.serve(listener, tls).await });
        url
    }

    fn client(&self, url: &KmeUrl, name: &str, kme_id: Option<&str>) -> KmeClient {
        let config = TlsConfig { server_id: kme_id.map(Into::into), ..self.tls(name, &[]) };
        KmeClient::new(url.clone(), Tls::open(config).unwrap())
    }
}

#[test]
fn kme_is_asked_over_https_with_bounded_bodies() {
    let site = Site::new();
    let url = site.serve(site.tls("kme", &["127.0.0.1"]));
    let [a, b] = ["a", "b"].map(|name| site.client(&url, name, None));
    let master = "a".parse().unwrap();
    let slave = "b".parse().unwrap();
    assert!(b.key_with_id(&master, "unknown").is_err() && b.is_simulated());
    let key = a.new_key(&slave, 256).unwrap();
    assert_eq!(b.key_with_id(&master, &key.id).unwrap().bytes, key.bytes);
    assert!(a.is_simulated() && a.status(&slave).unwrap()["master_SAE_ID"] == "a");
    let refusal = |id: &str| b.key_with_id(&master, id).err().unwrap().to_string();
    assert!(refusal(&key.id).contains("not found"));
    assert!(!refusal(&"a".repeat(KME_BODY_BYTES_MAX)).contains("not found"));
}

#[test]
fn kme_id_is_checked_in_place_of_the_host() {
    let site = Site::new();
    let status = |url, id| {
        site.client(url, "a", id).status(&"b".parse().unwrap()).map_err(|it| it.to_string())
    };
    let hostless = site.serve(site.tls("KME 1", &["kme-1"]));
    assert!(status(&hostless, Some("KME 1")).is_ok() && status(&hostless, Some("kme-1")).is_ok());
    assert!(status(&hostless, None).unwrap_err().contains("give --qkd-kme-id"));
    let other = site.serve(site.tls("a member", &["127.0.0.1"]));
    let refusal = status(&other, Some("KME 1")).unwrap_err();
    assert!(refusal.contains(r#"names ["a member"], but the expected id is "KME 1""#), "{refusal}");
    let foreign = Site::new();
    let untrusted = foreign.serve(foreign.tls("KME 1", &["127.0.0.1"]));
    assert!(status(&untrusted, Some("KME 1")).unwrap_err().contains("invalid peer certificate"));
}

#[test]
fn sae_ids_are_url_encoded() {
    let site = Site::new();
    let url = site.serve(site.tls("kme", &["127.0.0.1"]));
    let names = ["Zürich/SAE #1?", r#".O=50%2F, "b"\+"#];
    let [a, b] = names.map(|name| site.client(&url, name, None));
    let ids = SaeId::parse_list(r#"Zürich/SAE #1? ,, .O=50%2F\, "b"\\+"#).unwrap();
    assert_eq!(a.status(&ids[1]).unwrap()["slave_SAE_ID"], names[1]);
    let key = a.new_key(&ids[1], 256).unwrap();
    assert_eq!(b.key_with_id(&ids[0], &key.id).unwrap().bytes, key.bytes);
    assert_eq!("a-._:@1".parse::<SaeId>().unwrap().in_path().to_string(), "a-._:@1");
    assert!(SaeId::parse_list(r"a\b").is_err());
}
