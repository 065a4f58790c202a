//! The files of one [`TlsConfig`]. Each is reloaded on its own, so a broken one does not block the
//! others.

use std::sync::Arc;

use rustls::{crypto::aws_lc_rs, sign::CertifiedKey};

use crate::{
    CertificateFiles, EndorsementCheck, TlsConfig, TlsError,
    certificate::{self, Algorithms},
    keys,
    post_quantum::{chain_algorithm, is_post_quantum},
    revocation::Revocations,
    trust::{Trust, Trusted},
    validity::{DatedItem, DatedKind, of_certificates},
    watched::{File, Watched},
};

/// A certificate chain and its key.
pub(crate) type Identity = Watched<CertifiedKey, 2>;

pub(crate) struct Files {
    pub(crate) identity: Option<Identity>,
    pub(crate) client_identity: Option<Identity>,
    trusted: Option<Watched<Trusted, 1>>,
    revocations: Option<Watched<Revocations, 1>>,
    /// The system's CAs; empty if a file names the trusted ones.
    system: Arc<Trusted>,
}

impl Files {
    pub(crate) fn open(config: &TlsConfig) -> Result<Self, TlsError> {
        let is_strict = config.policy.requires_post_quantum_certificates;
        let identity = if is_strict { post_quantum_identity } else { identity };
        let open = |files: &CertificateFiles| {
            Watched::open([files.cert_file.clone(), files.key_file.clone()], identity)
        };
        let endorsement = config.endorsement.clone();
        let trusted = move |[file]: &[File; 1]| trusted(file, endorsement.as_ref());
        let trusted = config.trusted_ca_file.clone().map(|path| Watched::open([path], trusted));
        let lists = config.crl_file.clone().map(|path| Watched::open([path], revocations));
        Ok(Self {
            identity: config.identity.as_ref().map(open).transpose()?,
            client_identity: config.client_identity.as_ref().map(open).transpose()?,
            system: Arc::new(trusted.is_none().then(Trusted::of_the_system).unwrap_or_default()),
            trusted: trusted.transpose()?,
            revocations: lists.transpose()?,
        })
    }

    /// Reads all files again. Returns whether any has changed.
    pub(crate) fn refresh(&mut self) -> bool {
        let changes = [
            self.identity.as_mut().map(Watched::refresh),
            self.client_identity.as_mut().map(Watched::refresh),
            self.trusted.as_mut().map(Watched::refresh),
            self.revocations.as_mut().map(Watched::refresh),
        ];
        changes.contains(&Some(true))
    }

    /// The reasons why older certificates, keys or CAs are in use instead of the current
    /// files.
    pub(crate) fn problems(&self) -> impl Iterator<Item = &String> {
        let identities = self.identity.iter().chain(&self.client_identity).map(|it| &it.problem);
        identities.chain(self.trusted.iter().map(|it| &it.problem)).flatten()
    }

    /// The certificates and lists in use.
    pub(crate) fn dated(&self, config: &TlsConfig) -> Vec<DatedItem> {
        let mut items = Vec::new();
        let own = self.identity.iter().zip(&config.identity);
        for (own, files) in own.chain(self.client_identity.iter().zip(&config.client_identity)) {
            items.extend(of_certificates(DatedKind::Shown, &files.cert_file, &own.value.cert));
        }
        if let (Some(trusted), Some(path)) = (&self.trusted, &config.trusted_ca_file) {
            items.extend(of_certificates(DatedKind::Trusted, path, &trusted.value.certificates));
        }
        if let (Some(lists), Some(path)) = (&self.revocations, &config.crl_file) {
            items.extend(lists.value.dated(path));
        }
        items
    }

    /// An older revocation list never stands in for one that cannot be read.
    pub(crate) fn trust(&self) -> Trust {
        let trusted = self.trusted.as_ref().map_or(&self.system, |trusted| &trusted.value);
        let revocations = self.revocations.as_ref().map(|lists| match &lists.problem {
            Some(problem) => Err(problem.clone()),
            None => Ok(Arc::clone(&lists.value)),
        });
        Trust::new(Arc::clone(trusted), revocations.transpose(), algorithms())
    }
}

pub(crate) fn algorithms() -> Algorithms {
    aws_lc_rs::default_provider().signature_verification_algorithms.all
}

fn identity([cert_file, key_file]: &[File; 2]) -> Result<CertifiedKey, TlsError> {
    let chain = keys::certificates(&cert_file.bytes).map_err(|error| cert_file.error(&error))?;
    let leaf = chain.first().and_then(|der| certificate::parse(der).ok());
    let leaf = leaf.ok_or_else(|| cert_file.error(&"certificate 1 is malformed"))?;
    certificate::check_supported(&leaf, algorithms()).map_err(|cause| cert_file.error(&cause))?;
    let key = keys::private_key(&key_file.bytes).map_err(|error| key_file.error(&error))?;
    let key = aws_lc_rs::sign::any_supported_type(&key)
        .map_err(|_| key_file.error(&"the private key is malformed or of an unsupported type"))?;
    if key.public_key().is_some_and(|public| *public != *leaf.public_key().raw) {
        let name = certificate::name(&leaf);
        let key_file = key_file.path.display();
        return Err(cert_file.error(&format!("{name} does not go with the key in {key_file}")));
    }
    Ok(CertifiedKey::new(chain, key))
}

fn post_quantum_identity(files: &[File; 2]) -> Result<CertifiedKey, TlsError> {
    let identity = identity(files)?;
    let [cert_file, _] = files;
    match chain_algorithm(&identity.cert) {
        algorithm if is_post_quantum(algorithm) => Ok(identity),
        algorithm => Err(cert_file.error(&format!(
            "the certificate is classical ({algorithm}), and --require-post-quantum asks for ML-DSA"
        ))),
    }
}

fn trusted(file: &File, endorsement: Option<&EndorsementCheck>) -> Result<Trusted, TlsError> {
    let certificates = keys::certificates(&file.bytes).map_err(|error| file.error(&error))?;
    if let Some(endorsement) = endorsement {
        let text = keys::text(&file.bytes);
        endorsement.check(&text, &certificates).map_err(|cause| file.error(&cause))?;
    }
    Trusted::new(certificates).map_err(|cause| file.error(&cause))
}

fn revocations([file]: &[File; 1]) -> Result<Revocations, TlsError> {
    Revocations::parse(&file.bytes).map_err(|cause| file.error(&cause))
}
