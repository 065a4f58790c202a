//! The content of a PKI directory, and the requests that it refuses.

use std::os::unix::fs::PermissionsExt;

use crate::signing::{KeyRevocation, MemberKeys, RootPublicKey};

use super::*;

fn member(name: &str) -> Applicant {
    Applicant {
        role: HolderRole::Member,
        name: name.to_owned(),
        member_id: None,
        hosts: vec!["localhost".to_owned()],
        validity: Duration::from_hours(24),
        suite: None,
    }
}

fn keys(pki: &Path, certificate: &Path) -> MemberKeys {
    let key = read_key_file(&certificate.with_extension("key"), SigningKey::from_pem).unwrap();
    let certificate = read_key_file(certificate, KeyCertificate::from_pem).unwrap();
    let root = read_key_file(&pki.join("root.pub"), RootPublicKey::from_pem).unwrap();
    MemberKeys::new(key, certificate, root, false).unwrap()
}

#[test]
fn private_keys_are_for_their_owner_and_are_never_overwritten() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("pki");
    let pki = PkiDirectory::init(&path, "c", false, &[member("a")]).unwrap();
    let private = ["root.key", "ca.key", "members/a/tls.key", "members/a/signing.key"];
    let read = || private.map(|name| fs::read(path.join(name)).unwrap());
    let before = read();
    for name in private {
        assert_eq!(fs::metadata(path.join(name)).unwrap().permissions().mode() & 0o777, 0o600);
    }
    assert!(matches!(PkiDirectory::init(&path, "c", false, &[]), Err(PkiError::Exists(_))));
    assert!(matches!(pki.issue(&member("a")), Err(PkiError::Exists(_))));
    assert!(pki.renew(&member("a")).unwrap().certificate.ends_with("members/a/tls-2.crt"));
    assert_eq!(read(), before);
}

#[test]
fn a_renewed_certificate_keeps_the_hosts_and_the_id_unless_others_are_given() {
    let home = tempfile::tempdir().unwrap();
    let hosts = ["a.example", "10.0.0.1", "fd00::1"].map(str::to_owned).to_vec();
    let first = Applicant { hosts: hosts.clone(), member_id: Some(0xab), ..member("a:1") };
    let pki = PkiDirectory::init(&home.path().join("pki"), "c:d", false, &[first]).unwrap();
    let renewed = |it| read_key_file(&pki.renew(it).unwrap().certificate, x509::holder_of).unwrap();
    let same = Applicant { hosts: Vec::new(), ..member("a:1") };
    let other = member("a:1");
    assert_eq!(renewed(&same), (hosts, Some(0xab)));
    assert_eq!(renewed(&other), (other.hosts.clone(), Some(0xab)));
    assert_eq!(renewed(&same), (other.hosts.clone(), Some(0xab)));
    fs::write(home.path().join("pki/members/a:1/tls-4.crt"), "rubbish").unwrap();
    assert!(matches!(pki.renew(&same), Err(PkiError::Content { .. })));
}

#[test]
fn renewal_without_the_last_certificate_keeps_the_id_or_says_so() {
    let home = tempfile::tempdir().unwrap();
    let members = [Applicant { member_id: Some(0xab), ..member("a") }, member("b")];
    let pki = PkiDirectory::init(home.path(), "c", false, &members).unwrap();
    let remove = |name| fs::remove_file(home.path().join("members").join(name)).unwrap();
    let renewed = |applicant: &Applicant| {
        let Renewal { certificate, may_lack_id } = pki.renew(applicant).unwrap();
        (read_key_file(&certificate, x509::holder_of).unwrap().1, may_lack_id)
    };
    remove("a/tls.crt");
    assert_eq!(renewed(&member("a")), (Some(0xab), false));
    remove("a/tls-2.crt");
    remove("a/signing.crt");
    assert_eq!(renewed(&member("a")), (None, true));
    assert_eq!(renewed(&member("b")), (None, false));
    assert_eq!(renewed(&Applicant { member_id: Some(7), ..member("b") }), (Some(7), false));
    remove("b/tls-3.crt");
    assert_eq!(renewed(&member("b")), (None, true));
}

#[test]
fn a_refused_name_or_host_leaves_nothing_behind() {
    let home = tempfile::tempdir().unwrap();
    let with_port = Applicant { hosts: vec!["b:2380".to_owned()], ..member("b") };
    for bad in [member("../b"), member(""), member("a"), member("b\n"), with_port] {
        let made = PkiDirectory::init(&home.path().join("pki"), "c", false, &[member("a"), bad]);
        assert!(made.is_err());
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 0);
    }
}

#[test]
fn a_rotated_key_has_the_next_serial_and_the_old_one_can_be_revoked() {
    let home = tempfile::tempdir().unwrap();
    let path = &home.path().join("pki");
    let first = Applicant { member_id: Some(7), ..member("a") };
    PkiDirectory::init(path, "c", false, &[first]).unwrap();
    let pki = PkiDirectory::open(path).unwrap();
    let old = keys(path, &path.join("members/a/signing.crt"));
    pki.rotate(&member("a")).unwrap();
    let new = keys(path, &pki.rotate(&member("a")).unwrap());
    assert_eq!((new.claims().serial, new.claims().member_id), (3, Some(7)));
    let revocation = read_key_file(&pki.revoke("a", 1).unwrap(), KeyRevocation::from_pem).unwrap();
    let revoked = revocation.verify(&new.root).unwrap();
    assert!(revoked.covers(old.claims()) && !revoked.covers(new.claims()));
    assert!(pki.revoke("a", 4).is_err() && pki.rotate(&member("b")).is_err());
}

#[test]
fn root_file_gains_each_revocation_once_and_refuses_those_keys() {
    let home = tempfile::tempdir().unwrap();
    let path = &home.path().join("pki");
    let pki = PkiDirectory::init(path, "c", false, &[member("a"), member("b")]).unwrap();
    let root_file = &path.join("root.pub");
    let bare = fs::read_to_string(root_file).unwrap();
    let of = |name| keys(path, &path.join(format!("members/{name}/signing.crt")));
    let rotated = keys(path, &pki.rotate(&member("a")).unwrap());
    // Earlier releases wrote only the revocation's own file.
    pki.revoke("a", 1).unwrap();
    fs::write(root_file, &bare).unwrap();
    pki.revoke("a", 1).unwrap();
    pki.revoke("a", 1).unwrap();

    let [a, b] = ["a", "b"].map(of);
    let revoked = SigningError::Revoked { member: "a".into(), serial: 1 };
    assert_eq!(b.admit(&a.certificate), Err(revoked));
    b.admit(&rotated.certificate).unwrap();
    assert!(a.is_revoked && !b.is_revoked);
    assert_eq!([&a, &b].map(|it| it.revocations().count()), [0, 1]);
    assert_eq!([&a, &b].map(|it| b.root.revokes_key(it.key.public_key())), [true, false]);
    let elsewhere = MemberKeys::for_tests("d", "b", SignatureSuite::Ed25519).unwrap();
    assert_eq!(MemberKeys { root: b.root.clone(), ..elsewhere }.revocations().count(), 0);
    a.certificate.verify(&b.root.without_revocations()).unwrap();

    let text = fs::read_to_string(root_file).unwrap();
    let listed = RootPublicKey::from_pem(&format!("{text}{}", b.certificate.to_pem())).unwrap();
    assert!(!listed.revokes_key(b.key.public_key()), "a certificate alone revokes nothing");
    let other = RootKey::generate(RootAlgorithm::Ed25519).unwrap();
    let foreign = text.replace(&bare, &other.public_key().to_pem());
    assert_eq!(RootPublicKey::from_pem(&foreign), Err(SigningError::Untrusted("key revocation")));
    let forged = other.certify(a.claims().clone()).unwrap().to_pem();
    RootPublicKey::from_pem(&format!("{text}{forged}")).unwrap_err();

    fs::write(root_file, text + &" ".repeat(KEY_FILE_BYTES_MAX)).unwrap();
    pki.revoke("b", 1).unwrap();
    assert_eq!(read_root_file(root_file).unwrap().revocations().len(), 2);
}

#[test]
fn an_endless_key_file_is_refused() {
    let error = read_root_file(Path::new("/dev/zero")).unwrap_err();
    assert_eq!(error.to_string(), "/dev/zero: it has more than 33554432 bytes");
    let error = read_key_file(Path::new("/dev/zero"), SigningKey::from_pem).unwrap_err();
    assert_eq!(error.to_string(), "/dev/zero: it has more than 65536 bytes");
}

#[test]
fn proxy_certificate_names_no_user_also_when_it_is_renewed() {
    let home = tempfile::tempdir().unwrap();
    let pki = PkiDirectory::init(&home.path().join("pki"), "c", false, &[member("a")]).unwrap();
    let proxy = Applicant { role: HolderRole::Proxy, ..member("edge") };
    let first = pki.issue(&proxy).unwrap().join("tls.crt");
    assert!(first.ends_with("proxies/edge/tls.crt"));
    for path in [first, pki.renew(&proxy).unwrap().certificate] {
        let (_, pem) = x509_parser::pem::parse_x509_pem(&fs::read(path).unwrap()).unwrap();
        let certificate = pem.parse_x509().unwrap();
        assert_eq!(certificate.subject().to_string(), "OU=edge");
        assert!(!certificate.extended_key_usage().unwrap().unwrap().value.server_auth);
    }
}
