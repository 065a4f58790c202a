//! The dates of the certificates and revocation lists that are in use.

use std::path::PathBuf;

use rustls::pki_types::CertificateDer;

use crate::{Tls, certificate};

/// The use of a dated item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DatedKind {
    /// A certificate that this side presents, or one of its chain.
    Shown,
    /// A certificate of the trusted file.
    Trusted,
    /// A revocation list, which ends with its next update.
    Revocations,
}

/// A certificate or revocation list with its dates, in seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatedItem {
    /// Its use.
    pub kind: DatedKind,
    /// The file that it came from.
    pub path: PathBuf,
    /// Its subject; for a list, its issuer.
    pub name: String,
    /// Its first second.
    pub not_before: i64,
    /// Its last second.
    pub not_after: i64,
}

/// The dates and the problems of one port's files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFileReport {
    /// The items in use, without the system's CAs.
    pub items: Vec<DatedItem>,
    /// The reasons why changed files are not used.
    pub problems: Vec<String>,
    /// The reason that every certificate is refused.
    pub unusable_revocations: Option<String>,
}

impl Tls {
    /// The files as the next connection would find them.
    pub fn file_report(&self) -> TlsFileReport {
        self.with_state(|state| TlsFileReport {
            items: state.dated.clone(),
            problems: state.files.problems().cloned().collect(),
            unusable_revocations: state.sides.verifier.trust.unusable_revocations().map(Into::into),
        })
    }
}

pub(crate) fn of_certificates(
    kind: DatedKind,
    path: &std::path::Path,
    certificates: &[CertificateDer<'_>],
) -> Vec<DatedItem> {
    let parsed = certificates.iter().filter_map(|der| certificate::parse(der).ok());
    let dated = parsed.map(|it| DatedItem {
        kind,
        path: path.to_owned(),
        name: it.subject().to_string(),
        not_before: it.validity().not_before.timestamp(),
        not_after: it.validity().not_after.timestamp(),
    });
    dated.collect()
}
