//! Checks of the names in a certificate.

use std::net::{IpAddr, ToSocketAddrs};

use rustls::{
    CertificateError,
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName},
    server::ParsedCertificate,
};
use x509_parser::{
    certificate::X509Certificate,
    prelude::{FromDer, GeneralName},
};

use crate::{
    TlsError,
    certificate::{Purpose, allows, parse, refusal},
    leaf::Leaf,
};

/// Checks that a certificate has one of the allowed names, if any are configured.
pub(crate) fn check(
    certificate: Option<&CertificateDer<'_>>,
    allowed_cns: &[String],
    allowed_hostnames: &[String],
) -> Result<(), TlsError> {
    if allowed_cns.is_empty() && allowed_hostnames.is_empty() {
        return Ok(());
    }
    let common_name = certificate.and_then(common_name);
    let has_cn = common_name.as_ref().is_some_and(|name| allowed_cns.contains(name));
    let has_hostname = || {
        let leaf = certificate.and_then(|it| Leaf::new(it).ok());
        let parsed = leaf.as_ref().and_then(|leaf| ParsedCertificate::try_from(&leaf.der).ok());
        parsed.is_some_and(|parsed| allowed_hostnames.iter().any(|name| is_for(&parsed, name)))
    };
    if has_cn || has_hostname() {
        return Ok(());
    }
    let found = common_name.map_or_else(|| "nobody".to_owned(), |name| format!("{name:?}"));
    let expected = allowed_cns.iter().chain(allowed_hostnames).cloned().collect::<Vec<_>>();
    Err(TlsError::NotAllowed { found, expected: expected.join(" or ") })
}

/// Checks that a certificate is valid for its caller's address. One without names or addresses is
/// valid for any, and so is a wildcard name, which would need a reverse lookup. Source: etcd
/// `client/pkg/transport/listener_tls.go`.
pub(crate) fn check_address(
    certificate: &CertificateDer<'_>,
    remote: IpAddr,
) -> Result<(), TlsError> {
    let unreadable = || TlsError::Elsewhere { good_for: "unreadable names".to_owned(), remote };
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| unreadable())?;
    let names = parsed.subject_alternative_name().map_err(|_| unreadable())?;
    let Some(names) = names else { return Ok(()) };
    check_hosts(&names.value.general_names, remote.to_canonical(), is_found_at)
}

fn check_hosts(
    names: &[GeneralName<'_>],
    remote: IpAddr,
    resolves_to: impl Fn(&str, IpAddr) -> bool,
) -> Result<(), TlsError> {
    let mut known = Vec::new();
    let mut hosts = Vec::new();
    for name in names {
        if let GeneralName::IPAddress(bytes) = name {
            let address = address(bytes).map(|it| it.to_canonical());
            if address == Some(remote) {
                return Ok(());
            }
            known.push(address.map_or_default(|it| it.to_string()));
        } else if let GeneralName::DNSName(host) = name {
            if host.starts_with("*.") {
                return Ok(());
            }
            known.push((*host).to_owned());
            hosts.push(*host);
        }
    }
    // The resolver comes last: a silent name server outlasts the caller's handshake.
    if known.is_empty() || hosts.into_iter().any(|host| resolves_to(host, remote)) {
        return Ok(());
    }
    Err(TlsError::Elsewhere { good_for: known.join(", "), remote })
}

/// Checks that a certificate has `id` as its common name, or as a DNS or URI alternative name.
pub(crate) fn check_id(certificate: &CertificateDer<'_>, id: &str) -> Result<(), CertificateError> {
    let parsed = parse(certificate)?;
    let mut found = Vec::from_iter(common_name(certificate));
    let names = parsed.subject_alternative_name().map_err(|_| CertificateError::BadEncoding)?;
    for name in names.iter().flat_map(|names| &names.value.general_names) {
        if let GeneralName::DNSName(name) | GeneralName::URI(name) = name {
            found.push((*name).to_owned());
        }
    }
    if found.iter().any(|name| name == id) {
        return Ok(());
    }
    Err(refusal(format!("it names {found:?}, but the expected id is {id:?}")))
}

/// Whether a server could present this certificate.
pub(crate) fn is_for_server(certificate: &CertificateDer<'_>) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return false };
    let Ok(Some(names)) = parsed.subject_alternative_name() else { return false };
    let is_host = |name| matches!(name, &GeneralName::DNSName(_) | &GeneralName::IPAddress(_));
    allows(&parsed, Purpose::Server) && names.value.general_names.iter().any(is_host)
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    four.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

fn is_found_at(name: &str, remote: IpAddr) -> bool {
    let found = (name, 0).to_socket_addrs();
    found.is_ok_and(|mut found| found.any(|at| at.ip().to_canonical() == remote))
}

fn is_for(certificate: &ParsedCertificate<'_>, hostname: &str) -> bool {
    let name = ServerName::try_from(hostname);
    name.is_ok_and(|name| verify_server_name(certificate, &name).is_ok())
}

/// The common name in a certificate's subject; the last of several, as in Go.
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let name = parsed.subject().iter_common_name().last()?;
    name.as_str().ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolver_is_asked_only_if_no_address_matches() {
        let remote = IpAddr::from([10, 0, 0, 1]);
        let after_a_host = |name| [GeneralName::DNSName("node1"), name];
        for name in [GeneralName::IPAddress(&[10, 0, 0, 1]), GeneralName::DNSName("*.nodes")] {
            check_hosts(&after_a_host(name), remote, |host, _| panic!("{host} is resolved"))
                .unwrap();
        }
        let elsewhere = after_a_host(GeneralName::IPAddress(&[10, 0, 0, 2]));
        check_hosts(&elsewhere, remote, |host, _| host == "node1").unwrap();
        check_hosts(&elsewhere, remote, |_, _| false).unwrap_err();
    }
}
