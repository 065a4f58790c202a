//! Revocation lists never fail open.

use std::fs;

use rcgen::{DnType, DnValue};

use super::{
    open,
    pki::{Party, Site, ca, pem, plain},
    shake,
};
use crate::{Tls, TlsConfig};

fn text(list: &[u8]) -> Vec<u8> {
    pem("X509 CRL", list).into_bytes()
}

#[test]
fn every_list_of_a_file_counts() {
    let root = Party::root("root");
    let other = Party::root("other");
    let ann = root.issue_version_1("ann", plain);
    let bob = root.issue("bob", plain);
    let empty = root.revoke(&[]);
    let new = root.revoke(&[&ann]);
    let foreign = other.revoke(&[&bob]);
    let edited = format!("\u{feff}{}0 more\n", pem("X509 CRL", &new)).replace('\n', "\r\n");
    let site = Site::new(&[&root, &other], Some(&empty));
    site.call(&[&ann]).unwrap();
    for file in [
        [text(&empty), text(&new)].concat(),
        [text(&new), text(&empty)].concat(),
        [&empty[..], &foreign, b"\n", &new].concat(),
        [empty.clone(), text(&new)].concat(),
        [text(&foreign), edited.into_bytes()].concat(),
        root.as_version_1(&new),
        text(&root.as_version_1(&new)),
    ] {
        site.replace("crl", file);
        site.assert_refuses(&[&ann], "Revoked");
        site.call(&[&bob]).unwrap();
    }
}

#[test]
fn issuer_matches_in_another_encoding() {
    let mut root = Party::root("root");
    let ann = root.issue("ann", plain);
    let name = DnValue::PrintableString("Root".try_into().unwrap());
    root.params.distinguished_name.push(DnType::CommonName, name);
    Site::new(&[&root], Some(&root.revoke(&[&ann]))).assert_refuses(&[&ann], "Revoked");
}

#[test]
fn revoked_certificate_is_refused_at_any_depth() {
    let root = Party::root("root");
    let upper = root.issue("upper", ca);
    let lower = upper.issue("lower", ca);
    let ann = lower.issue("ann", plain);
    let lists = [
        lower.revoke(&[&ann]),
        upper.revoke(&[&lower]),
        root.revoke(&[&upper]),
        root.revoke(&[&root]),
    ];
    for (trusted, chain) in [
        (&[&root][..], &[&ann, &lower, &upper][..]),
        (&[&root, &upper], &[&ann, &lower]),
        (&[&lower, &upper, &root], &[&ann]),
        (&[&ann, &lower, &upper, &root], &[&ann]),
    ] {
        let site = Site::new(trusted, Some(&root.revoke(&[])));
        site.call(chain).unwrap();
        for list in &lists {
            site.replace("crl", list);
            site.assert_refuses(chain, "Revoked");
        }
    }
}

#[test]
fn revoked_server_is_not_dialled() {
    let root = Party::root("root");
    let server = root.issue("server", plain);
    let site = Site::new(&[&root], Some(&root.revoke(&[&server])));
    let trusted_ca_file = Some(site.path("trusted"));
    let crl_file = Some(site.path("crl"));
    let client = open(TlsConfig { trusted_ca_file, crl_file, ..TlsConfig::default() });
    assert!(shake(&client, &open(site.client(&[&server]))).unwrap_err().contains("Revoked"));
}

#[test]
fn unusable_list_refuses_everybody_until_it_is_mended() {
    let root = Party::root("root");
    let ann = root.issue("ann", plain);
    let good = root.revoke(&[]);
    let site = Site::new(&[&root], Some(&good));
    let cut = |list: &[u8]| list[..list.len() - 30].to_vec();
    for file in [
        None,
        Some(Vec::new()),
        Some(b"garbage".to_vec()),
        Some(cut(&good)),
        Some([good.clone(), cut(&good)].concat()),
        Some([text(&good), cut(&text(&good))].concat()),
        Some([text(&good), good.clone()].concat()),
        Some([text(&good).trim_ascii_end(), &text(&good)].concat()),
        Some([text(&good), pem("CRL", &good).into_bytes()].concat()),
        Some(text(&[good.clone(), good.clone()].concat())),
        Some(Party::root("root").revoke(&[])),
    ] {
        match &file {
            Some(file) => site.replace("crl", file),
            None => fs::remove_file(site.path("crl")).map(|()| site.let_interval_pass()).unwrap(),
        }
        assert!(site.server.health().is_crl_unusable, "{file:?}");
        site.assert_refuses(&[&ann], "revocation list cannot be used");
        site.replace("crl", &good);
        assert!(!site.server.health().is_crl_unusable);
        site.call(&[&ann]).unwrap();
    }
    site.replace("crl", "garbage");
    let at_start = Tls::open(site.server.config.clone()).unwrap_err().to_string();
    assert!(at_start.contains("no certificate revocation list"), "{at_start}");
}

#[test]
fn open_connections_are_judged_by_the_last_usable_list() {
    let root = Party::root("root");
    let middle = root.issue("middle", ca);
    let ann = root.issue("ann", plain);
    let bob = middle.issue("bob", plain);
    let site = Site::new(&[&root, &middle], Some(&root.revoke(&[])));
    let revoked = || [&ann, &bob].map(|it| site.server.is_revoked(&[it.der.clone().into()]));
    assert_eq!(revoked(), [false, false]);
    site.replace("crl", root.revoke(&[&ann]));
    assert_eq!(revoked(), [true, false]);
    site.replace("crl", "no list");
    assert_eq!(revoked(), [true, false]);
    site.replace("crl", root.revoke(&[&middle]));
    assert_eq!(revoked(), [false, true]);
}
