//! Versions and algorithms.

use std::{str::FromStr, sync::Arc};

use rustls::{
    CommonState, NamedGroup, SupportedProtocolVersion,
    crypto::{CryptoProvider, aws_lc_rs},
    version::{TLS12, TLS13},
};

use crate::TlsError;

/// The cipher suites that Go knows and `rustls` does not implement: those without forward secrecy
/// or without authenticated encryption. Source: Go `crypto/tls/cipher_suites.go`.
const LEGACY_SUITES: [&str; 16] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// 1.2.
    Tls12,
    /// 1.3.
    Tls13,
}

impl FromStr for TlsVersion {
    type Err = TlsError;

    /// Reads `TLS1.2` and `TLS1.3`.
    fn from_str(text: &str) -> Result<Self, TlsError> {
        match text {
            "TLS1.2" => Ok(Self::Tls12),
            "TLS1.3" => Ok(Self::Tls13),
            _ => Err(TlsError::Config(format!(
                "unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)"
            ))),
        }
    }
}

/// The allowed versions and algorithms. The default allows all that are safe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// The minimum version.
    pub version_min: Option<TlsVersion>,
    /// The maximum version.
    pub version_max: Option<TlsVersion>,
    /// The allowed cipher suites, by their Go and IANA names. Empty allows all.
    pub cipher_suites: Vec<String>,
    /// Refuses connections that cannot use the X25519MLKEM768 key exchange.
    pub requires_post_quantum: bool,
    /// Every certificate that either side presents must have an ML-DSA key and signature.
    pub requires_post_quantum_certificates: bool,
    /// The allowed key exchange groups, by their IANA names. Empty allows all.
    pub key_exchanges: Vec<String>,
}

impl Policy {
    /// Whether any part of a connection must be post-quantum.
    pub fn refuses_classical(&self) -> bool {
        self.requires_post_quantum || self.requires_post_quantum_certificates
    }

    /// The listed cipher suites that are never offered, because they are not implemented.
    pub fn legacy_suites(&self) -> Vec<&str> {
        let listed = self.cipher_suites.iter().map(String::as_str);
        listed.filter(|suite| LEGACY_SUITES.contains(suite)).collect()
    }

    pub(crate) fn versions(&self) -> Result<Vec<&'static SupportedProtocolVersion>, TlsError> {
        let least = self.version_min.unwrap_or(TlsVersion::Tls12);
        let most = self.version_max.unwrap_or(TlsVersion::Tls13);
        let known = [(TlsVersion::Tls12, &TLS12), (TlsVersion::Tls13, &TLS13)];
        let allowed = known.into_iter().filter(|(version, _)| (least..=most).contains(version));
        let allowed: Vec<_> = allowed.map(|(_, version)| version).collect();
        if most == TlsVersion::Tls12 && self.refuses_classical() {
            let cause = "post-quantum algorithms need TLS 1.3, and the max version is TLS 1.2";
            return Err(TlsError::Config(cause.to_owned()));
        }
        if allowed.is_empty() {
            return Err(TlsError::Config("min version is greater than max version".to_owned()));
        }
        Ok(allowed)
    }

    pub(crate) fn provider(&self) -> Result<Arc<CryptoProvider>, TlsError> {
        let mut provider = aws_lc_rs::default_provider();
        self.choose_groups(&mut provider)?;
        let known: Vec<String> = provider.cipher_suites.iter().map(name).collect();
        // Go's older names omit the `_SHA256` suffix.
        let chosen = |name: &str| {
            self.cipher_suites.iter().any(|it| it == name || format!("{it}_SHA256") == name)
        };
        let is_known = |suite: &String| {
            known.contains(suite)
                || known.contains(&format!("{suite}_SHA256"))
                || LEGACY_SUITES.contains(&suite.as_str())
        };
        if let Some(unknown) = self.cipher_suites.iter().find(|suite| !is_known(suite)) {
            return Err(TlsError::Config(format!(
                "unexpected TLS cipher suite {unknown:?} (known are {})",
                known.join(", ")
            )));
        }
        if !self.cipher_suites.is_empty() {
            // As in Go, the suites of TLS 1.3 are not configurable.
            let is_kept = |name: &str| chosen(name) || !name.starts_with("TLS_ECDHE");
            provider.cipher_suites.retain(|suite| is_kept(&name(suite)));
        }
        let has_tls12 = provider.cipher_suites.iter().any(|suite| suite.version() == &TLS12);
        if !has_tls12 && self.version_max == Some(TlsVersion::Tls12) {
            return Err(TlsError::Config(format!(
                "none of the cipher suites {} is supported with TLS 1.2, the max version",
                self.cipher_suites.join(", ")
            )));
        }
        Ok(Arc::new(provider))
    }

    fn choose_groups(&self, provider: &mut CryptoProvider) -> Result<(), TlsError> {
        let known: Vec<_> = provider.kx_groups.iter().filter_map(|it| it.name().as_str()).collect();
        let listed = &self.key_exchanges;
        if let Some(unknown) = listed.iter().find(|name| !known.contains(&name.as_str())) {
            return Err(TlsError::Config(format!(
                "unexpected TLS key exchange {unknown:?} (known are {})",
                known.join(", ")
            )));
        }
        provider.kx_groups.retain(|group| {
            let is_listed = listed.iter().any(|name| Some(name.as_str()) == group.name().as_str());
            (is_listed || listed.is_empty())
                && (!self.requires_post_quantum || group.name() == NamedGroup::X25519MLKEM768)
        });
        if provider.kx_groups.is_empty() {
            return Err(TlsError::Config(format!(
                "post-quantum key exchange is required, and none of {} is",
                listed.join(", ")
            )));
        }
        Ok(())
    }
}

/// The group by which the keys of a connection were exchanged, by its name in IANA's list. A
/// resumed session of TLS 1.2 has `none`.
pub fn key_exchange(connection: &CommonState) -> &'static str {
    let group = connection.negotiated_key_exchange_group();
    group.and_then(|group| group.name().as_str()).unwrap_or("none")
}

/// A suite's name in IANA's list.
fn name(suite: &rustls::SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite()).replace("TLS13_", "TLS_")
}
