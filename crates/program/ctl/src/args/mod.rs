//! The global flags, and helpers that parse positional arguments.
//!
//! [`syntax`] adapts clap to etcdctl's parser.

pub(crate) mod consistency;
pub mod syntax;
mod verb_help;

use std::{ffi::OsString, os::unix::ffi::OsStringExt, path::PathBuf, time::Duration};

use bytes::Bytes;
use clap::Args;
use quorate_cli_common::{CliError, dns, flags, go, output, terminal};
use quorate_tls::{CertificateFiles, Tls, TlsConfig};

use crate::{exit, slot};

/// The default request size limit, as in etcdctl.
const CTL_REQUEST_BYTES_MAX: usize = 2 << 20;

/// The default response size limit, as in etcdctl.
const ANSWER_BYTES_MAX: usize = i32::MAX as usize;

/// The global flags.
#[derive(Clone, Debug, Args)]
pub struct Global {
    /// Comma-separated gRPC endpoints
    #[arg(
        long,
        global = true,
        env = "ETCDCTL_ENDPOINTS",
        default_value = "127.0.0.1:2379",
        value_delimiter = ','
    )]
    #[arg(help_heading = "Connection")]
    pub endpoints: Vec<String>,
    /// Output format: fields, json, protobuf, simple or table
    #[arg(short, long, global = true, env = "ETCDCTL_WRITE_OUT", default_value = "simple")]
    #[arg(help_heading = "Output")]
    pub write_out: String,
    /// Print byte strings in hexadecimal
    #[arg(long, global = true, env = "ETCDCTL_HEX")]
    #[arg(help_heading = "Output")]
    pub hex: bool,
    /// CA bundle that verifies the servers' certificates
    #[arg(long, global = true, env = "ETCDCTL_CACERT", value_name = "FILE")]
    #[arg(help_heading = "TLS")]
    pub cacert: Option<String>,
    /// Client certificate
    #[arg(long, global = true, env = "ETCDCTL_CERT", value_name = "FILE")]
    #[arg(help_heading = "TLS")]
    pub cert: Option<String>,
    /// Private key of the client certificate
    #[arg(long, global = true, env = "ETCDCTL_KEY", value_name = "FILE")]
    #[arg(help_heading = "TLS")]
    pub key: Option<String>,
    /// Do not verify the servers' certificates (for tests only)
    #[arg(long, global = true, env = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY")]
    #[arg(help_heading = "TLS")]
    pub insecure_skip_tls_verify: bool,
    /// Connect without TLS to endpoints that have no scheme, unless another TLS flag is given
    #[arg(long, global = true, env = "ETCDCTL_INSECURE_TRANSPORT", default_value_t = true)]
    #[arg(help_heading = "TLS")]
    pub insecure_transport: bool,
    /// Timeout for establishing a connection
    #[arg(long, global = true, env = "ETCDCTL_DIAL_TIMEOUT", default_value = "2s", value_parser = flags::duration)]
    #[arg(help_heading = "Connection")]
    pub dial_timeout: Duration,
    /// Timeout for short-running commands
    #[arg(long, global = true, env = "ETCDCTL_COMMAND_TIMEOUT", default_value = "5s", value_parser = flags::duration)]
    #[arg(help_heading = "Connection")]
    pub command_timeout: Duration,
    /// Interval between keepalive pings on an idle connection
    #[arg(long, global = true, env = "ETCDCTL_KEEPALIVE_TIME", default_value = "2s", value_parser = flags::duration)]
    #[arg(help_heading = "Connection")]
    pub keepalive_time: Duration,
    /// Timeout for the reply to a keepalive ping
    #[arg(long, global = true, env = "ETCDCTL_KEEPALIVE_TIMEOUT", default_value = "6s", value_parser = flags::duration)]
    #[arg(help_heading = "Connection")]
    pub keepalive_timeout: Duration,
    /// NAME or NAME:PASSWORD; prompts for the password if none is given
    #[arg(long, global = true, env = "ETCDCTL_USER", default_value = "")]
    #[arg(help_heading = "Authentication")]
    pub user: String,
    /// Password; with this flag, --user may contain colons
    #[arg(
        long,
        global = true,
        env = "ETCDCTL_PASSWORD",
        default_value = "",
        allow_hyphen_values = true
    )]
    #[arg(help_heading = "Authentication")]
    pub password: String,
    /// JWT to authenticate with, instead of a user and password
    #[arg(long, global = true, env = "ETCDCTL_AUTH_JWT_TOKEN", default_value = "")]
    #[arg(help_heading = "Authentication")]
    pub auth_jwt_token: String,
    /// Maximum size of a request in bytes; 0 means 2 MiB
    #[arg(long, global = true, env = "ETCDCTL_MAX_REQUEST_BYTES", default_value_t = 0)]
    #[arg(help_heading = "Connection")]
    pub max_request_bytes: usize,
    /// Maximum size of a response in bytes; 0 means 2 GiB
    #[arg(long, global = true, env = "ETCDCTL_MAX_RECV_BYTES", default_value_t = 0)]
    #[arg(help_heading = "Connection")]
    pub max_recv_bytes: usize,
    /// global, site, session, bounded(T) or local; a comma-separated list is tried in order
    #[arg(long, global = true, value_name = "LEVELS", value_parser = consistency::levels)]
    #[arg(help_heading = "Consistency")]
    pub consistency_level: Option<String>,
    /// File that stores the session token; makes session the default consistency level
    #[arg(long, global = true, value_name = "FILE")]
    #[arg(help_heading = "Consistency")]
    pub session_file: Option<PathBuf>,
    /// Log each connection and call to standard error
    #[arg(long, global = true, env = "ETCDCTL_DEBUG")]
    #[arg(help_heading = "Output")]
    pub debug: bool,
    /// Look up the endpoints in this domain's SRV records
    #[arg(long, global = true, env = "ETCDCTL_DISCOVERY_SRV", short, default_value = "")]
    #[arg(help_heading = "DNS discovery")]
    pub discovery_srv: String,
    /// Suffix of the service name in the SRV records
    #[arg(long, global = true, env = "ETCDCTL_DISCOVERY_SRV_NAME", default_value = "")]
    #[arg(help_heading = "DNS discovery")]
    pub discovery_srv_name: String,
    /// If false, accept only TLS endpoints whose certificates name the discovery domain
    #[arg(long, global = true, env = "ETCDCTL_INSECURE_DISCOVERY", default_value_t = true)]
    #[arg(help_heading = "DNS discovery")]
    pub insecure_discovery: bool,
    /// Sign requests to a Byzantine-safe cluster with this key, and accept only replies that f+1
    /// members confirm; --endpoints must name every member
    #[arg(long, global = true, env = "ETCDCTL_SIGNING_KEY_FILE", value_name = "FILE")]
    #[arg(help_heading = "Signed requests")]
    pub signing_key_file: Option<PathBuf>,
    /// The root's certificate for that key; by default the key's file with the extension .crt
    #[arg(long, global = true, env = "ETCDCTL_SIGNING_CERT_FILE", value_name = "FILE")]
    #[arg(help_heading = "Signed requests")]
    pub signing_cert_file: Option<PathBuf>,
    /// The root public key that certifies users and members: root.pub
    #[arg(long, global = true, env = "ETCDCTL_TRUSTED_ROOT_FILE", value_name = "FILE")]
    #[arg(help_heading = "Signed requests")]
    pub trusted_root_file: Option<PathBuf>,
}

impl Global {
    /// A copy without the flags of signed requests.
    #[must_use]
    pub fn unsigned(self) -> Self {
        Self { signing_key_file: None, signing_cert_file: None, trusted_root_file: None, ..self }
    }

    /// Whether a signing key or its certificate is given.
    pub fn has_signing_key(&self) -> bool {
        self.signing_key_file.is_some() || self.signing_cert_file.is_some()
    }

    /// Drops a signing key, with a warning: one member gives a backup.
    #[must_use]
    pub fn for_backup(self) -> Self {
        if !self.has_signing_key() {
            return self;
        }
        output::complain("a backup is not signed: its member is believed");
        self.unsigned()
    }

    /// Fails if a given flag belongs to an extension that this build lacks.
    pub(crate) fn refuse_absent(&self) -> anyhow::Result<()> {
        let files = [
            ("--session-file", &self.session_file),
            ("--signing-key-file", &self.signing_key_file),
            ("--signing-cert-file", &self.signing_cert_file),
            ("--trusted-root-file", &self.trusted_root_file),
        ];
        files.iter().filter(|it| it.1.is_some()).try_for_each(|it| slot::refuse_absent(it.0))
    }

    /// The TLS configuration, or `None` if no flag or endpoint asks for TLS.
    ///
    /// # Errors
    /// A certificate or key file cannot be used.
    pub(crate) fn tls(&self) -> Result<Option<Tls>, CliError> {
        // An empty variable counts as unset, as in etcdctl.
        let file = |path: &Option<String>| {
            path.as_ref().filter(|path| !path.is_empty()).map(PathBuf::from)
        };
        let [cacert, cert, key] = [&self.cacert, &self.cert, &self.key].map(file);
        let is_asked = [&cacert, &cert, &key].into_iter().any(Option::is_some)
            || self.insecure_skip_tls_verify
            || !self.insecure_transport
            || self.endpoints.iter().any(|it| it.contains("https://") || it.contains("unixs:"));
        let identity = match (cert, key) {
            (None, None) => None,
            (Some(cert_file), Some(key_file)) => Some(CertificateFiles { cert_file, key_file }),
            (_, _) => return Err(bad_arguments("--cert and --key must be given together")),
        };
        let config = TlsConfig {
            client_identity: identity,
            trusted_ca_file: cacert,
            trusts_any_server: self.insecure_skip_tls_verify,
            ..TlsConfig::default()
        };
        let tls = is_asked.then(|| Tls::open(config)).transpose();
        tls.map_err(|error| CliError::Failed(error.into()))
    }

    /// Normalizes the endpoints, or replaces them with the SRV records of `--discovery-srv`.
    pub(crate) fn discover(&mut self) -> Result<(), CliError> {
        self.endpoints = self.endpoints.iter().map(|given| endpoint(given)).collect();
        let domain = &self.discovery_srv;
        if domain.is_empty() {
            return Ok(());
        }
        self.endpoints = dns::urls_in_dns("etcd-client", &self.discovery_srv_name, domain)?;
        self.endpoints.retain(|url| self.insecure_discovery || url.starts_with("https://"));
        if self.endpoints.is_empty() {
            return Err(coded(1, format!("--discovery-srv {domain}: no endpoint uses TLS")));
        }
        Ok(())
    }

    /// The name that certificates must have instead of their host's, if DNS is not trusted.
    pub fn server_name(&self) -> Option<String> {
        (!self.insecure_discovery && !self.discovery_srv.is_empty())
            .then(|| self.discovery_srv.clone())
    }

    /// The request size limit.
    pub fn request_bytes_max(&self) -> usize {
        if self.max_request_bytes == 0 { CTL_REQUEST_BYTES_MAX } else { self.max_request_bytes }
    }

    /// The response size limit.
    pub(crate) fn answer_bytes_max(&self) -> usize {
        if self.max_recv_bytes == 0 { ANSWER_BYTES_MAX } else { self.max_recv_bytes }
    }
}

/// Parses an endpoint as etcdctl does: a CSV item whose user and password are ignored. They are
/// removed here because errors quote endpoints.
fn endpoint(given: &str) -> String {
    let given = given.trim().trim_matches('"');
    let bare = match given.rsplit_once('@') {
        Some((before, address)) if !given.starts_with("unix") => match before.split_once("://") {
            Some((scheme, _)) => format!("{scheme}://{address}"),
            None => address.to_owned(),
        },
        _ => given.to_owned(),
    };
    // Go dials the local system for an address without a host.
    match bare.split_once("://") {
        None if bare.starts_with(':') => format!("localhost{bare}"),
        Some((scheme @ ("http" | "https"), address)) if address.starts_with(':') => {
            format!("{scheme}://localhost{address}")
        }
        _ => bare,
    }
}

/// An error with this exit code and text.
pub fn coded(code: u8, text: impl Into<String>) -> CliError {
    CliError::Coded(code, text.into())
}

/// An error with the exit code for bad arguments.
pub fn bad_arguments(text: impl Into<String>) -> CliError {
    coded(exit::ARGUMENTS, text)
}

/// Returns exactly `N` arguments, or an error with the text `wrong`.
pub(crate) fn exactly<const N: usize>(
    arguments: Vec<String>,
    wrong: &str,
) -> Result<[String; N], CliError> {
    arguments.try_into().map_err(|_| bad_arguments(wrong))
}

/// The raw bytes of an argument.
pub fn bytes(argument: OsString) -> Bytes {
    Bytes::from(argument.into_vec())
}

/// Parses a hexadecimal lease id. `what` names the argument in the error.
pub(crate) fn lease_id(text: &str, what: &str) -> Result<i64, CliError> {
    i64::from_str_radix(text, 16).map_err(|_| {
        let why = no_number("ParseInt", text, "a hexadecimal number of 64 bits");
        bad_arguments(format!("bad {what} ({why}), expecting ID in Hex"))
    })
}

/// The error text for a `text` that is not the `wanted` number. Under the name `etcdctl` it is that
/// of the Go function `parser`.
pub(crate) fn no_number(parser: &str, text: &str, wanted: &str) -> String {
    if terminal::stands_in_for_etcd() {
        format!("strconv.{parser}: parsing {text:?}: invalid syntax")
    } else {
        format!("{text:?} is not {wanted}")
    }
}

/// Rejects a surplus argument of `verb`, which etcdctl silently ignores.
pub(crate) fn no_more(verb: &str, surplus: Option<Bytes>) -> Result<(), CliError> {
    match surplus.filter(|_| !terminal::stands_in_for_etcd()) {
        None => Ok(()),
        Some(surplus) => Err(bad_arguments(format!(
            "{verb} takes two arguments at most, and {} is a third: quote arguments that contain spaces",
            go::quoted(&surplus)
        ))),
    }
}

/// The key and range end that select all keys with this prefix.
pub fn prefix_range(prefix: &[u8]) -> (Bytes, Bytes) {
    quorate_etcd_kv::KeyRange::of_prefix(prefix)
}

/// The first key after all keys with this prefix, or [`no_end`] if there is none.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    prefix_range(prefix).1
}

/// The range end that means "no upper bound".
pub fn no_end() -> Bytes {
    Bytes::from_static(b"\0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_lose_quotes_and_credentials() {
        for (given, read) in [
            (" \"a:1\"\r", "a:1"),
            ("https://ann:p@ss@a:1", "https://a:1"),
            ("ann:pass@a:1", "a:1"),
            (":1", "localhost:1"),
            ("https://:1", "https://localhost:1"),
            ("unix:///run/etcd@1.sock", "unix:///run/etcd@1.sock"),
        ] {
            assert_eq!(endpoint(given), read);
        }
    }
}
