//! Signatures and statements hold as they were made, and not once they are altered.

use super::*;

const SUITES: [SignatureSuite; 2] = [SignatureSuite::Ed25519, SignatureSuite::Ed25519MlDsa65];

fn keys(cluster: &str, member: &str) -> MemberKeys {
    MemberKeys::for_tests(cluster, member, SignatureSuite::Ed25519).unwrap()
}

fn flipped(bytes: &[u8], position: usize) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[position] ^= 1;
    bytes
}

#[test]
fn a_signature_holds_for_its_key_context_and_message_only() {
    for suite in SUITES {
        let key = SigningKey::generate(suite).unwrap();
        let signature = SigningKey::from_pem(&key.to_pem()).unwrap().sign("ab", b"c").unwrap();
        let public = VerifyingKey::from_bytes(key.public_key().as_bytes()).unwrap();
        assert_eq!(public.verify("ab", b"c", &signature), Ok(()));
        assert!(public.verify("a", b"bc", &signature).is_err());
        assert!(public.verify("ab", b"d", &signature).is_err());
        let other = SigningKey::generate(suite).unwrap();
        assert!(other.public_key().verify("ab", b"c", &signature).is_err());
    }
}

#[test]
fn a_hybrid_signature_needs_both_parts() {
    let key = SigningKey::generate(SignatureSuite::Ed25519MlDsa65).unwrap();
    let signature = key.sign("vote", b"m").unwrap();
    assert_eq!(signature.len(), SIGNATURE_BYTES_MAX);
    let longer = [&*signature, &[0]].concat();
    for bad in [&flipped(&signature, 0), &flipped(&signature, 64), &signature[..64], &longer, &[]] {
        assert_eq!(key.public_key().verify("vote", b"m", bad), Err(SigningError::BadSignature));
    }
    let half = VerifyingKey::from_bytes(&[&[1], &key.public_key().as_bytes()[1..33]].concat());
    assert!(half.unwrap().verify("vote", b"m", &signature[..64]).is_err());
}

#[test]
fn no_altered_or_truncated_certificate_is_trusted() {
    let MemberKeys { certificate, root, .. } = keys("c", "a");
    assert_eq!(KeyCertificate::from_pem(&certificate.to_pem()).as_ref(), Ok(&certificate));
    let bytes = certificate.as_bytes();
    for position in 0..bytes.len() {
        for bad in [&flipped(bytes, position), &bytes[..position]] {
            let read = KeyCertificate::from_bytes(bad);
            assert!(read.and_then(|it| it.verify(&root).cloned()).is_err(), "{position}");
        }
    }
    assert_eq!(KeyRevocation::from_bytes(bytes), Err(SigningError::Malformed("key revocation")));
}

#[test]
fn a_member_admits_only_its_root_its_cluster_and_the_required_suite() {
    let own = keys("c", "a");
    let peer = keys("c", "b");
    assert_eq!(own.admit(&peer.certificate).unwrap().member, "b");
    let foreign = keys("d", "b").certificate;
    assert!(matches!(own.admit(&foreign), Err(SigningError::WrongCluster { .. })));
    let other_root = RootKey::generate(RootAlgorithm::Ed25519).unwrap();
    let forged = other_root.certify(peer.claims().clone()).unwrap();
    assert_eq!(own.admit(&forged), Err(SigningError::Untrusted("key certificate")));
    let key = SigningKey::from_pem(&peer.key.to_pem()).unwrap();
    let mismatched = MemberKeys::new(key, own.certificate.clone(), own.root.clone(), false);
    assert_eq!(mismatched.unwrap_err(), SigningError::KeyMismatch);
    let strict = MemberKeys { requires_post_quantum: true, ..own };
    assert_eq!(strict.admit(&peer.certificate), Err(SigningError::NotPostQuantum("signing key")));
}

#[test]
fn a_revocation_covers_one_serial() {
    let root = RootKey::generate(RootAlgorithm::Ed25519).unwrap();
    let public = RootPublicKey::from_pem(&root.public_key().to_pem()).unwrap();
    let revoked = RevokedKey { cluster: "c".into(), member: "a".into(), serial: 1 };
    let text = RootKey::from_pem(&root.to_pem()).unwrap().revoke(revoked).unwrap().to_pem();
    let revocation = KeyRevocation::from_pem(&text).unwrap();
    let revoked = revocation.verify(&public).unwrap();
    let claims = keys("c", "a").claims().clone();
    assert!(revoked.covers(&claims));
    assert!(!revoked.covers(&KeyClaims { serial: 2, ..claims }));
}

#[test]
fn broken_algorithms_are_refused_with_the_reason() {
    for (name, reason) in [
        ("SIKEp434", "Castryck"),
        ("sidh", "Castryck"),
        ("Rainbow-I", "Beullens"),
        ("X25519Kyber768Draft00", "FIPS 203"),
        ("dilithium3", "FIPS 204"),
        ("rsa", "unknown"),
    ] {
        let error = name.parse::<SignatureSuite>().unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

/// A key or signature that OpenSSL has made from the seed 0, 1, …, 31.
fn of_openssl(name: &str) -> Vec<u8> {
    use base64::{Engine, engine::general_purpose::STANDARD};
    let mut lines = include_str!("../../testdata/openssl.txt").lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    STANDARD.decode(value.unwrap()).unwrap()
}

fn counting_seed() -> [u8; 32] {
    std::array::from_fn(|position| position.try_into().unwrap())
}

#[test]
fn members_keys_and_signatures_agree_with_openssl() {
    for suite in SUITES {
        let key = SigningKey::from_seed(suite, &counting_seed()).unwrap();
        assert_eq!(key.public_key().as_bytes(), of_openssl(&format!("{suite}.public")));
        let theirs = of_openssl(&format!("{suite}.signature"));
        assert_eq!(key.public_key().verify("context", b"message", &theirs), Ok(()));
        // Ed25519 is deterministic.
        assert_eq!(key.sign("context", b"message").unwrap()[..64], theirs[..64]);
    }
}

#[test]
fn roots_and_their_signatures_agree_with_openssl() {
    for algorithm in [RootAlgorithm::Ed25519, RootAlgorithm::SlhDsaSha2_128s] {
        let root = RootKey::from_seed(algorithm, &counting_seed()).unwrap();
        assert_eq!(root.public_key().as_bytes(), of_openssl(&format!("root.{algorithm}.public")));
        let theirs = of_openssl(&format!("root.{algorithm}.revocation"));
        let serial = |bytes: &[u8]| {
            KeyRevocation::from_bytes(bytes).unwrap().verify(root.public_key()).map(|it| it.serial)
        };
        assert_eq!(serial(&theirs), Ok(7));
        assert!(serial(&flipped(&theirs, 14)).is_err());
        assert!(serial(&flipped(&theirs, theirs.len() - 1)).is_err());
    }
}
