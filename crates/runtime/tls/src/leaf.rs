//! Leaf certificates that Go and OpenSSL accept and `webpki` does not: X.509 version 1 or 2,
//! `CA:TRUE`, unique identifiers, critical certificate policies.
//!
//! There is no second path validation for them. `webpki` gets a copy without those parts, none of
//! which restricts a leaf, and validates it like any other: issuers, names, constraints, validity.
//! Only the bytes under the issuer's signature are the original's ([`OverOriginal`]). The copy has
//! no basic constraints, so it can never act as an issuer.

use rustls::{
    CertificateError,
    pki_types::{
        AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
    },
};
use x509_parser::{
    certificate::X509Certificate, oid_registry::OID_X509_EXT_CERTIFICATE_POLICIES,
    x509::X509Version,
};

use crate::{
    certificate::parse,
    der::{SEQUENCE, children, wrap},
};

// Tags in a `TBSCertificate`. Source: RFC 5280, section 4.1.
const VERSION: u8 = 0xa0;
const ISSUER_UNIQUE_ID: u8 = 0x81;
const SUBJECT_UNIQUE_ID: u8 = 0x82;
const EXTENSIONS: u8 = 0xa3;

const VERSION_3: &[u8] = &[VERSION, 3, 2, 1, 2];
/// Basic constraints and certificate policies, as encoded object identifiers.
const OMITTED_EXTENSIONS: [&[u8]; 2] = [&[6, 3, 0x55, 0x1d, 19], &[6, 3, 0x55, 0x1d, 32]];

/// A leaf certificate in a form that `webpki` accepts.
pub(crate) struct Leaf<'a> {
    pub(crate) der: CertificateDer<'a>,
    /// The `TBSCertificate` of the copy and that of the original; `None` if `der` is the original.
    rewritten: Option<(Vec<u8>, &'a [u8])>,
}

impl<'a> Leaf<'a> {
    pub(crate) fn new(original: &'a [u8]) -> Result<Self, CertificateError> {
        let parsed = parse(original)?;
        if parsed.version() != X509Version::V3 && !parsed.extensions().is_empty() {
            return Err(CertificateError::BadEncoding);
        }
        if needs_copy(&parsed) {
            Self::copy(original).ok_or(CertificateError::BadEncoding)
        } else {
            Ok(Self { der: original.into(), rewritten: None })
        }
    }

    /// `algorithms`, made to check this leaf's signature over the bytes that its issuer signed.
    pub(crate) fn algorithms(
        &self,
        algorithms: &[&'static dyn SignatureVerificationAlgorithm],
    ) -> Vec<OverOriginal<'_>> {
        let rewritten = self.rewritten.as_ref().map(|(copy, original)| (&**copy, *original));
        algorithms.iter().map(|&inner| OverOriginal { inner, rewritten }).collect()
    }

    fn copy(original: &'a [u8]) -> Option<Self> {
        let [signed, algorithm, signature] = children(original)?.try_into().ok()?;
        let mut fields = VERSION_3.to_vec();
        for field in children(signed)? {
            match *field.first()? {
                VERSION | ISSUER_UNIQUE_ID | SUBJECT_UNIQUE_ID => {}
                EXTENSIONS => fields.extend(kept_extensions(field)?),
                _ => fields.extend(field),
            }
        }
        let copy = wrap(SEQUENCE, &[&fields]);
        let der = wrap(SEQUENCE, &[&copy, algorithm, signature]).into();
        Some(Self { der, rewritten: Some((copy, signed)) })
    }
}

fn needs_copy(leaf: &X509Certificate<'_>) -> bool {
    let mut critical = leaf.extensions().iter().filter(|extension| extension.critical);
    matches!(leaf.version(), X509Version::V1 | X509Version::V2)
        || leaf.is_ca()
        || leaf.issuer_uid.is_some()
        || leaf.subject_uid.is_some()
        || critical.any(|extension| extension.oid == OID_X509_EXT_CERTIFICATE_POLICIES)
}

fn kept_extensions(field: &[u8]) -> Option<Vec<u8>> {
    let [list] = children(field)?.try_into().ok()?;
    let mut kept = Vec::new();
    for extension in children(list)? {
        if !OMITTED_EXTENSIONS.contains(children(extension)?.first()?) {
            kept.push(extension);
        }
    }
    Some(wrap(EXTENSIONS, &[&wrap(SEQUENCE, &kept)]))
}

/// A signature algorithm that verifies the original when it is asked about the copy.
#[derive(Debug)]
pub(crate) struct OverOriginal<'a> {
    inner: &'static dyn SignatureVerificationAlgorithm,
    rewritten: Option<(&'a [u8], &'a [u8])>,
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let original = self.rewritten.filter(|(copy, _)| *copy == message);
        let message = original.map_or(message, |(_, original)| original);
        self.inner.verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}
