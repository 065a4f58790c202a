//! Chains under the policy that refuses classical certificates, and endorsed CAs.

use std::{fs, path::Path, time::Instant};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256,
    PKCS_ML_DSA_65, SignatureAlgorithm,
};

use super::{connect, open};
use crate::{
    CertificateFiles, EndorsementCheck, LOOK_INTERVAL, Policy, Tls, TlsConfig,
    certificate_algorithm,
};

const CLASSICAL: &SignatureAlgorithm = &PKCS_ECDSA_P256_SHA256;
const ML_DSA: &SignatureAlgorithm = &PKCS_ML_DSA_65;

/// Writes a chain with these keys, from the root down. Returns the root, and the leaf's files.
fn chain(
    home: &Path,
    name: &str,
    algorithms: &[&'static SignatureAlgorithm],
) -> (String, CertificateFiles) {
    let mut issuer = None::<Issuer<'_, KeyPair>>;
    let mut certificates = Vec::new();
    for (depth, algorithm) in algorithms.iter().enumerate() {
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, format!("{name} {depth}"));
        if depth + 1 < algorithms.len() {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        let key = KeyPair::generate_for(algorithm).unwrap();
        let made =
            issuer.map_or_else(|| params.self_signed(&key), |it| params.signed_by(&key, &it));
        certificates.insert(0, made.unwrap().pem());
        issuer = Some(Issuer::new(params, key));
    }
    let root = certificates.pop().unwrap();
    let path = home.join(name);
    fs::write(&path, certificates.concat() + &issuer.unwrap().key().serialize_pem()).unwrap();
    (root, CertificateFiles { cert_file: path.clone(), key_file: path })
}

#[test]
fn one_classical_key_anywhere_in_a_trusted_chain_is_refused() {
    let home = tempfile::tempdir().unwrap();
    let (own_root, own) = chain(home.path(), "own", &[ML_DSA, ML_DSA]);
    let policy = Policy { requires_post_quantum_certificates: true, ..Policy::default() };
    for (algorithms, expected) in [
        ([ML_DSA, ML_DSA, ML_DSA], "ml-dsa-65"),
        ([CLASSICAL, ML_DSA, ML_DSA], "mixed"),
        ([ML_DSA, CLASSICAL, ML_DSA], "mixed"),
        ([ML_DSA, ML_DSA, CLASSICAL], "ecdsa"),
    ] {
        let (root, identity) = chain(home.path(), "other", &algorithms);
        fs::write(home.path().join("trusted"), root + &own_root).unwrap();
        let config = |identity: &CertificateFiles, policy: &Policy| TlsConfig {
            identity: Some(identity.clone()),
            trusted_ca_file: Some(home.path().join("trusted")),
            requires_client_cert: true,
            policy: policy.clone(),
            ..TlsConfig::default()
        };
        let other = open(config(&identity, &Policy::default()));
        let strict = open(config(&own, &policy));
        let (seen, _) = connect(other.client(), other.server().unwrap()).unwrap();
        assert_eq!(certificate_algorithm(&seen), expected);
        let is_taken = expected == "ml-dsa-65";
        assert_eq!(connect(other.client(), strict.server().unwrap()).is_ok(), is_taken);
        assert_eq!(connect(strict.client(), other.server().unwrap()).is_ok(), is_taken);
        assert_eq!(Tls::open(config(&identity, &policy)).is_ok(), is_taken);
    }
}

#[test]
fn a_ca_without_endorsement_is_not_trusted_on_a_reload_either() {
    let home = tempfile::tempdir().unwrap();
    let (classical, _) = chain(home.path(), "classical", &[CLASSICAL, CLASSICAL]);
    let (root, identity) = chain(home.path(), "new", &[ML_DSA, ML_DSA]);
    let server = open(TlsConfig { identity: Some(identity), ..TlsConfig::default() });
    let check =
        |text: &str, _: &[u8]| text.contains("endorsed").then_some(()).ok_or_else(String::new);
    let trusted = home.path().join("trusted");
    fs::write(&trusted, classical).unwrap();
    let trusted_ca_file = Some(trusted.clone());
    let endorsement = Some(EndorsementCheck::new(check));
    let client = open(TlsConfig { trusted_ca_file, endorsement, ..TlsConfig::default() });
    for (more, is_trusted) in [("", false), ("endorsed\n", true)] {
        fs::write(&trusted, format!("{root}{more}")).unwrap();
        client.state.lock().looked_at = Instant::now().checked_sub(LOOK_INTERVAL).unwrap();
        assert_eq!(connect(client.client(), server.server().unwrap()).is_ok(), is_trusted);
        assert_eq!(client.health().is_stale, !is_trusted);
    }
}
