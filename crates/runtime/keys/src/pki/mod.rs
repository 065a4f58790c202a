//! A cluster's keys and certificates in one directory.
//!
//! | File | Holds |
//! |---|---|
//! | `root.key`, `root.pub` | the root, which certifies signing keys and endorses the CA |
//! | `ca.key`, `ca.crt` | the X.509 CA, which issues the certificates of TLS |
//! | `ca-endorsed.crt` | `ca.crt` and the root's endorsement of it, which names the cluster |
//! | `ca-N.crt`, `ca-endorsed-N.crt` | the CA's renewals, for the same key |
//! | `members/NAME/` | `tls.key`, `tls.crt`, `signing.key`, `signing.crt`, and later keys |
//! | `clients/NAME/`, `stores/NAME/` | `tls.key`, `tls.crt` |
//! | `users/NAME/` | `signing.key`, `signing.crt`, and later keys |
//!
//! Only `root.pub` is ever replaced, to add revocations. A directory appears whole or not at all.

mod ca;
mod files;
mod users;
mod x509;

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::signing::{
    KeyCertificate, KeyClaims, KeyRevocation, RevokedKey, RootAlgorithm, RootKey, SignatureSuite,
    SigningError, SigningKey, check_name,
};

pub use files::{KEY_FILE_BYTES_MAX, read_key_file, read_root_file};

use crate::pki::{
    files::{Access, create_directory, create_file},
    x509::Ca,
};

/// The reason why nothing was created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PkiError {
    /// A file or directory cannot be read or written.
    #[error("{action} {}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// With which path.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// The path exists already.
    #[error("{} exists already, and is never overwritten", .0.display())]
    Exists(PathBuf),
    /// A file has unexpected content.
    #[error("{}: {what}", path.display())]
    Content {
        /// The file's path.
        path: PathBuf,
        /// A description of the problem.
        what: String,
    },
    /// A name cannot be that of a directory.
    #[error("the name {0:?} must not begin with a dot, or contain a slash, a space or \"=\"")]
    Name(String),
    /// A name is given twice.
    #[error("the name {0:?} is given twice")]
    Repeated(String),
    /// A host is not valid in a certificate.
    #[error("{0:?} is not a host name or IP address; give it without scheme and port")]
    Host(String),
    /// The CA's last certificate has expired.
    #[error("the CA has expired; renew it first, with `quorate pki renew DIRECTORY`")]
    CaExpired,
    /// The system's generator fails.
    #[error("draw a serial number")]
    Random(#[source] io::Error),
    /// A key or a statement cannot be made.
    #[error(transparent)]
    Signing(#[from] SigningError),
    /// An X.509 certificate cannot be made.
    #[error("make an X.509 certificate")]
    X509(#[from] rcgen::Error),
}

/// The role of a certificate's holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HolderRole {
    /// A member; it gets a signing key too.
    Member,
    /// A store that is not a member.
    Store,
    /// A client, whose name is its user's.
    Client,
    /// A proxy: a client whose certificate has no common name, and so names no user.
    Proxy,
}

impl HolderRole {
    /// Whether its certificate has hosts, and serves connections.
    pub fn is_server(self) -> bool {
        matches!(self, Self::Member | Self::Store)
    }

    /// The role in a bound certificate.
    fn name(self) -> &'static str {
        match self {
            Self::Member => "member",
            Self::Store => "store",
            Self::Client | Self::Proxy => "client",
        }
    }
}

/// An applicant for a certificate.
#[derive(Clone, Debug)]
pub struct Applicant {
    /// The applicant's role.
    pub role: HolderRole,
    /// A member's `--name`, or a client's user.
    pub name: String,
    /// A member's id. Without it the certificate binds the name only.
    pub member_id: Option<u64>,
    /// The host names and addresses of a member or store.
    pub hosts: Vec<String>,
    /// The validity period of its X.509 certificate, unless the CA expires earlier.
    pub validity: Duration,
    /// The suite of a member's signing key; `None`: hybrid under a post-quantum root.
    pub suite: Option<SignatureSuite>,
}

/// The outcome of [`PkiDirectory::renew`].
#[derive(Debug)]
pub struct Renewal {
    /// The new certificate's file; its key lies beside it.
    pub certificate: PathBuf,
    /// It binds only a member's name, and the last certificate, which is missing, may have bound an
    /// id.
    pub may_lack_id: bool,
}

/// An open directory, with its private keys.
#[derive(Debug)]
pub struct PkiDirectory {
    path: PathBuf,
    cluster: String,
    root: RootKey,
    ca: Ca,
}

impl PkiDirectory {
    /// Makes the directory, which must be missing or empty, with certificates for `applicants`.
    pub fn init(
        path: &Path,
        cluster: &str,
        is_post_quantum: bool,
        applicants: &[Applicant],
    ) -> Result<Self, PkiError> {
        check_name(cluster)?;
        for (count, applicant) in applicants.iter().enumerate() {
            let is_same = |it: &Applicant| it.role == applicant.role && it.name == applicant.name;
            if applicants.iter().take(count).any(is_same) {
                return Err(PkiError::Repeated(applicant.name.clone()));
            }
        }
        let made = create_directory(path, |draft| {
            let algorithm = if is_post_quantum {
                RootAlgorithm::SlhDsaSha2_128s
            } else {
                RootAlgorithm::Ed25519
            };
            let root = RootKey::generate(algorithm)?;
            let (ca, certificate) = Ca::generate(cluster, is_post_quantum)?;
            create_file(&draft.join("root.key"), &root.to_pem(), Access::Owner)?;
            create_file(&draft.join("root.pub"), &root.public_key().to_pem(), Access::All)?;
            create_file(&draft.join("ca.key"), &ca.key_pem(), Access::Owner)?;
            ca::write(draft, 1, &root, cluster, &certificate)?;
            let cluster = cluster.to_owned();
            let directory = Self { path: draft.to_owned(), cluster, root, ca };
            applicants.iter().try_for_each(|applicant| directory.issue(applicant).map(drop))?;
            Ok(directory)
        })?;
        Ok(Self { path: path.to_owned(), ..made })
    }

    /// Opens a directory that [`Self::init`] created.
    pub fn open(path: &Path) -> Result<Self, PkiError> {
        let root = read_key_file(&path.join("root.key"), RootKey::from_pem)?;
        let (cluster, ca) = ca::read(path, &root)?;
        Ok(Self { path: path.to_owned(), cluster, root, ca })
    }

    /// The cluster that its certificates name.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The signature algorithm of its root.
    pub fn root_algorithm(&self) -> RootAlgorithm {
        self.root.public_key().algorithm()
    }

    /// Makes the directory of a new member, store or client, and returns it.
    pub fn issue(&self, applicant: &Applicant) -> Result<PathBuf, PkiError> {
        let home = self.home(applicant.role, &applicant.name)?;
        create_directory(&home, |draft| {
            self.write_tls(&draft.join("tls"), applicant)?;
            if applicant.role == HolderRole::Member {
                self.write_signing(&draft.join("signing"), applicant, 1)?;
            }
            Ok(())
        })?;
        Ok(home)
    }

    /// Writes `tls-N.key` and `tls-N.crt` beside a holder's first ones. The hosts and the id are
    /// those of the last certificate unless `applicant` has others. With hosts, that certificate
    /// may be missing; the id is then that of an earlier one, or of the last signing key.
    pub fn renew(&self, applicant: &Applicant) -> Result<Renewal, PkiError> {
        let home = self.home(applicant.role, &applicant.name)?;
        let serial = last_serial(&home, "tls")?;
        let mut applicant = applicant.clone();
        let last = home.join(stem("tls", serial)).with_extension("crt");
        let last_key = last_serial_of(&home, "tls", ".key")?;
        if applicant.role.is_server() && (applicant.hosts.is_empty() || last.exists()) {
            let (hosts, member_id) = read_key_file(&last, x509::holder_of)?;
            applicant.member_id = applicant.member_id.or(member_id);
            if applicant.hosts.is_empty() {
                applicant.hosts = hosts;
            }
        }
        let mut may_lack_id = applicant.role == HolderRole::Member
            && applicant.member_id.is_none()
            && (!last.exists() || last_key > serial);
        let signing = last_serial(&home, "signing")?;
        if may_lack_id && home.join(stem("signing", signing)).with_extension("crt").exists() {
            applicant.member_id = self.claims(&home, signing)?.member_id;
            may_lack_id = applicant.member_id.is_none();
        }
        let next = home.join(stem("tls", serial.max(last_key).saturating_add(1)));
        Ok(Renewal { certificate: self.write_tls(&next, &applicant)?, may_lack_id })
    }

    /// Like [`Self::renew`], but takes neither the hosts nor the id from the last certificate.
    /// Returns the new one's file.
    pub fn reissue(&self, applicant: &Applicant) -> Result<PathBuf, PkiError> {
        let home = self.home(applicant.role, &applicant.name)?;
        let last = last_serial(&home, "tls")?.max(last_serial_of(&home, "tls", ".key")?);
        self.write_tls(&home.join(stem("tls", last.saturating_add(1))), applicant)
    }

    /// Writes a member's next signing key and its certificate, and returns the latter. The id and
    /// the suite are those of the last one unless `applicant` has others.
    pub fn rotate(&self, applicant: &Applicant) -> Result<PathBuf, PkiError> {
        let home = self.home(HolderRole::Member, &applicant.name)?;
        let last = self.claims(&home, last_serial(&home, "signing")?)?;
        let applicant = Applicant {
            member_id: applicant.member_id.or(last.member_id),
            suite: applicant.suite.or(Some(last.key.suite())),
            ..applicant.clone()
        };
        let serial = last.serial.saturating_add(1);
        self.write_signing(&home.join(stem("signing", serial)), &applicant, serial)
    }

    /// Writes the revocation of a member's signing key, adds it to `root.pub`, and returns its own
    /// file. A repeated call does what is still missing.
    pub fn revoke(&self, member: &str, serial: u64) -> Result<PathBuf, PkiError> {
        let home = self.home(HolderRole::Member, member)?;
        // After a rotation in place, the first key's file holds a later serial.
        let certificate = self.certificate(&home, serial)?;
        let KeyClaims { cluster, member, .. } = certificate.unverified_claims().clone();
        let key = RevokedKey { cluster, member, serial };
        let revocation = self.root.revoke(key.clone())?;
        // Two calls at once would each write `root.pub` without the other's revocation.
        let _lock = files::lock(&self.path)?;
        let root_file = self.path.join("root.pub");
        let is_same = |it: &KeyRevocation| *it.unverified_claims() == key;
        if !read_root_file(&root_file)?.revocations().iter().any(is_same) {
            let mut sections = revocation.to_pem();
            if key.covers(certificate.unverified_claims()) {
                sections.push_str(&certificate.to_pem());
            }
            files::extend_root_file(&root_file, &sections)?;
        }
        let path = home.join(format!("revoked-{serial}.pem"));
        if !read_key_file(&path, KeyRevocation::from_pem).is_ok_and(|it| is_same(&it)) {
            create_file(&path, &revocation.to_pem(), Access::All)?;
        }
        Ok(path)
    }

    fn home(&self, role: HolderRole, name: &str) -> Result<PathBuf, PkiError> {
        check_name(name)?;
        if name.starts_with('.') || name.contains(['/', ' ', '=']) {
            return Err(PkiError::Name(name.to_owned()));
        }
        let folder = match role {
            HolderRole::Member => "members",
            HolderRole::Store => "stores",
            HolderRole::Client => "clients",
            HolderRole::Proxy => "proxies",
        };
        Ok(self.path.join(folder).join(name))
    }

    fn claims(&self, home: &Path, serial: u64) -> Result<KeyClaims, PkiError> {
        Ok(self.certificate(home, serial)?.unverified_claims().clone())
    }

    /// A certificate that this root has signed, revoked or not.
    fn certificate(&self, home: &Path, serial: u64) -> Result<KeyCertificate, PkiError> {
        read_key_file(&home.join(stem("signing", serial)).with_extension("crt"), |text| {
            let certificate = KeyCertificate::from_pem(text)?;
            certificate.verify(self.root.public_key())?;
            Ok::<_, SigningError>(certificate)
        })
    }

    fn write_tls(&self, stem: &Path, applicant: &Applicant) -> Result<PathBuf, PkiError> {
        let (key, certificate) = self.ca.issue(&self.cluster, applicant)?;
        write_pair(stem, &key, &certificate)
    }

    fn write_signing(
        &self,
        stem: &Path,
        applicant: &Applicant,
        serial: u64,
    ) -> Result<PathBuf, PkiError> {
        let usual = match self.root_algorithm() {
            RootAlgorithm::Ed25519 => SignatureSuite::Ed25519,
            RootAlgorithm::SlhDsaSha2_128s => SignatureSuite::Ed25519MlDsa65,
        };
        let key = SigningKey::generate(applicant.suite.unwrap_or(usual))?;
        let certificate = self.root.certify(KeyClaims {
            cluster: self.cluster.clone(),
            member: applicant.name.clone(),
            member_id: applicant.member_id,
            serial,
            key: key.public_key().clone(),
        })?;
        write_pair(stem, &key.to_pem(), &certificate.to_pem())
    }
}

/// The hosts of a certificate that a [`PkiDirectory`] has issued, and the member id that it binds.
pub fn certified_hosts(certificate: &Path) -> Result<(Vec<String>, Option<u64>), PkiError> {
    read_key_file(certificate, x509::holder_of)
}

/// The last of the certificates `KIND.crt` and `KIND-N.crt` in `home`.
pub fn last_certificate(home: &Path, kind: &str) -> Result<PathBuf, PkiError> {
    Ok(home.join(stem(kind, last_serial(home, kind)?)).with_extension("crt"))
}

fn write_pair(stem: &Path, key: &str, certificate: &str) -> Result<PathBuf, PkiError> {
    create_file(&stem.with_extension("key"), key, Access::Owner)?;
    let path = stem.with_extension("crt");
    create_file(&path, certificate, Access::All)?;
    Ok(path)
}

/// The name of a holder's key and certificate, without the extension.
fn stem(kind: &str, serial: u64) -> String {
    if serial == 1 { kind.to_owned() } else { format!("{kind}-{serial}") }
}

/// The highest serial among the certificates of this kind. Private keys may have been moved away.
fn last_serial(home: &Path, kind: &str) -> Result<u64, PkiError> {
    last_serial_of(home, kind, ".crt")
}

fn last_serial_of(home: &Path, kind: &str, suffix: &str) -> Result<u64, PkiError> {
    let failed = |source| PkiError::Io { action: "read", path: home.to_owned(), source };
    let mut last = 1;
    for entry in fs::read_dir(home).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        let digits = name.to_str().and_then(|name| name.strip_prefix(kind)?.strip_prefix('-'));
        last = last.max(digits.and_then(|it| it.strip_suffix(suffix)?.parse().ok()).unwrap_or(1));
    }
    Ok(last)
}

#[cfg(test)]
mod tests;
