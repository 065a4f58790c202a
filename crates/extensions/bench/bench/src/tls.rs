//! Mutual TLS for a started cluster: one CA, and a certificate for each member and for the
//! load generator.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::Result;
use quorate_keys::pki::{Applicant, HolderRole, PkiDirectory};
use quorate_tls::{CertificateFiles, Tls, TlsConfig};

/// The folder of the keys and certificates, in the members' working directory.
pub(crate) const TLS_DIR: &str = "tls";
const CLIENT: &str = "bench";
const VALIDITY: Duration = Duration::from_hours(24 * 365);

/// Writes all certificates under `dir`, and returns the load generator's side.
pub(crate) fn certify(dir: &Path, members: &[String]) -> Result<Arc<Tls>> {
    let applicant = |role: HolderRole, name: &str| Applicant {
        role,
        name: name.to_owned(),
        member_id: None,
        hosts: if role.is_server() { vec!["127.0.0.1".to_owned()] } else { Vec::new() },
        validity: VALIDITY,
        suite: None,
    };
    let members = members.iter().map(|name| applicant(HolderRole::Member, name));
    let applicants: Vec<_> = members.chain([applicant(HolderRole::Client, CLIENT)]).collect();
    let home = dir.join(TLS_DIR);
    PkiDirectory::init(&home, "bench", false, &applicants)?;
    let own = home.join("clients").join(CLIENT);
    let identity =
        CertificateFiles { cert_file: own.join("tls.crt"), key_file: own.join("tls.key") };
    Ok(Arc::new(Tls::open(TlsConfig {
        identity: Some(identity),
        trusted_ca_file: Some(home.join("ca.crt")),
        ..TlsConfig::default()
    })?))
}

/// etcd's flags that make the member `name` require certificates of clients and peers.
pub(crate) fn flags(name: &str) -> impl Iterator<Item = String> {
    ["", "peer-"].into_iter().flat_map(move |side| {
        [
            format!("--{side}cert-file={TLS_DIR}/members/{name}/tls.crt"),
            format!("--{side}key-file={TLS_DIR}/members/{name}/tls.key"),
            format!("--{side}trusted-ca-file={TLS_DIR}/ca.crt"),
            format!("--{side}client-cert-auth"),
        ]
    })
}
