//! Which chains are accepted, and which cause a refusal names.

use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, ExtendedKeyUsagePurpose as Usage,
    GeneralSubtree, IsCa, KeyUsagePurpose, NameConstraints,
};
use rustls::pki_types::UnixTime;

use super::{
    open,
    pki::{Party, Site, WeakKey, ca, expired, plain},
    shake,
};
use crate::{
    Policy, TlsConfig, TlsVersion,
    certificate::Purpose,
    der::{SEQUENCE, wrap},
};

fn critical(oid: &'static [u64], content: Vec<u8>) -> impl FnOnce(&mut CertificateParams) {
    let mut extension = CustomExtension::from_oid_content(oid, content);
    extension.set_criticality(true);
    |params| params.custom_extensions.push(extension)
}

fn used_for(usage: Usage) -> impl FnOnce(&mut CertificateParams) {
    |params| params.extended_key_usages.push(usage)
}

/// A CA with one more property.
fn ca_and(more: impl FnOnce(&mut CertificateParams)) -> impl FnOnce(&mut CertificateParams) {
    |params| {
        ca(params);
        more(params);
    }
}

/// One leaf of each kind that reaches `webpki` as a copy, and an ordinary one.
fn leaves(issuer: &Party) -> [Party; 4] {
    let any_policy = wrap(SEQUENCE, &[&wrap(SEQUENCE, &[&[6, 4, 0x55, 0x1d, 32, 0]])]);
    [
        issuer.issue_version_1("version 1", plain),
        issuer.issue("CA:TRUE", ca),
        issuer.issue("policies", critical(&[2, 5, 29, 32], any_policy)),
        issuer.issue("ordinary", plain),
    ]
}

#[test]
fn leaves_that_go_accepts_are_accepted_in_both_tls_versions() {
    let root = Party::root("root");
    let middle = root.issue("middle", ca);
    let site = Site::new(&[&root], None);
    for issuer in [&root, &middle] {
        let any_usage = issuer.issue("any usage", used_for(Usage::Any));
        for leaf in leaves(issuer).iter().chain([&any_usage]) {
            for version in [TlsVersion::Tls12, TlsVersion::Tls13] {
                let policy = Policy { version_max: Some(version), ..Policy::default() };
                let client = open(TlsConfig { policy, ..site.client(&[leaf, issuer]) });
                shake(&client, &site.server).unwrap();
            }
        }
    }
}

#[test]
fn servers_may_present_the_same_leaves_but_need_their_name() {
    let root = Party::root("root");
    let site = Site::new(&[&root], None);
    let trusted_ca_file = Some(site.path("trusted"));
    let client = open(TlsConfig { trusted_ca_file, ..TlsConfig::default() });
    let dial = |leaf: &Party| shake(&client, &open(site.client(&[leaf])));
    let [nameless, others @ ..] = leaves(&root);
    assert!(dial(&nameless).unwrap_err().contains("not valid for name"));
    for leaf in others.iter().chain([&root.issue("any usage", used_for(Usage::Any))]) {
        dial(leaf).unwrap();
    }
    let for_clients = root.issue("client", used_for(Usage::ClientAuth));
    assert!(dial(&for_clients).unwrap_err().contains("serverAuth"));
}

#[test]
fn leaf_of_the_wrong_signer_is_refused() {
    let site = Site::new(&[&Party::root("root")], None);
    let namesake = Party::root("root");
    let other = Party::root("other");
    for leaf in leaves(&namesake) {
        site.assert_refuses(&[&leaf], "BadSignature");
        site.call(&[&leaf, &namesake]).unwrap_err();
    }
    for leaf in leaves(&other) {
        site.assert_refuses(&[&leaf, &other], "UnknownIssuer");
    }
}

#[test]
fn leaf_with_any_changed_byte_is_refused() {
    let root = Party::root("root");
    let site = Site::new(&[&root], None);
    let trust = &site.server.state.lock().sides.verifier.clone().trust;
    let verify = |der: Vec<u8>| trust.verify(&der.into(), &[], UnixTime::now(), Purpose::Client);
    for leaf in leaves(&root) {
        verify(leaf.der.clone()).unwrap();
        for at in 0..leaf.der.len() {
            let mut changed = leaf.der.clone();
            changed[at] ^= 1;
            assert!(verify(changed).is_err(), "byte {at}");
        }
    }
}

#[test]
fn expired_certificate_is_refused_at_any_depth() {
    let root = Party::root("root");
    let old_root = Party::new("old", None, ca_and(expired));
    let old_middle = root.issue("middle", ca_and(expired));
    let site = Site::new(&[&root, &old_root], None);
    site.assert_refuses(&[&root.issue_version_1("ann", expired)], "expired");
    site.assert_refuses(&[&root.issue("ann", ca_and(expired))], "expired");
    for issuer in [&old_middle, &old_root] {
        for leaf in leaves(issuer) {
            site.assert_refuses(&[&leaf, issuer], "expired");
        }
    }
}

#[test]
fn only_cas_issue() {
    let root = Party::root("root");
    let site = Site::new(&[&root], None);
    let only_signs = |params: &mut CertificateParams| {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    };
    for (issuer, cause) in [
        (root.issue("leaf", plain), "not a CA"),
        (root.issue_version_1("leaf", plain), "version 3"),
        (root.issue("signer", ca_and(only_signs)), "keyCertSign"),
        (root.issue("servers", ca_and(used_for(Usage::ServerAuth))), "clientAuth"),
    ] {
        for leaf in leaves(&issuer) {
            site.assert_refuses(&[&leaf, &issuer], cause);
        }
    }
}

#[test]
fn empty_usage_restricts_nothing() {
    let key_usage = critical(&[2, 5, 29, 15], vec![3, 1, 0]);
    let extended_key_usage = critical(&[2, 5, 29, 37], vec![SEQUENCE, 0]);
    for adjust in [key_usage, extended_key_usage] {
        let root = Party::new("root", None, ca_and(adjust));
        Site::new(&[&root], None).call(&[&root.issue("ann", plain)]).unwrap();
    }
}

#[test]
fn constraints_of_the_trusted_ca_hold() {
    let root = Party::new("root", None, |params| {
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("example".to_owned())],
            excluded_subtrees: Vec::new(),
        });
    });
    let site = Site::new(&[&root], None);
    let [nameless, outside @ ..] = leaves(&root);
    site.call(&[&nameless]).unwrap();
    for leaf in outside {
        site.assert_refuses(&[&leaf], "NameConstraintViolation");
    }
    let middle = root.issue("middle", ca_and(|params| params.subject_alt_names.clear()));
    site.assert_refuses(&[&middle.issue_version_1("ann", plain), &middle], "length");
}

#[test]
fn ca_of_version_1_issues_from_the_trusted_file() {
    let root = Party::root("root");
    let root = Party { der: root.as_version_1(&root.der), ..root };
    let site = Site::new(&[&root], None);
    for leaf in leaves(&root) {
        site.call(&[&leaf]).unwrap();
    }
}

#[test]
fn pinned_leaf_vouches_only_for_itself() {
    let away = Party::root("away");
    let pinned = away.issue("pinned", plain);
    let old = away.issue("old", expired);
    let first = away.issue_version_1("first", plain);
    let server = away.issue("server", used_for(Usage::ServerAuth));
    let site = Site::new(&[&pinned, &old, &first, &server], None);
    site.call(&[&pinned]).unwrap();
    site.call(&[&first]).unwrap();
    site.assert_refuses(&[&old], "expired");
    site.assert_refuses(&[&server], "clientAuth");
    site.assert_refuses(&[&away.issue("pinned", plain), &away], "UnknownIssuer");
    site.assert_refuses(&[&pinned.issue("root", plain)], "not a CA");
}

#[test]
fn unsafe_certificate_is_refused_by_its_cause() {
    let root = Party::root("root");
    let site = Site::new(&[&root], None);
    let weak = root.issue("weak", ca);
    let der = weak.params.signed_by(&WeakKey::new(), &root.issuer()).unwrap().der().to_vec();
    let odd = root.issue("odd", ca_and(critical(&[1, 2, 3, 4], vec![5, 0])));
    for (party, cause) in [
        (Party { der, ..weak }, "RSA key of 1024 bits"),
        (odd, "unknown critical extension 1.2.3.4"),
    ] {
        let own = crate::Tls::open(site.client(&[&party])).unwrap_err().to_string();
        let trust = &site.server.state.lock().sides.verifier.clone().trust;
        let shown = trust.verify(&party.der.clone().into(), &[], UnixTime::now(), Purpose::Client);
        assert!(own.contains(cause) && shown.unwrap_err().to_string().contains(cause), "{own}");
        let leaf = party.issue("ann", plain);
        site.assert_refuses(&[&leaf, &party], cause);
        Site::new(&[&party], None).assert_refuses(&[&leaf], cause);
    }
}
