//! Flags that run a cluster as a standby.

#![allow(clippy::unnecessary_wraps, reason = "all setters share one signature")]

use std::{path::PathBuf, sync::Arc, time::Duration};

use quorate_cli_common::flags::values::{self, ValueError, is_secure};
use quorate_etcd_server::ExtensionConfig;
use quorate_etcd_standby::{FeedConfig, LearnerConfig, SourceConfig, StandbyConfig, TrialConfig};
use quorate_tls::{CertificateFiles, Policy, Tls, TlsConfig};

use quorate_daemon::flags::table::{Draft, Flag, Modes, Protects, optional_urls, text};

/// Each comparison makes every member of the source read its whole history.
const COMPARE_INTERVAL_DEFAULT: Duration = Duration::from_mins(5);

/// It stands with the other listeners in the help.
pub(crate) const LISTEN_FLAGS: &[Flag] = &[text(
    "listen-takeover-urls",
    "URLS",
    "''",
    Modes::RAFT,
    Protects::Nothing,
    listen_takeover,
    "URLs to listen on for clients once this standby has taken over: those of its source.",
)
.own()];

pub(crate) const FLAGS: &[Flag] = &[
    text(
        "standby-of-etcd",
        "URLS",
        "''",
        Modes::RAFT, Protects::Cluster, |draft, text| urls(&mut standby(draft).etcd_urls, text),
        "Run this new cluster as a standby of the etcd cluster at these peer URLs.",
    )
    .own(),
    text(
        "standby-etcd-client-urls",
        "URLS",
        "''",
        Modes::RAFT, Protects::Cluster, |draft, text| urls(&mut standby(draft).etcd_client_urls, text),
        "Follow the etcd of --standby-of-etcd as a client at these URLs, and join it as a learner only for the take-over.",
    )
    .own(),
    text(
        "standby-of-quorate",
        "URLS",
        "''",
        Modes::RAFT, Protects::Cluster, |draft, text| urls(&mut standby(draft).quorate_urls, text),
        "Run this new cluster as a standby of the Quorate cluster at these client URLs.",
    )
    .own(),
    text(
        "standby-credentials-file",
        "FILE",
        "''",
        Modes::RAFT, Protects::Nothing, |draft, text| file(&mut standby(draft).credentials_file, text),
        "A file with USER:PASSWORD of a user with the root role, for --standby-of-quorate or --standby-etcd-client-urls.",
    )
    .own(),
    text(
        "standby-listen-peer-url",
        "URL",
        "''",
        Modes::RAFT, Protects::Nothing, |draft, text| url(&mut standby(draft).listen_url, text),
        "The URL at which this member listens for etcd's members.",
    )
    .own(),
    text(
        "standby-advertise-peer-url",
        "URL",
        "''",
        Modes::RAFT, Protects::Nothing, |draft, text| url(&mut standby(draft).advertised_url, text),
        "This member's URL among the learner's peer URLs in etcd; by default the one it listens at.",
    )
    .own(),
    text(
        "standby-cert-file",
        "FILE",
        "''",
        Modes::RAFT, Protects::Nothing, |draft, text| file(&mut standby(draft).files.cert, text),
        "The certificate that this member presents to the source; for etcd, a peer certificate.",
    )
    .own(),
    text(
        "standby-key-file",
        "FILE",
        "''",
        Modes::RAFT, Protects::Nothing, |draft, text| file(&mut standby(draft).files.key, text),
        "The private key of --standby-cert-file.",
    )
    .own(),
    text(
        "standby-trusted-ca-file",
        "FILE",
        "''",
        Modes::RAFT, Protects::Access, |draft, text| file(&mut standby(draft).files.trusted_ca, text),
        "CAs that verify the source's members, also when they call this member.",
    )
    .needs(&["standby-of-etcd", "standby-of-quorate"])
    .per_member().own(),
    text(
        "standby-client-cert-file",
        "FILE",
        "''",
        Modes::RAFT, Protects::Nothing, |draft, text| file(&mut standby(draft).client_files.cert, text),
        "The certificate that this member presents at --standby-etcd-client-urls; by default \
         --standby-cert-file, unless a CA is given for them.",
    )
    .own(),
    text(
        "standby-client-key-file",
        "FILE",
        "''",
        Modes::RAFT, Protects::Nothing, |draft, text| file(&mut standby(draft).client_files.key, text),
        "The private key of --standby-client-cert-file.",
    )
    .own(),
    text(
        "standby-client-trusted-ca-file",
        "FILE",
        "''",
        Modes::RAFT, Protects::Access, |draft, text| file(&mut standby(draft).client_files.trusted_ca, text),
        "CAs that verify etcd at --standby-etcd-client-urls; by default --standby-trusted-ca-file.",
    )
    .needs(&["standby-etcd-client-urls"])
    .per_member().own(),
    text(
        "standby-compare-interval",
        "DURATION",
        "5m",
        Modes::RAFT, Protects::Nothing, compare_interval,
        "The time between comparisons of HashKV with the source's members.",
    )
    .own(),
];

/// The connection from a standby to its source. Without URLs, this member follows none.
#[derive(Clone, Debug, Default)]
pub(crate) struct StandbyFlags {
    etcd_urls: Vec<String>,
    etcd_client_urls: Vec<String>,
    quorate_urls: Vec<String>,
    credentials_file: Option<PathBuf>,
    listen_url: Option<String>,
    advertised_url: Option<String>,
    files: TlsFiles,
    client_files: TlsFiles,
    compare_interval: Option<Duration>,
}

/// The files of TLS towards one port of the source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct TlsFiles {
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    trusted_ca: Option<PathBuf>,
}

impl ExtensionConfig for StandbyFlags {}

impl StandbyFlags {
    /// Checks the flags, and reads their files.
    pub(crate) fn open(&self, policy: Policy) -> Result<Option<StandbyConfig>, String> {
        let tls_files = [&self.files.cert, &self.files.key, &self.files.trusted_ca];
        let has_files = tls_files.iter().any(|it| it.is_some());
        let is_trial = !self.etcd_client_urls.is_empty();
        if self.credentials_file.is_some() && self.quorate_urls.is_empty() && !is_trial {
            return Err("--standby-credentials-file needs --standby-of-quorate or --standby-etcd-client-urls".to_owned());
        }
        if is_trial && self.etcd_urls.is_empty() {
            return Err("--standby-etcd-client-urls needs etcd's peer URLs in --standby-of-etcd, for the take-over".to_owned());
        }
        if !is_trial && self.client_files != TlsFiles::default() {
            return Err("the --standby-client-* flags need --standby-etcd-client-urls".to_owned());
        }
        if self.etcd_urls.is_empty() && self.quorate_urls.is_empty() {
            let is_unused = has_files || self.listen_url.is_some() || self.advertised_url.is_some();
            return if is_unused {
                Err("the --standby-* flags need a source".into())
            } else {
                Ok(None)
            };
        }
        let compare_interval = self.compare_interval.unwrap_or(COMPARE_INTERVAL_DEFAULT);
        if !self.quorate_urls.is_empty() {
            let source = SourceConfig::Quorate(self.feed(has_files)?);
            let uses_tls = self.quorate_urls.iter().any(|url| is_secure(url));
            let tls = uses_tls.then(|| self.files.open(policy)).transpose()?;
            return Ok(Some(StandbyConfig { source, tls, compare_interval }));
        }
        let learner = self.learner(&policy)?;
        let uses_tls = learner.listens_securely || self.etcd_urls.iter().any(|url| is_secure(url));
        if learner.listens_securely && tls_files.iter().any(|it| it.is_none()) {
            return Err("an https URL in --standby-listen-peer-url needs --standby-cert-file, --standby-key-file and --standby-trusted-ca-file".to_owned());
        }
        if has_files && !learner.listens_securely {
            return Err("with a standby's TLS files, --standby-listen-peer-url must be an https URL: its callers determine the standby's data".to_owned());
        }
        Ok(Some(StandbyConfig {
            source: SourceConfig::Etcd(learner),
            tls: uses_tls.then(|| self.files.open(policy)).transpose()?,
            compare_interval,
        }))
    }

    fn feed(&self, has_tls_files: bool) -> Result<FeedConfig, String> {
        if !self.etcd_urls.is_empty() || self.listen_url.is_some() || self.advertised_url.is_some()
        {
            return Err(
                "--standby-of-quorate excludes --standby-of-etcd and the standby's peer URLs"
                    .to_owned(),
            );
        }
        if has_tls_files && !self.quorate_urls.iter().all(|url| is_secure(url)) {
            return Err(
                "with a standby's TLS files, --standby-of-quorate needs https URLs".to_owned()
            );
        }
        if self.files.cert.is_some() != self.files.key.is_some() {
            return Err("--standby-cert-file and --standby-key-file need each other".to_owned());
        }
        self.client_port(&self.quorate_urls)
    }

    fn trial(&self, policy: &Policy) -> Result<TrialConfig, String> {
        let urls = &self.etcd_client_urls;
        let own = &self.client_files;
        if own.cert.is_some() != own.key.is_some() {
            return Err("--standby-client-cert-file and --standby-client-key-file need each other"
                .to_owned());
        }
        let has_own = *own != TlsFiles::default();
        if has_own && !urls.iter().all(|url| is_secure(url)) {
            return Err(
                "with the --standby-client-* files, --standby-etcd-client-urls needs https URLs"
                    .to_owned(),
            );
        }
        // A port with a CA of its own would refuse the peer certificate.
        let mut files = if has_own { own } else { &self.files }.clone();
        files.trusted_ca = files.trusted_ca.or_else(|| self.files.trusted_ca.clone());
        let tls = urls.iter().any(|url| is_secure(url)).then(|| files.open(policy.clone()));
        Ok(TrialConfig { port: self.client_port(urls)?, tls: tls.transpose()? })
    }

    fn client_port(&self, urls: &[String]) -> Result<FeedConfig, String> {
        if let Some(path) = &self.credentials_file {
            let named = |error| format!("--standby-credentials-file {}: {error}", path.display());
            std::fs::File::open(path).map_err(named)?;
        }
        let credentials_file = self.credentials_file.clone();
        Ok(FeedConfig { urls: urls.to_vec(), credentials_file })
    }

    fn learner(&self, policy: &Policy) -> Result<LearnerConfig, String> {
        let listen_url =
            self.listen_url.as_ref().ok_or("--standby-of-etcd needs --standby-listen-peer-url")?;
        Ok(LearnerConfig {
            source_urls: self.etcd_urls.clone(),
            listen_address: values::peer_address(listen_url)?
                .trim_start_matches("https://")
                .to_owned(),
            listens_securely: is_secure(listen_url),
            advertised_url: self.advertised_url.as_ref().unwrap_or(listen_url).clone(),
            trial: (!self.etcd_client_urls.is_empty()).then(|| self.trial(policy)).transpose()?,
        })
    }
}

impl TlsFiles {
    fn open(&self, policy: Policy) -> Result<Arc<Tls>, String> {
        let files = self.cert.clone().zip(self.key.clone());
        let config = TlsConfig {
            identity: files.map(|(cert_file, key_file)| CertificateFiles { cert_file, key_file }),
            trusted_ca_file: self.trusted_ca.clone(),
            requires_client_cert: self.trusted_ca.is_some(),
            policy,
            ..TlsConfig::default()
        };
        let named = |error| format!("TLS towards the source: {:#}", anyhow::Error::from(error));
        Tls::open(config).map(Arc::new).map_err(named)
    }
}

fn standby(draft: &mut Draft) -> &mut StandbyFlags {
    draft.extensions.edit()
}

fn listen_takeover(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.listen_takeover_urls = optional_urls(value)?;
    Ok(())
}

fn urls(urls: &mut Vec<String>, text: &str) -> Result<(), ValueError> {
    *urls = if text.is_empty() { Vec::new() } else { values::urls(text)? };
    if urls.iter().all(|url| url.starts_with("http")) {
        Ok(())
    } else {
        Err("a standby's URLs begin with http:// or https://".to_owned())
    }
}

fn url(url: &mut Option<String>, text: &str) -> Result<(), ValueError> {
    let mut all = Vec::new();
    urls(&mut all, text)?;
    *url = all.pop();
    if all.is_empty() { Ok(()) } else { Err("expected one URL".to_owned()) }
}

fn file(path: &mut Option<PathBuf>, text: &str) -> Result<(), ValueError> {
    *path = (!text.is_empty()).then(|| text.into());
    Ok(())
}

fn compare_interval(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    let interval = Some(values::duration(text)?).filter(|it| *it >= Duration::from_secs(1));
    standby(draft).compare_interval = Some(interval.ok_or("expected at least 1s")?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_urls_make_a_trial_and_need_the_learners_flags() {
        let is_trial = |change: fn(&mut StandbyFlags)| {
            let mut flags = StandbyFlags {
                etcd_urls: vec!["http://127.0.0.1:2380".into()],
                etcd_client_urls: vec!["http://127.0.0.1:2379".into()],
                listen_url: Some("http://127.0.0.1:2390".into()),
                ..StandbyFlags::default()
            };
            change(&mut flags);
            let source = flags.open(Policy::default())?.unwrap().source;
            Ok::<_, String>(matches!(source, SourceConfig::Etcd(it) if it.trial.is_some()))
        };
        assert_eq!(is_trial(|_| ()), Ok(true));
        assert_eq!(is_trial(|it| it.etcd_client_urls.clear()), Ok(false));
        assert!(is_trial(|it| it.etcd_urls.clear()).unwrap_err().contains("peer URLs"));
        assert!(is_trial(|it| it.listen_url = None).unwrap_err().contains("listen-peer-url"));
        let with_ca = is_trial(|it| it.client_files.trusted_ca = Some("ca.pem".into()));
        assert!(with_ca.unwrap_err().contains("https"));
    }
}
