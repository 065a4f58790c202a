//! Certificate revocation lists (RFC 5280, section 5), version 1 and 2.
//!
//! Every list of the file counts, whatever its dates, number or scope: an entry can only refuse a
//! certificate. A file is read completely or not at all, since a skipped part could admit a revoked
//! one.

use std::{
    collections::{HashMap, HashSet},
    path::Path,
};

use rustls::pki_types::{
    SubjectPublicKeyInfoDer,
    pem::{PemObject, SectionKind},
};
use webpki::RawPublicKeyEntity;
use x509_parser::{
    certificate::X509Certificate, oid_registry::OID_X509_EXT_ISSUER, parse_x509_crl,
    revocation_list::CertificateRevocationList, x509::X509Name,
};

use crate::{
    certificate::{Algorithms, signing_algorithms},
    der::SEQUENCE,
    keys,
    validity::{DatedItem, DatedKind},
};

/// The attributes of a name, normalised across encodings.
type Issuer = Vec<(Vec<u8>, Vec<u8>)>;
/// Big-endian, without leading zeros.
type Serial = Vec<u8>;

/// The lists of one file.
#[derive(Debug, Default)]
pub(crate) struct Revocations {
    lists: Vec<Vec<u8>>,
    by_issuer: HashMap<Issuer, HashSet<Serial>>,
    /// The entries of indirect lists, which count for every issuer.
    indirect: HashSet<Serial>,
}

impl Revocations {
    /// Reads any number of lists in DER, then any number in PEM; at least one.
    pub(crate) fn parse(file: &[u8]) -> Result<Self, String> {
        let mut all = Self::default();
        let mut rest = file;
        // A signed list has more than 127 bytes, and no UTF-8 text begins like its length.
        while let [SEQUENCE, 0x81..=0x84, ..] = rest {
            rest = all.add(rest)?.trim_ascii_start();
        }
        for list in pem_lists(rest)? {
            if !all.add(&list)?.is_empty() {
                return Err("a PEM section holds more than a revocation list".to_owned());
            }
        }
        if all.lists.is_empty() {
            return Err("no certificate revocation list in it".to_owned());
        }
        Ok(all)
    }

    pub(crate) fn contains(&self, certificate: &X509Certificate<'_>) -> bool {
        let serial = certificate.serial.to_bytes_be();
        let listed = self.by_issuer.get(&issuer(certificate.issuer()));
        self.indirect.contains(&serial) || listed.is_some_and(|listed| listed.contains(&serial))
    }

    /// The lists that name their next update.
    pub(crate) fn dated(&self, path: &Path) -> Vec<DatedItem> {
        let lists = self.lists.iter().filter_map(|list| parse_x509_crl(list).ok());
        let dated = lists.filter_map(|(_, list)| {
            Some(DatedItem {
                kind: DatedKind::Revocations,
                path: path.to_owned(),
                name: list.issuer().to_string(),
                not_before: list.last_update().timestamp(),
                not_after: list.next_update()?.timestamp(),
            })
        });
        dated.collect()
    }

    /// Finds damage that leaves a list well-formed: one that names a trusted CA as its
    /// issuer must have that CA's signature. Lists signed with SHA-1 cannot be checked.
    pub(crate) fn check_signatures(
        &self,
        trusted: &[X509Certificate<'_>],
        algorithms: Algorithms,
    ) -> Result<(), String> {
        for (_, list) in self.lists.iter().filter_map(|list| parse_x509_crl(list).ok()) {
            let named = trusted.iter().filter(|it| it.subject().as_raw() == list.issuer().as_raw());
            let can_check = named.clone().next().is_some()
                && signing_algorithms(list.as_raw(), algorithms).next().is_some();
            if can_check && !named.clone().any(|signer| has_signed(signer, &list, algorithms)) {
                let issuer = list.issuer().to_string();
                return Err(format!("the list of {issuer:?} lacks that CA's signature"));
            }
        }
        Ok(())
    }

    /// Adds the list that `der` begins with, and returns what follows it.
    fn add<'a>(&mut self, der: &'a [u8]) -> Result<&'a [u8], String> {
        let (rest, list) = parse_x509_crl(der)
            .map_err(|_| format!("revocation list {} is malformed", self.lists.len() + 1))?;
        let is_indirect = list
            .iter_revoked_certificates()
            .any(|entry| entry.find_extension(&OID_X509_EXT_ISSUER).is_some());
        let listed = if is_indirect {
            &mut self.indirect
        } else {
            self.by_issuer.entry(issuer(list.issuer())).or_default()
        };
        listed.extend(list.iter_revoked_certificates().map(|entry| entry.serial().to_bytes_be()));
        self.lists.push(list.as_raw().to_vec());
        Ok(rest)
    }
}

/// The PEM reader skips what it does not recognise, so every marker has to be accounted for.
fn pem_lists(file: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let text = keys::text(file);
    let is_binary = text.chars().any(|it| it.is_control() && !it.is_whitespace());
    let sections = <(SectionKind, Vec<u8>)>::pem_slice_iter(text.as_bytes());
    let sections = sections.collect::<Result<Vec<_>, _>>().ok().filter(|sections| {
        let markers = ["--BEGIN", "--END"].map(|marker| text.matches(marker).count());
        !is_binary && markers == [sections.len(); 2]
    });
    let sections = sections.ok_or("a part of it is neither a revocation list nor plain text")?;
    Ok(sections.into_iter().filter(|(kind, _)| *kind == SectionKind::Crl).map(|it| it.1).collect())
}

/// Ignores string types, case, spaces and order (RFC 5280, section 7.1, and then some): a name that
/// matches too often refuses more, never less.
fn issuer(name: &X509Name<'_>) -> Issuer {
    let attributes = name.iter_attributes().map(|attribute| {
        let letters = attribute.as_slice().iter().filter(|byte| byte.is_ascii_graphic());
        (attribute.attr_type().as_bytes().to_vec(), letters.map(u8::to_ascii_lowercase).collect())
    });
    let mut attributes: Issuer = attributes.collect();
    attributes.sort_unstable();
    attributes
}

fn has_signed(
    signer: &X509Certificate<'_>,
    list: &CertificateRevocationList<'_>,
    algorithms: Algorithms,
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(signer.public_key().raw);
    let message = list.tbs_cert_list.as_ref();
    let signature = &*list.signature_value.data;
    RawPublicKeyEntity::try_from(&key).is_ok_and(|key| {
        signing_algorithms(list.as_raw(), algorithms)
            .any(|algorithm| key.verify_signature(algorithm, message, signature).is_ok())
    })
}
