//! The X.509 CA and its certificates: ECDSA P-256, which every client has, or ML-DSA-65.

use std::{
    net::IpAddr,
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use crate::signing::sha256;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth},
    IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ML_DSA_65, PublicKeyData,
    SanType, SerialNumber,
};
use x509_parser::{extensions::GeneralName, parse_x509_certificate, pem::parse_x509_pem};
use zeroize::Zeroizing;

use crate::pki::{Applicant, HolderRole, PkiError};

/// Certificates are valid from so long before they are made, since clocks differ.
const BACKDATING: Duration = Duration::from_hours(1);
pub(crate) const CA_VALIDITY: Duration = Duration::from_hours(24 * 3650);

/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Debug)]
pub(crate) struct Ca {
    issuer: Issuer<'static, KeyPair>,
    /// The end of its last certificate.
    expiry: SystemTime,
}

impl Ca {
    pub(crate) fn generate(
        cluster: &str,
        is_post_quantum: bool,
    ) -> Result<(Self, Certificate), PkiError> {
        let algorithm = if is_post_quantum { &PKCS_ML_DSA_65 } else { &PKCS_ECDSA_P256_SHA256 };
        let mut ca = Self::new(cluster, KeyPair::generate_for(algorithm)?, UNIX_EPOCH);
        let certificate = ca.certify_itself(cluster, CA_VALIDITY)?;
        Ok((ca, certificate))
    }

    /// The CA of `certificate`, which is in DER and comes from `file`, with its `key`.
    pub(crate) fn open(
        cluster: &str,
        key: &str,
        certificate: &[u8],
        file: &Path,
    ) -> Result<Self, String> {
        let key = KeyPair::from_pem(key).map_err(|error| error.to_string())?;
        let certificate = parse_x509_certificate(certificate).ok().map(|(_, parsed)| parsed);
        let own =
            certificate.filter(|it| *it.public_key().subject_public_key.data == *key.der_bytes());
        let own = own.ok_or_else(|| {
            let file = file.display();
            format!(
                "it is not the key of the CA in {file}; put back the ca.key that was made with it"
            )
        })?;
        let seconds = own.validity().not_after.timestamp().try_into().unwrap_or_default();
        Ok(Self::new(cluster, key, UNIX_EPOCH + Duration::from_secs(seconds)))
    }

    fn new(cluster: &str, key: KeyPair, expiry: SystemTime) -> Self {
        Self { issuer: Issuer::new(ca_params(cluster, &key, expiry), key), expiry }
    }

    /// A new certificate for the same key and subject.
    pub(crate) fn certify_itself(
        &mut self,
        cluster: &str,
        validity: Duration,
    ) -> Result<Certificate, PkiError> {
        let expiry = SystemTime::now() + validity;
        let mut params = ca_params(cluster, self.issuer.key(), expiry);
        // The default follows from the key, and RFC 5280 4.1.2.2 forbids using one twice.
        let mut serial = [0; 16];
        crate::entropy::fill(&mut serial).map_err(PkiError::Random)?;
        params.serial_number = Some(SerialNumber::from_slice(&serial));
        let certificate = params.self_signed(self.issuer.key())?;
        self.expiry = expiry;
        Ok(certificate)
    }

    pub(crate) fn time_left(&self) -> Duration {
        self.expiry.duration_since(SystemTime::now()).unwrap_or_default()
    }

    pub(crate) fn key_pem(&self) -> Zeroizing<String> {
        Zeroizing::new(self.issuer.key().serialize_pem())
    }

    /// A new key, of the CA's algorithm, and its certificate, which ends with the
    /// CA at the latest.
    pub(crate) fn issue(
        &self,
        cluster: &str,
        applicant: &Applicant,
    ) -> Result<(Zeroizing<String>, String), PkiError> {
        if self.time_left().is_zero() {
            return Err(PkiError::CaExpired);
        }
        let wanted = SystemTime::now() + applicant.validity.min(CA_VALIDITY);
        let mut params = params(&applicant.name, wanted.min(self.expiry));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ClientAuth];
        params.use_authority_key_identifier_extension = true;
        params.is_ca = IsCa::ExplicitNoCa;
        if applicant.role == HolderRole::Proxy {
            params.distinguished_name.remove(DnType::CommonName);
            params.distinguished_name.push(DnType::OrganizationalUnitName, &applicant.name);
        }
        if applicant.role.is_server() {
            params.extended_key_usages.push(ServerAuth);
            params.subject_alt_names =
                applicant.hosts.iter().map(|it| host(it)).collect::<Result<_, _>>()?;
        }
        params.subject_alt_names.push(SanType::URI(binding(cluster, applicant).try_into()?));
        let key = KeyPair::generate_for(self.issuer.key().algorithm())?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok((Zeroizing::new(key.serialize_pem()), certificate.pem()))
    }
}

/// The hosts of a certificate that [`Ca::issue`] made, and the member id that it binds.
pub(crate) fn holder_of(pem: &str) -> Result<(Vec<String>, Option<u64>), &'static str> {
    const UNREADABLE: &str = "it is not an X.509 certificate with alternative names";
    let (_, pem) = parse_x509_pem(pem.as_bytes()).map_err(|_| UNREADABLE)?;
    let certificate = pem.parse_x509().map_err(|_| UNREADABLE)?;
    let names = certificate.subject_alternative_name().ok().flatten().ok_or(UNREADABLE)?;
    let mut hosts = Vec::new();
    let mut member_id = None;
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

/// The subject follows from the key, so that two CAs of one cluster differ in it.
fn ca_params(cluster: &str, key: &KeyPair, expiry: SystemTime) -> CertificateParams {
    let [first, second, third, fourth, ..] = sha256(&[key.der_bytes()]);
    let name = format!("Quorate CA {:08x}", u32::from_be_bytes([first, second, third, fourth]));
    let mut params = params(&name, expiry);
    params.distinguished_name.push(DnType::OrganizationName, cluster);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn params(common_name: &str, expiry: SystemTime) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = (SystemTime::now() - BACKDATING).into();
    params.not_after = expiry.into();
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
    let id = applicant.member_id.map_or_default(|id| format!(":{id:x}"));
    format!("urn:quorate:{}:{cluster}:{name}{id}", applicant.role.name())
}
