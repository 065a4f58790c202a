//! Files as tools and editors write them, and lists of cipher suites as runbooks have them.

use rcgen::{KeyPair, PublicKeyData};

use super::{
    open,
    pki::{Party, Site, WeakKey, bundle, pem, plain},
    shake,
};
use crate::{
    KeyError, Policy, Tls, TlsConfig, TlsVersion,
    der::{SEQUENCE, children, content, wrap},
    private_key, public_key,
};

/// The SEC1 or PKCS#1 key inside a PKCS#8 one.
fn inner(key: &KeyPair) -> &[u8] {
    content(children(key.serialized_der()).unwrap()[2]).unwrap()
}

#[test]
fn keys_are_read_in_every_common_form() {
    let root = Party::root("root");
    let ann = root.issue("ann", plain);
    let site = Site::new(&[&root], None);
    let p256: &[u8] = &[6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
    let curve = wrap(0xa0, &[p256]);
    let mut fields = children(inner(&ann.key)).unwrap();
    fields.retain(|field| field[0] != 0xa0);
    fields.insert(2, &curve);
    let sec1 = pem("EC PRIVATE KEY", &wrap(SEQUENCE, &fields));
    let config = site.client(&[&ann]);
    let certificate = bundle(&[&ann]);
    for key in [
        pem("EC PARAMETERS", p256) + &sec1,
        sec1,
        pem("PRIVATE KEY", ann.key.serialized_der()),
        pem("EC PRIVATE KEY", ann.key.serialized_der()),
    ] {
        for file in [
            format!("{key}{certificate}"),
            format!("\u{feff}{certificate}{key}").replace('\n', "\r\n"),
            format!("Bag Attributes\n  name: é\n{certificate}\nKey:\n{}", key.trim_end()),
        ] {
            site.replace("client", &file);
            shake(&open(config.clone()), &site.server).unwrap();
        }
    }
}

#[test]
fn rsa_keys_are_read_as_pkcs1_and_judged_by_size() {
    let key = KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap();
    let read = private_key(pem("RSA PRIVATE KEY", inner(&key)).as_bytes()).unwrap();
    rustls::crypto::aws_lc_rs::sign::any_supported_type(&read).unwrap();
    let public = |label, der: &[u8]| public_key(pem(label, der).as_bytes());
    assert_eq!(public("RSA PUBLIC KEY", key.der_bytes()).unwrap(), key.der_bytes());
    let weak = WeakKey::new();
    let too_small = Some(KeyError::RsaSize(1024));
    assert_eq!(public("RSA PUBLIC KEY", &weak.0).err(), too_small);
    assert_eq!(public("PUBLIC KEY", &weak.subject_public_key_info()).err(), too_small);
    let mut fields = children(inner(&key)).unwrap();
    fields[1] = children(&weak.0).unwrap()[0];
    let file = pem("RSA PRIVATE KEY", &wrap(SEQUENCE, &fields));
    assert_eq!(private_key(file.as_bytes()).err(), too_small);
}

#[test]
fn public_key_comes_from_a_certificate_of_version_1() {
    let ann = Party::root("root").issue_version_1("ann", plain);
    assert_eq!(public_key(bundle(&[&ann]).as_bytes()).unwrap(), ann.key.subject_public_key_info());
}

#[test]
fn unusable_key_is_named_without_its_content() {
    let legacy =
        pem("RSA PRIVATE KEY", b"secret").replacen('\n', "\nProc-Type: 4,ENCRYPTED\n\n", 1);
    for (file, cause) in [
        (pem("ENCRYPTED PRIVATE KEY", b"secret"), KeyError::Encrypted),
        (legacy, KeyError::Encrypted),
        (pem("PRIVATE KEY", b"secret").replace('\n', " "), KeyError::Malformed),
        (String::new(), KeyError::Missing("private key")),
    ] {
        assert_eq!(private_key(file.as_bytes()).err(), Some(cause));
    }
}

#[test]
fn legacy_cipher_suites_are_left_out() {
    const OLD: &str = "TLS_RSA_WITH_AES_128_GCM_SHA256";
    const GOOD: &str = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
    let root = Party::root("root");
    let config = Site::new(&[&root], None);
    let side = |suites: &[&str], version_max| {
        let cipher_suites = suites.iter().map(ToString::to_string).collect();
        let policy = Policy { version_max, cipher_suites, ..Policy::default() };
        Tls::open(TlsConfig { policy, ..config.client(&[&root]) })
    };
    let tls12 = Some(TlsVersion::Tls12);
    let mixed = side(&[OLD, GOOD], None).unwrap();
    let only_old = side(&[OLD], None).unwrap();
    assert_eq!(mixed.config.policy.legacy_suites(), [OLD]);
    shake(&side(&[], tls12).unwrap(), &mixed).unwrap();
    shake(&side(&["TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305"], tls12).unwrap(), &mixed).unwrap_err();
    shake(&side(&[], tls12).unwrap(), &only_old).unwrap_err();
    shake(&side(&[], None).unwrap(), &only_old).unwrap();
    assert!(side(&[OLD], tls12).unwrap_err().to_string().contains(OLD));
}
