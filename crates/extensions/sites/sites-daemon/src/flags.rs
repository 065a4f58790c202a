//! Flags that run a cluster as a site.

#![allow(clippy::unnecessary_wraps, reason = "all setters share one signature")]

use std::{path::PathBuf, sync::Arc};

use quorate_cli_common::flags::values::{self, ValueError};
use quorate_etcd_server::ExtensionConfig;
use quorate_sites_uplink::UplinkConfig;
use quorate_tls::{CertificateFiles, Tls, TlsConfig};

use quorate_daemon::flags::table::{Draft, Flag, Modes, Protects, text};

pub(crate) const FLAGS: &[Flag] = &[
    text(
        "site-parent",
        "NAME=URL,...",
        "''",
        Modes::RAFT,
        Protects::Cluster,
        parent,
        "Run this cluster as the site NAME of the parent cluster at these client URLs.",
    )
    .own(),
    text(
        "site-cert-file",
        "FILE",
        "''",
        Modes::RAFT,
        Protects::Nothing,
        |draft, text| file(&mut site(draft).cert_file, text),
        "The client certificate for the parent; its common name is the site's name.",
    )
    .own(),
    text(
        "site-key-file",
        "FILE",
        "''",
        Modes::RAFT,
        Protects::Nothing,
        |draft, text| file(&mut site(draft).key_file, text),
        "The private key of --site-cert-file.",
    )
    .own(),
    text(
        "site-trusted-ca-file",
        "FILE",
        "''",
        Modes::RAFT,
        Protects::Access,
        |draft, text| file(&mut site(draft).trusted_ca_file, text),
        "CAs that verify the parent's certificate; by default the system's.",
    )
    .needs(&["site-parent"])
    .own(),
];

/// The connection from a site to its parent. Without URLs, this cluster is not a site.
#[derive(Clone, Debug, Default)]
pub(crate) struct SiteFlags {
    name: String,
    urls: Vec<String>,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
    trusted_ca_file: Option<PathBuf>,
}

impl ExtensionConfig for SiteFlags {}

impl SiteFlags {
    /// Rejects TLS files that would be unused.
    fn check(&self) -> Result<(), String> {
        let has_files =
            [&self.cert_file, &self.key_file, &self.trusted_ca_file].iter().any(|it| it.is_some());
        let is_plain = self.urls.is_empty() || self.urls.iter().any(|url| url.starts_with("http:"));
        let problem = if self.cert_file.is_some() != self.key_file.is_some() {
            "--site-cert-file and --site-key-file go together"
        } else if has_files && is_plain {
            "a site's TLS files need --site-parent with https URLs only"
        } else {
            return Ok(());
        };
        Err(problem.to_owned())
    }

    /// Checks the flags, and reads their files.
    pub(crate) fn open(&self, policy: quorate_tls::Policy) -> Result<Option<UplinkConfig>, String> {
        self.check()?;
        if self.urls.is_empty() {
            return Ok(None);
        }
        let files = self.cert_file.clone().zip(self.key_file.clone());
        let config = TlsConfig {
            client_identity: files
                .map(|(cert_file, key_file)| CertificateFiles { cert_file, key_file }),
            trusted_ca_file: self.trusted_ca_file.clone(),
            policy,
            ..TlsConfig::default()
        };
        let is_secure = self.urls.iter().any(|url| url.starts_with("https:"));
        let tls = is_secure.then(|| Tls::open(config)).transpose();
        let tls = tls
            .map_err(|error| format!("TLS for --site-parent: {:#}", anyhow::Error::from(error)))?
            .map(Arc::new);
        Ok(Some(UplinkConfig { name: self.name.clone(), urls: self.urls.clone(), tls }))
    }
}

fn site(draft: &mut Draft) -> &mut SiteFlags {
    draft.extensions.edit()
}

fn parent(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    if text.is_empty() {
        site(draft).urls.clear();
        return Ok(());
    }
    let (name, urls) =
        text.split_once('=').ok_or("expected NAME=URL, such as shop=https://hq:2379")?;
    let urls = values::urls(urls)?;
    quorate_sites::check_site_name(name)?;
    if !urls.iter().all(|url| url.starts_with("http")) {
        return Err("a parent's URL begins with http:// or https://".to_owned());
    }
    name.clone_into(&mut site(draft).name);
    site(draft).urls = urls;
    Ok(())
}

fn file(path: &mut Option<PathBuf>, text: &str) -> Result<(), ValueError> {
    *path = (!text.is_empty()).then(|| text.into());
    Ok(())
}
