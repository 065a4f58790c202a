//! Whether a presented chain leads to a trusted certificate, by the rules of Go's `crypto/x509`.
//!
//! `webpki` builds the path and checks signatures and name constraints. It takes a trust anchor as
//! a bare key, so the trusted certificate's own validity, usage and basic constraints are checked
//! here: a pinned leaf vouches for itself and for nothing that it signs.

use std::{cell::RefCell, iter, ptr, sync::Arc};

use rustls::{
    CertificateError, DistinguishedName,
    pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime},
};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, VerifiedPath};
use x509_parser::certificate::X509Certificate;

use crate::{
    certificate::{self, Algorithms, Purpose, parse, refusal},
    leaf::Leaf,
    revocation::Revocations,
};

/// The trusted certificates: CAs, and leaves that are pinned.
#[derive(Debug, Default)]
pub(crate) struct Trusted {
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    /// One for each certificate, in the same order.
    anchors: Vec<TrustAnchor<'static>>,
    /// The issuers that a client is asked for.
    pub(crate) hints: Vec<DistinguishedName>,
}

impl Trusted {
    pub(crate) fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Self, String> {
        let mut trusted = Self::default();
        for (number, certificate) in (1..).zip(certificates) {
            trusted.add(certificate).ok_or_else(|| format!("certificate {number} is malformed"))?;
        }
        Ok(trusted)
    }

    /// The system's CAs, without those that cannot be read.
    pub(crate) fn of_the_system() -> Self {
        let mut trusted = Self::default();
        for certificate in rustls_native_certs::load_native_certs().certs {
            let _ = trusted.add(certificate);
        }
        trusted
    }

    fn add(&mut self, der: CertificateDer<'static>) -> Option<()> {
        let parsed = parse(&der).ok()?;
        let anchor = webpki::anchor_from_trusted_cert(&der).ok()?;
        self.anchors.push(anchor.to_owned());
        self.hints.push(parsed.subject().as_raw().to_vec().into());
        // A client picks its certificate by the issuer's name.
        if !parsed.is_ca() && parsed.issuer() != parsed.subject() {
            self.hints.push(parsed.issuer().as_raw().to_vec().into());
        }
        self.certificates.push(der);
        Some(())
    }

    fn parsed(&self) -> Vec<X509Certificate<'_>> {
        self.certificates.iter().filter_map(|der| parse(der).ok()).collect()
    }
}

/// The trusted certificates and the revocations, as of one reading of their files.
#[derive(Debug)]
pub(crate) struct Trust {
    pub(crate) trusted: Arc<Trusted>,
    /// An error refuses every certificate.
    revocations: Result<Option<Arc<Revocations>>, String>,
    /// The positions of the trusted certificates that are revoked.
    revoked: Vec<usize>,
    algorithms: Algorithms,
}

impl Trust {
    pub(crate) fn new(
        trusted: Arc<Trusted>,
        mut revocations: Result<Option<Arc<Revocations>>, String>,
        algorithms: Algorithms,
    ) -> Self {
        let mut revoked = Vec::new();
        if let Ok(Some(lists)) = revocations.clone() {
            let parsed = trusted.parsed();
            revoked = revoked_among(&parsed, &lists);
            revocations = lists.check_signatures(&parsed, algorithms).and(revocations);
        }
        Self { trusted, revocations, revoked, algorithms }
    }

    /// The reason that every certificate is refused, if any.
    pub(crate) fn unusable_revocations(&self) -> Option<&str> {
        self.revocations.as_ref().err().map(String::as_str)
    }

    /// Refuses a chain with a revoked certificate, whether a path needs that one or not.
    pub(crate) fn check_revocations(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), CertificateError> {
        let unusable = |cause| refusal(format!("the revocation list cannot be used: {cause}"));
        let Some(lists) = self.revocations.as_ref().map_err(unusable)? else { return Ok(()) };
        for der in iter::once(&**leaf).chain(intermediates.iter().map(|der| &**der)) {
            if lists.contains(&parse(der)?) {
                return Err(CertificateError::Revoked);
            }
        }
        Ok(())
    }

    /// Whether a chain that was verified earlier is revoked, whatever its dates are now.
    pub(crate) fn is_revoked(&self, chain: &[CertificateDer<'_>]) -> bool {
        let Ok(Some(lists)) = &self.revocations else { return false };
        let trusted = if self.revoked.is_empty() { Vec::new() } else { self.trusted.parsed() };
        let mut chain = chain.iter().filter_map(|der| parse(der).ok());
        chain.any(|it| lists.contains(&it) || is_orphaned(&it, &trusted, &self.revoked))
    }

    /// Checks everything but the leaf's names.
    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        purpose: Purpose,
    ) -> Result<(), CertificateError> {
        self.check_revocations(leaf, intermediates)?;
        certificate::check(&parse(leaf)?, now, purpose, self.algorithms)?;
        if let Some(pinned) = self.trusted.certificates.iter().position(|der| **der == **leaf) {
            return self.check_not_revoked(pinned);
        }
        let accepted = Leaf::new(leaf)?;
        let algorithms = accepted.algorithms(self.algorithms);
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            algorithms.iter().map(|algorithm| algorithm as _).collect();
        // `webpki` tries other paths after an error, and cannot carry this crate's error.
        let objection = RefCell::new(None);
        let check_path = |path: &VerifiedPath<'_>| {
            self.check_issuers(path, now, purpose).map_err(|error| {
                objection.replace(Some(error));
                webpki::Error::UnknownIssuer
            })
        };
        let verified = EndEntityCert::try_from(&accepted.der).and_then(|end| {
            let anchors = &self.trusted.anchors;
            let usage = CheckedWithThePath;
            let check = Some(&check_path as _);
            end.verify_for_usage(&algorithms, anchors, intermediates, now, usage, None, check)
                .map(drop)
        });
        verified.map_err(|error| {
            let weakness = || self.weakness(leaf, intermediates).map(refusal);
            objection.take().or_else(weakness).unwrap_or_else(|| translated(error))
        })
    }

    fn check_issuers(
        &self,
        path: &VerifiedPath<'_>,
        now: UnixTime,
        purpose: Purpose,
    ) -> Result<(), CertificateError> {
        let Trusted { certificates, anchors, .. } = &*self.trusted;
        let mut trusted = anchors.iter().zip(certificates).enumerate();
        let (position, (_, root)) = trusted
            .find(|(_, (anchor, _))| ptr::addr_eq(*anchor, path.anchor()))
            .ok_or(CertificateError::UnknownIssuer)?;
        self.check_not_revoked(position)?;
        let intermediates: Vec<_> =
            path.intermediate_certificates().map(webpki::Cert::der).collect();
        let issuers = intermediates.iter().map(|der| &**der).chain([&**root]);
        for (depth, der) in issuers.enumerate() {
            let issuer = parse(der)?;
            certificate::check_issuer(&issuer, depth)?;
            certificate::check(&issuer, now, purpose, self.algorithms)?;
        }
        Ok(())
    }

    fn check_not_revoked(&self, trusted: usize) -> Result<(), CertificateError> {
        if self.revoked.contains(&trusted) { Err(CertificateError::Revoked) } else { Ok(()) }
    }

    /// Explains a failed path by a weak key or signature in it, which `webpki` calls a bad
    /// signature.
    fn weakness(&self, leaf: &[u8], intermediates: &[CertificateDer<'_>]) -> Option<String> {
        let presented = iter::once(leaf).chain(intermediates.iter().map(|der| &**der));
        let presented: Vec<_> = presented.filter_map(|der| parse(der).ok()).collect();
        let mut issued = presented.iter().filter(|it| it.issuer() != it.subject());
        let trusted = self.trusted.certificates.iter().zip(&self.trusted.anchors);
        let issuers = trusted.filter(|(_, anchor)| {
            let mut names = presented.iter().map(|it| crate::der::content(it.issuer().as_raw()));
            names.any(|name| name == Some(anchor.subject.as_ref()))
        });
        let issuers: Vec<_> = issuers.filter_map(|(der, _)| parse(der).ok()).collect();
        let mut all = presented.iter().chain(&issuers);
        all.find_map(|it| certificate::check_supported(it, self.algorithms).err()).or_else(|| {
            issued.find_map(|it| certificate::check_signature_algorithm(it, self.algorithms).err())
        })
    }
}

/// The positions of the certificates that are listed, or whose issuers among them are all revoked.
fn revoked_among(trusted: &[X509Certificate<'_>], lists: &Revocations) -> Vec<usize> {
    let mut revoked = Vec::new();
    loop {
        let newly = trusted.iter().enumerate().position(|(position, certificate)| {
            !revoked.contains(&position)
                && (is_orphaned(certificate, trusted, &revoked) || lists.contains(certificate))
        });
        let Some(position) = newly else { return revoked };
        revoked.push(position);
    }
}

/// Whether `certificate` has issuers among `trusted`, and all are at `revoked` positions.
fn is_orphaned(
    certificate: &X509Certificate<'_>,
    trusted: &[X509Certificate<'_>],
    revoked: &[usize],
) -> bool {
    let is_issuer = |(_, other): &(usize, &X509Certificate<'_>)| {
        other.subject().as_raw() == certificate.issuer().as_raw()
    };
    let mut issuers = trusted.iter().enumerate().filter(is_issuer).peekable();
    issuers.peek().is_some() && issuers.all(|(issuer, _)| revoked.contains(&issuer))
}

/// Leaves the extended key usage to [`certificate::check`], which knows `anyExtendedKeyUsage`.
struct CheckedWithThePath;

impl ExtendedKeyUsageValidator for CheckedWithThePath {
    fn validate(&self, _: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        Ok(())
    }
}

/// Keeps the errors that have a TLS alert of their own.
#[allow(clippy::wildcard_enum_match_arm, reason = "the other errors share one alert")]
fn translated(error: webpki::Error) -> CertificateError {
    match error {
        webpki::Error::UnknownIssuer => CertificateError::UnknownIssuer,
        webpki::Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        webpki::Error::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }
        }
        webpki::Error::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        webpki::Error::EndEntityUsedAsCa => {
            refusal("an issuer in the chain is not a CA (no CA:TRUE)".to_owned())
        }
        webpki::Error::UnsupportedCertVersion => {
            refusal("an intermediate certificate is not of X.509 version 3".to_owned())
        }
        other => refusal(format!("invalid chain: {other:?}")),
    }
}
