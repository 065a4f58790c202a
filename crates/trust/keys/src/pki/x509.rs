//! The X.509 authority and its certificates: ECDSA P-256, which every client has, or ML-DSA-65.

use std::{
    net::IpAddr,
    time::{Duration, SystemTime},
};

use crate::signing::sha256;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth},
    IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ML_DSA_65, PublicKeyData,
    SanType,
};
use x509_parser::{extensions::GeneralName, pem::parse_x509_pem};
use zeroize::Zeroizing;

use crate::pki::{Applicant, HolderRole, PkiError};

/// Certificates are valid from so long before they are made, since clocks differ.
const BACKDATING: Duration = Duration::from_hours(1);
const AUTHORITY_VALIDITY: Duration = Duration::from_hours(24 * 3650);

/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Debug)]
pub(crate) struct Authority(Issuer<'static, KeyPair>);

impl Authority {
    pub(crate) fn generate(
        cluster: &str,
        is_post_quantum: bool,
    ) -> Result<(Self, Certificate), PkiError> {
        let algorithm = if is_post_quantum { &PKCS_ML_DSA_65 } else { &PKCS_ECDSA_P256_SHA256 };
        let key = KeyPair::generate_for(algorithm)?;
        let params = authority_params(cluster, &key);
        let certificate = params.self_signed(&key)?;
        Ok((Self(Issuer::new(params, key)), certificate))
    }

    pub(crate) fn from_pem(cluster: &str, key: &str) -> Result<Self, rcgen::Error> {
        let key = KeyPair::from_pem(key)?;
        Ok(Self(Issuer::new(authority_params(cluster, &key), key)))
    }

    pub(crate) fn key_pem(&self) -> Zeroizing<String> {
        Zeroizing::new(self.0.key().serialize_pem())
    }

    /// A new key, of the authority's algorithm, and its certificate.
    pub(crate) fn issue(
        &self,
        cluster: &str,
        applicant: &Applicant,
    ) -> Result<(Zeroizing<String>, String), PkiError> {
        let mut params = params(&applicant.name, applicant.validity);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ClientAuth];
        params.use_authority_key_identifier_extension = true;
        params.is_ca = IsCa::ExplicitNoCa;
        if applicant.role != HolderRole::Client {
            params.extended_key_usages.push(ServerAuth);
            params.subject_alt_names =
                applicant.hosts.iter().map(|it| host(it)).collect::<Result<_, _>>()?;
        }
        params.subject_alt_names.push(SanType::URI(binding(cluster, applicant).try_into()?));
        let key = KeyPair::generate_for(self.0.key().algorithm())?;
        let certificate = params.signed_by(&key, &self.0)?;
        Ok((Zeroizing::new(key.serialize_pem()), certificate.pem()))
    }
}

/// The hosts of a certificate that [`Authority::issue`] made, and the member id that it binds.
pub(crate) fn holder_of(pem: &str) -> Result<(Vec<String>, Option<u64>), &'static str> {
    const UNREADABLE: &str = "it is not an X.509 certificate with alternative names";
    let (_, pem) = parse_x509_pem(pem.as_bytes()).map_err(|_| UNREADABLE)?;
    let certificate = pem.parse_x509().map_err(|_| UNREADABLE)?;
    let names = certificate.subject_alternative_name().ok().flatten().ok_or(UNREADABLE)?;
    let (mut hosts, mut member_id) = (Vec::new(), None);
    for name in &names.value.general_names {
        if let GeneralName::DNSName(host) = name {
            hosts.push((*host).to_owned());
        } else if let GeneralName::IPAddress(bytes) = name {
            let short = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let address = short.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            hosts.push(address.map_err(|_| UNREADABLE)?.to_string());
        } else if let GeneralName::URI(uri) = name
            && let Some(id) = uri.strip_prefix("urn:quorate:").and_then(|it| it.split(':').nth(3))
        {
            member_id = Some(u64::from_str_radix(id, 16).map_err(|_| UNREADABLE)?);
        }
    }
    Ok((hosts, member_id))
}

/// The subject follows from the key, so that two authorities of one cluster differ in it.
fn authority_params(cluster: &str, key: &KeyPair) -> CertificateParams {
    let [first, second, third, fourth, ..] = sha256(&[key.der_bytes()]);
    let name = format!("Quorate CA {:08x}", u32::from_be_bytes([first, second, third, fourth]));
    let mut params = params(&name, AUTHORITY_VALIDITY);
    params.distinguished_name.push(DnType::OrganizationName, cluster);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn params(common_name: &str, validity: Duration) -> CertificateParams {
    let (mut params, now) = (CertificateParams::default(), SystemTime::now());
    params.not_before = (now - BACKDATING).into();
    params.not_after = (now + validity.min(AUTHORITY_VALIDITY)).into();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

fn host(host: &str) -> Result<SanType, PkiError> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(address));
    }
    let is_label = |label: &str| {
        !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    if !host.strip_prefix("*.").unwrap_or(host).split('.').all(is_label) {
        return Err(PkiError::Host(host.to_owned()));
    }
    Ok(SanType::DnsName(host.try_into()?))
}

/// The URI that binds a certificate to its holder (`docs/formats/signing.md`).
fn binding(cluster: &str, applicant: &Applicant) -> String {
    let [cluster, name] = [cluster, &applicant.name].map(|it| utf8_percent_encode(it, ESCAPED));
    let id = applicant.member_id.map(|id| format!(":{id:x}")).unwrap_or_default();
    format!("urn:quorate:{}:{cluster}:{name}{id}", applicant.role.name())
}
