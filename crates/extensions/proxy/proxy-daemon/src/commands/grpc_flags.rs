//! The flags of `quorate grpc-proxy start`, which are those of etcd 3.7.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use quorate_cli_common::flags::values::duration;
use quorate_tls::TlsVersion;

use super::{Addresses, forget_empty, path_or_empty};

const MEMBERS: &str = "Connections to members";
const CLIENTS: &str = "Connections of clients";
const SIGNED: &str = "Signed requests to a Byzantine-safe cluster";
const LIST: &str = "Member list";

#[derive(Debug, Args)]
pub(super) struct Flags {
    #[command(flatten)]
    pub(super) addresses: Addresses,
    /// Prefix of all keys, which clients do not see
    #[arg(long, default_value = "", hide_default_value = true, value_name = "PREFIX")]
    pub(super) namespace: String,
    /// A further URL that serves only health and metrics
    #[arg(long, default_value = "", hide_default_value = true, value_name = "URL")]
    pub(super) metrics_addr: String,
    /// Log each call
    #[arg(long)]
    pub(super) debug: bool,

    /// Address of this proxy in the member list; empty for the cluster's list [default:
    /// --listen-addr]
    #[arg(long, value_name = "URL", help_heading = LIST)]
    pub(super) advertise_client_url: Option<String>,
    /// Key prefix under which proxies register, and list each other
    #[arg(long, default_value = "", hide_default_value = true, value_name = "PREFIX", help_heading = LIST)]
    pub(super) resolver_prefix: String,
    /// Time to live of the registration
    #[arg(long, default_value_t = 0, hide_default_value = true, value_name = "SECONDS", help_heading = LIST)]
    pub(super) resolver_ttl: u32,

    /// Interval at which the member list replaces the endpoints; 0 for never
    #[arg(long, default_value = "0", value_parser = duration, value_name = "DURATION", help_heading = MEMBERS)]
    pub(super) endpoints_auto_sync_interval: Duration,
    /// CAs that verify the members' certificates
    #[arg(long, value_parser = path_or_empty(), value_name = "FILE", help_heading = MEMBERS)]
    pub(super) cacert: Option<PathBuf>,
    /// Client certificate that the proxy presents to members; it must have no common name
    #[arg(long, value_parser = path_or_empty(), value_name = "FILE", help_heading = MEMBERS)]
    pub(super) cert: Option<PathBuf>,
    /// Key of --cert
    #[arg(long, value_parser = path_or_empty(), value_name = "FILE", help_heading = MEMBERS)]
    pub(super) key: Option<PathBuf>,
    /// Accept any certificate of a member; for tests only
    #[arg(long, help_heading = MEMBERS)]
    pub(super) insecure_skip_tls_verify: bool,
    /// Ping a member after it has been silent for this long; 0 means never
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "DURATION", help_heading = MEMBERS)]
    pub(super) dial_keepalive_time: Duration,
    /// Timeout for a member's reply to a ping
    #[arg(long, default_value = "20s", value_parser = duration, value_name = "DURATION", help_heading = MEMBERS)]
    pub(super) dial_keepalive_timeout: Duration,
    /// Also ping a member while no call is open
    #[arg(long, help_heading = MEMBERS)]
    pub(super) permit_without_stream: bool,
    /// Largest request to a member
    #[arg(long, default_value_t = 1_572_864, value_name = "BYTES", help_heading = MEMBERS)]
    pub(super) max_send_bytes: usize,
    /// Largest response of a member
    #[arg(long, default_value_t = 2_147_483_647, value_name = "BYTES", help_heading = MEMBERS)]
    pub(super) max_recv_bytes: usize,

    /// Server certificate that the proxy presents to clients
    #[arg(long, value_parser = path_or_empty(), value_name = "FILE", help_heading = CLIENTS)]
    pub(super) cert_file: Option<PathBuf>,
    /// Key of --cert-file
    #[arg(long, value_parser = path_or_empty(), value_name = "FILE", help_heading = CLIENTS)]
    pub(super) key_file: Option<PathBuf>,
    /// Require client certificates that are signed by one of these CAs (mTLS)
    #[arg(long, value_parser = path_or_empty(), value_name = "FILE", help_heading = CLIENTS)]
    pub(super) trusted_ca_file: Option<PathBuf>,
    /// Revoked client certificates
    #[arg(long, value_parser = path_or_empty(), value_name = "FILE", help_heading = CLIENTS)]
    pub(super) client_crl_file: Option<PathBuf>,
    /// Without --cert-file, use a self-signed certificate
    #[arg(long, help_heading = CLIENTS)]
    pub(super) auto_tls: bool,
    /// Directory of the self-signed certificate, and of proofs against lying members
    #[arg(long, default_value = "default.proxy", value_parser = path_or_empty(), value_name = "DIR", help_heading = CLIENTS)]
    pub(super) data_dir: PathBuf,
    /// Validity of the self-signed certificate
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(..=1000), value_name = "YEARS", help_heading = CLIENTS)]
    pub(super) self_signed_cert_validity: u64,
    /// Allowed cipher suites, separated by commas
    #[arg(long, value_delimiter = ',', value_name = "SUITES", help_heading = CLIENTS)]
    pub(super) listen_cipher_suites: Vec<String>,
    /// TLS1.2 or TLS1.3
    #[arg(long, default_value = "TLS1.2", value_name = "VERSION", help_heading = CLIENTS)]
    tls_min_version: String,
    /// TLS1.2 or TLS1.3
    #[arg(long, default_value = "", hide_default_value = true, value_name = "VERSION", help_heading = CLIENTS)]
    tls_max_version: String,
    /// Maximum concurrent calls per connection; 0 means the highest possible limit
    #[arg(long, default_value_t = 1 << 20, value_name = "COUNT", help_heading = CLIENTS)]
    pub(super) max_concurrent_streams: u32,
    /// Interval between pings to a client, at least 1s
    #[arg(long, default_value = "2h", value_parser = duration, value_name = "DURATION", help_heading = CLIENTS)]
    pub(super) grpc_keepalive_interval: Duration,
    /// Timeout for a client's reply to a ping
    #[arg(long, default_value = "20s", value_parser = duration, value_name = "DURATION", help_heading = CLIENTS)]
    pub(super) grpc_keepalive_timeout: Duration,

    /// Sign all calls with this user's key, and accept only replies that f+1 members confirm;
    /// --endpoints must name every member
    #[arg(long, value_name = "FILE", help_heading = SIGNED)]
    pub(super) signing_key_file: Option<PathBuf>,
    /// The root's certificate for that key [default: the key's file with the extension .crt]
    #[arg(long, value_name = "FILE", help_heading = SIGNED)]
    pub(super) signing_cert_file: Option<PathBuf>,
    /// The root public key that certifies users and members: root.pub
    #[arg(long, value_name = "FILE", help_heading = SIGNED)]
    pub(super) trusted_root_file: Option<PathBuf>,

    #[command(flatten)]
    unsupported: Unsupported,
}

/// etcd's flags that have no effect. Those that promise a behaviour are refused when set.
#[derive(Debug, Args)]
struct Unsupported {
    #[arg(long, hide = true)]
    enable_pprof: bool,
    #[arg(long, hide = true)]
    experimental_enable_grpc_logging: bool,
    #[arg(long, hide = true)]
    experimental_serializable_ordering: bool,
    #[arg(long, hide = true, default_value = "")]
    experimental_leasing_prefix: String,
    #[arg(long, hide = true, default_value = "5s", value_parser = duration)]
    grpc_keepalive_min_time: Duration,
}

impl Flags {
    /// Takes empty file names for flags that were not given, as etcd does.
    pub(super) fn without_empty_files(mut self) -> Self {
        for file in [
            &mut self.cacert,
            &mut self.cert,
            &mut self.key,
            &mut self.cert_file,
            &mut self.key_file,
            &mut self.trusted_ca_file,
            &mut self.client_crl_file,
        ] {
            forget_empty(file);
        }
        self
    }

    /// A warning for each flag that is set and has no effect.
    pub(super) fn warnings(&self) -> Vec<String> {
        let it = &self.unsupported;
        let flags = [
            (it.enable_pprof, "enable-pprof", "there is no Go runtime to profile; use perf"),
            (
                it.experimental_enable_grpc_logging,
                "experimental-enable-grpc-logging",
                "keys and values are never logged; --debug logs each call",
            ),
            (
                it.grpc_keepalive_min_time != Duration::from_secs(5),
                "grpc-keepalive-min-time",
                "clients may ping at any rate",
            ),
        ];
        let set = flags.into_iter().filter(|(is_set, ..)| *is_set);
        set.map(|(_, flag, reason)| format!("--{flag}: {reason}")).collect()
    }

    /// Refuses the flags that cannot be honoured, and those that contradict each other.
    pub(super) fn check(&self) -> Result<(), String> {
        if self.unsupported.experimental_serializable_ordering {
            return Err("--experimental-serializable-ordering is not supported: use linearizable \
                        reads, whose revisions never decrease"
                .to_owned());
        }
        if !self.unsupported.experimental_leasing_prefix.is_empty() {
            return Err("--experimental-leasing-prefix is not supported: the proxy caches \
                        nothing; a site serves reads while it is disconnected"
                .to_owned());
        }
        if self.cert.is_some() != self.key.is_some() {
            return Err("--cert and --key need each other".to_owned());
        }
        if self.cert_file.is_some() != self.key_file.is_some() {
            return Err("--cert-file and --key-file need each other".to_owned());
        }
        if self.client_crl_file.is_some() && self.trusted_ca_file.is_none() {
            return Err("--client-crl-file needs --trusted-ca-file".to_owned());
        }
        if self.auto_tls && self.self_signed_cert_validity == 0 {
            return Err("--auto-tls needs a --self-signed-cert-validity above 0".to_owned());
        }
        if self.signing_key_file.is_some() && !self.endpoints_auto_sync_interval.is_zero() {
            return Err("--endpoints-auto-sync-interval would believe one member: with \
                        --signing-key-file, name every member in --endpoints"
                .to_owned());
        }
        if self.trusted_root_file.is_some() && self.signing_key_file.is_none() {
            return Err("--trusted-root-file needs --signing-key-file".to_owned());
        }
        if self.resolver_prefix.is_empty() != (self.resolver_ttl == 0) {
            return Err("--resolver-prefix and a --resolver-ttl above 0 need each other".to_owned());
        }
        if !self.resolver_prefix.is_empty() && self.advertise_client_url.as_deref() == Some("") {
            return Err("--resolver-prefix needs an --advertise-client-url".to_owned());
        }
        if self.trusted_ca_file.is_some() && !self.serves_tls() {
            return Err(
                "--trusted-ca-file needs --cert-file and --key-file, or --auto-tls".to_owned()
            );
        }
        if self.metrics_addr.starts_with("https:") && !self.serves_tls() {
            return Err("an https --metrics-addr needs --cert-file and --key-file".to_owned());
        }
        let is_plain = |endpoint: &String| endpoint.starts_with("http://");
        if (self.cacert.is_some() || self.cert.is_some())
            && self.addresses.endpoints.iter().any(is_plain)
        {
            return Err("--cacert or --cert is set, but --endpoints has an http URL: write \
                        https:// in its place, or remove the TLS flags"
                .to_owned());
        }
        let restricts = self.listen_cipher_suites.iter().any(|suite| !suite.is_empty());
        match self.tls_versions()? {
            (Some(min), Some(max)) if min > max => {
                Err("--tls-min-version is above --tls-max-version".to_owned())
            }
            (min, _) if (restricts || min > Some(TlsVersion::Tls12)) && !self.serves_tls() => {
                Err("--listen-cipher-suites and --tls-min-version need --cert-file and \
                     --key-file, or --auto-tls: clients would be served without TLS"
                    .to_owned())
            }
            _ => Ok(()),
        }
    }

    pub(super) fn serves_tls(&self) -> bool {
        self.cert_file.is_some() || self.auto_tls
    }

    /// The lowest and the highest version for clients.
    pub(super) fn tls_versions(&self) -> Result<(Option<TlsVersion>, Option<TlsVersion>), String> {
        let version = |flag: &str, text: &str| {
            let version = (!text.is_empty()).then(|| text.parse()).transpose();
            version.map_err(|error| format!("--{flag}: {error}"))
        };
        let min = version("tls-min-version", &self.tls_min_version)?;
        Ok((min, version("tls-max-version", &self.tls_max_version)?))
    }
}
