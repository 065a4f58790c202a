//! Self-signed certificates (etcd: `--auto-tls`).

#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose};

use crate::{CertificateFiles, TlsError};

/// Certificates are backdated by this much, to allow for clock skew.
const BEFORE: Duration = Duration::from_hours(1);

/// The self-signed certificate in `directory`. If it is missing, it is created for these host names
/// and addresses, valid for `validity`.
///
/// # Errors
/// [`TlsError`] names the file.
pub fn self_signed(
    directory: &Path,
    hosts: &[String],
    validity: Duration,
) -> Result<CertificateFiles, TlsError> {
    let cert_file = directory.join("cert.pem");
    let key_file = directory.join("key.pem");
    if !cert_file.exists() || !key_file.exists() {
        let (certificate, key) = make(hosts, validity)
            .map_err(|error| TlsError::Config(format!("make a certificate: {error}")))?;
        let mut made = fs::DirBuilder::new();
        #[cfg(unix)]
        made.mode(0o700);
        made.recursive(true).create(directory).map_err(failed(directory))?;
        write(&key_file, &key).map_err(failed(&key_file))?;
        write(&cert_file, &certificate).map_err(failed(&cert_file))?;
    }
    Ok(CertificateFiles { cert_file, key_file })
}

fn make(hosts: &[String], validity: Duration) -> Result<(String, String), rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    let now = SystemTime::now();
    (params.not_before, params.not_after) = ((now - BEFORE).into(), (now + validity).into());
    params.distinguished_name.push(DnType::OrganizationName, "quorate");
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate()?;
    Ok((params.self_signed(&key)?.pem(), key.serialize_pem()))
}

/// Writes a file that only its owner can read.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut options = fs::OpenOptions::new();
    #[cfg(unix)]
    options.mode(0o600);
    let mut file = options.write(true).create(true).truncate(true).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> TlsError {
    let path: PathBuf = path.to_owned();
    |source| TlsError::Io { path, source }
}
