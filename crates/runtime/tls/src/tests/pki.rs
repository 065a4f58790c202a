//! Certificates, revocation lists and their files, in forms that `rcgen` alone does not make.

use std::{
    fs,
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, PublicKeyData, RevokedCertParams, SignatureAlgorithm, SigningKey,
    date_time_ymd,
};
use tempfile::TempDir;

use super::{open, shake};
use crate::{
    CertificateFiles, LOOK_INTERVAL, Tls, TlsConfig,
    der::{SEQUENCE, children, wrap},
};

/// A certificate for `localhost`, and its key.
pub(super) struct Party {
    pub(super) der: Vec<u8>,
    pub(super) params: CertificateParams,
    pub(super) key: KeyPair,
}

pub(super) fn plain(_: &mut CertificateParams) {}

pub(super) fn ca(params: &mut CertificateParams) {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
}

pub(super) fn expired(params: &mut CertificateParams) {
    params.not_after = date_time_ymd(2001, 1, 1);
}

impl Party {
    pub(super) fn new(
        name: &str,
        issuer: Option<&Self>,
        adjust: impl FnOnce(&mut CertificateParams),
    ) -> Self {
        static SERIAL: AtomicU64 = AtomicU64::new(1);
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(SERIAL.fetch_add(1, Relaxed).into());
        adjust(&mut params);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = match issuer {
            Some(issuer) => params.signed_by(&key, &issuer.issuer()),
            None => params.self_signed(&key),
        };
        Self { der: certificate.unwrap().der().to_vec(), params, key }
    }

    pub(super) fn root(name: &str) -> Self {
        Self::new(name, None, ca)
    }

    pub(super) fn issue(&self, name: &str, adjust: impl FnOnce(&mut CertificateParams)) -> Self {
        Self::new(name, Some(self), adjust)
    }

    pub(super) fn issue_version_1(
        &self,
        name: &str,
        adjust: impl FnOnce(&mut CertificateParams),
    ) -> Self {
        let party = self.issue(name, adjust);
        Self { der: self.as_version_1(&party.der), ..party }
    }

    /// A certificate or a list without its version and extensions, signed anew.
    pub(super) fn as_version_1(&self, der: &[u8]) -> Vec<u8> {
        let parts = children(der).unwrap();
        let mut fields = children(parts[0]).unwrap().split_off(1);
        fields.retain(|field| field[0] < 0xa0);
        let signed = wrap(SEQUENCE, &fields);
        let signature = wrap(3, &[&[0], &self.key.sign(&signed).unwrap()]);
        wrap(SEQUENCE, &[&signed, parts[1], &signature])
    }

    /// A revocation list in DER.
    pub(super) fn revoke(&self, parties: &[&Self]) -> Vec<u8> {
        let entry = |party: &&Self| RevokedCertParams {
            serial_number: party.params.serial_number.clone().unwrap(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2021, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: parties.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer()).unwrap().der().to_vec()
    }

    pub(super) fn issuer(&self) -> Issuer<'_, &KeyPair> {
        Issuer::from_params(&self.params, &self.key)
    }
}

/// The public half of an RSA key of 1024 bits, which the library refuses to generate.
pub(super) struct WeakKey(pub(super) Vec<u8>);

impl WeakKey {
    pub(super) fn new() -> Self {
        Self(wrap(SEQUENCE, &[&wrap(2, &[&[0], &[0xc1; 128]]), &wrap(2, &[&[1, 0, 1]])]))
    }
}

impl PublicKeyData for WeakKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_RSA_SHA256
    }
}

pub(super) fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der))
}

pub(super) fn bundle(parties: &[&Party]) -> String {
    parties.iter().map(|party| pem("CERTIFICATE", &party.der)).collect()
}

/// A server that requires client certificates, with the files `server`, `trusted` and `crl`.
pub(super) struct Site {
    home: TempDir,
    pub(super) server: Tls,
}

impl Site {
    pub(super) fn new(trusted: &[&Party], crl: Option<&[u8]>) -> Self {
        let home = tempfile::tempdir().unwrap();
        let write = |name, bytes: &[u8]| written(&home, name, bytes);
        let server = open(TlsConfig {
            identity: Some(identity(&home, "server", &[&Party::root("server")])),
            trusted_ca_file: Some(write("trusted", bundle(trusted).as_bytes())),
            crl_file: crl.map(|crl| write("crl", crl)),
            requires_client_cert: true,
            ..TlsConfig::default()
        });
        Self { home, server }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Replaces a file, keeps its modification time, and lets the server's interval pass.
    pub(super) fn replace(&self, name: &str, bytes: impl AsRef<[u8]>) {
        let modified = fs::metadata(self.path(name)).and_then(|it| it.modified());
        let path = written(&self.home, name, bytes.as_ref());
        if let Ok(modified) = modified {
            fs::File::open(path).unwrap().set_modified(modified).unwrap();
        }
        self.let_interval_pass();
    }

    pub(super) fn let_interval_pass(&self) {
        self.server.state.lock().looked_at -= LOOK_INTERVAL;
    }

    /// A client that presents `chain` and accepts any server.
    pub(super) fn client(&self, chain: &[&Party]) -> TlsConfig {
        TlsConfig {
            identity: Some(identity(&self.home, "client", chain)),
            trusted_ca_file: Some(written(&self.home, "none", bundle(&chain[..1]).as_bytes())),
            trusts_any_server: true,
            ..TlsConfig::default()
        }
    }

    pub(super) fn call(&self, chain: &[&Party]) -> Result<String, String> {
        shake(&open(self.client(chain)), &self.server)
    }

    #[track_caller]
    pub(super) fn assert_refuses(&self, chain: &[&Party], cause: &str) {
        let error = self.call(chain).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

fn identity(home: &TempDir, name: &str, chain: &[&Party]) -> CertificateFiles {
    let path = written(home, name, (bundle(chain) + &chain[0].key.serialize_pem()).as_bytes());
    CertificateFiles { cert_file: path.clone(), key_file: path }
}

fn written(home: &TempDir, name: &str, bytes: &[u8]) -> PathBuf {
    let path = home.path().join(name);
    fs::write(&path, bytes).unwrap();
    path
}
