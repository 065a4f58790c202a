//! `quorate grpc-proxy start`.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use quorate_cli_common::{
    CliError,
    flags::values,
    logging::{self, LogConfig},
};
use quorate_etcd_proxy::{
    Advertisement, CLIENT_BYTES_MAX, Dialer, Members, Proxy, ProxySettings, Registration,
    SignedMembers, upstream::Upstream,
};
use quorate_rpc::{
    CallReporting, ClientTransport, TransportLimits,
    metrics::TransportMetrics,
    server::{ListenAddress, ListenConfig, serve},
};
use quorate_tls::{CertificateFiles, Policy, Tls, TlsConfig, self_signed};
use tracing::Level;

use super::{check_no_loop, grpc_flags::Flags, runtime, stop_signal};
use quorate_daemon::server::{descriptors, sd_notify};

const YEAR: Duration = Duration::from_hours(365 * 24);

/// The size of a request when `--max-send-bytes` is 0, as in etcd's client.
const CLIENT_SEND_BYTES: usize = 2 << 20;

pub(super) fn run(flags: &Flags) -> Result<(), CliError> {
    flags.check().map_err(CliError::Usage)?;
    let address = flags.addresses.listen()?;
    let endpoints = flags.addresses.endpoints()?;
    check_no_loop(address, &endpoints)?;
    let level = if flags.debug { Level::DEBUG } else { Level::INFO };
    logging::start(&LogConfig { level, ..LogConfig::default() })?;
    for warning in flags.warnings() {
        tracing::warn!(warning, "a setting has no effect");
    }
    let listen = listen_config(flags, address)?;
    let runtime = runtime()?;
    let entered = runtime.enter();
    let stop = stop_signal()?;
    let metrics = TransportMetrics::default();
    let proxy =
        Arc::new(Proxy::new(upstream(flags, &endpoints)?, settings(flags), metrics.clone()));
    let defaults = TransportLimits::default();
    let limits = TransportLimits {
        client_bytes_max: CLIENT_BYTES_MAX,
        partial_bytes_max: CLIENT_BYTES_MAX as u64 / 2,
        connections_max: descriptors::of_proxy().min(defaults.connections_max),
        concurrent_streams_max: match flags.max_concurrent_streams {
            0 => defaults.concurrent_streams_max,
            streams => streams.min(defaults.concurrent_streams_max),
        },
        keepalive_interval: flags.grpc_keepalive_interval,
        keepalive_timeout: flags.grpc_keepalive_timeout,
        ..defaults
    };
    drop(entered);
    let transport = Arc::new(ClientTransport::new(limits, CallReporting::default(), metrics));
    let running = serve(&transport, vec![proxy.clone()], &listen).map_err(anyhow::Error::new)?;
    let address = running.addresses().first().map(ToString::to_string);
    tracing::info!(address, endpoints = endpoints.join(","), "started gRPC proxy");
    sd_notify::ready();
    runtime.block_on(proxy.register_until(stop));
    running.stop();
    runtime.shutdown_background();
    Ok(())
}

/// The client of the cluster. Called inside the runtime.
fn upstream(flags: &Flags, endpoints: &[String]) -> anyhow::Result<Arc<dyn Upstream>> {
    let positive = |duration: Duration| Some(duration).filter(|it| !it.is_zero());
    let dialer = Dialer {
        tls: tls_to_members(flags)?,
        server_name: flags.addresses.server_name(),
        ping_interval: positive(flags.dial_keepalive_time),
        ping_timeout: positive(flags.dial_keepalive_timeout).unwrap_or(Duration::from_secs(20)),
        pings_idle: flags.permit_without_stream,
        response_bytes_max: if flags.max_recv_bytes == 0 {
            usize::MAX
        } else {
            flags.max_recv_bytes
        },
    };
    let keys = quorate_etcd_signed::read_keys(
        flags.signing_key_file.as_deref(),
        flags.signing_cert_file.as_deref(),
        flags.trusted_root_file.as_deref(),
    );
    if let Some(keys) = keys.map_err(anyhow::Error::msg)? {
        tracing::info!(user = keys.claims().user, "all clients of this proxy act as one user");
        let signed = SignedMembers::start(keys, endpoints, dialer, flags.data_dir.clone());
        return Ok(Arc::new(signed.map_err(anyhow::Error::msg)?));
    }
    let members = Members::start(endpoints, dialer, positive(flags.endpoints_auto_sync_interval));
    Ok(Arc::new(members.map_err(anyhow::Error::msg)?))
}

fn settings(flags: &Flags) -> ProxySettings {
    let url = flags.advertise_client_url.as_ref().unwrap_or(&flags.addresses.listen_addr);
    let registration =
        Registration { prefix: flags.resolver_prefix.clone(), ttl: flags.resolver_ttl };
    let advertisement = Advertisement {
        name: host_name(),
        url: url.clone(),
        registration: Some(registration).filter(|it| !it.prefix.is_empty()),
    };
    ProxySettings {
        namespace: flags.namespace.clone(),
        request_bytes_max: if flags.max_send_bytes == 0 {
            CLIENT_SEND_BYTES
        } else {
            flags.max_send_bytes
        },
        advertisement: Some(advertisement).filter(|it| !it.url.is_empty()),
    }
}

/// Clients take a member without a name for one that has not started.
fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    Some(name.trim()).filter(|name| !name.is_empty()).unwrap_or("grpc-proxy").to_owned()
}

fn identity(cert: Option<&PathBuf>, key: Option<&PathBuf>) -> Option<CertificateFiles> {
    Some(CertificateFiles { cert_file: cert?.clone(), key_file: key?.clone() })
}

/// `None` if no flag asks for TLS.
fn tls_to_members(flags: &Flags) -> anyhow::Result<Option<Arc<Tls>>> {
    let config = TlsConfig {
        client_identity: identity(flags.cert.as_ref(), flags.key.as_ref()),
        trusted_ca_file: flags.cacert.clone(),
        trusts_any_server: flags.insecure_skip_tls_verify,
        ..TlsConfig::default()
    };
    if flags.insecure_skip_tls_verify {
        tracing::warn!("--insecure-skip-tls-verify is set: any server can pose as a member");
    }
    Ok(if config == TlsConfig::default() { None } else { Some(Arc::new(Tls::open(config)?)) })
}

fn listen_config(flags: &Flags, address: SocketAddr) -> Result<ListenConfig, CliError> {
    let mut config = ListenConfig::default();
    if !flags.metrics_addr.is_empty() {
        let wrong = |error| CliError::Usage(format!("--metrics-addr: {error}"));
        for url in values::urls(&flags.metrics_addr).map_err(wrong)? {
            config.listen_metrics.push(values::client_address(&url).map_err(wrong)?);
        }
    }
    let (version_min, version_max) = flags.tls_versions().map_err(CliError::Usage)?;
    let mut cipher_suites = flags.listen_cipher_suites.clone();
    cipher_suites.retain(|suite| !suite.is_empty());
    if !flags.serves_tls() {
        return Ok(ListenConfig { listen: vec![ListenAddress::Tcp(address)], ..config });
    }
    let policy = Policy { version_min, version_max, cipher_suites, ..Policy::default() };
    let tls = Some(Arc::new(tls_to_clients(flags, address, policy)?));
    Ok(ListenConfig { listen: vec![ListenAddress::Tls(address)], tls, ..config })
}

fn tls_to_clients(flags: &Flags, address: SocketAddr, policy: Policy) -> anyhow::Result<Tls> {
    let identity = if let Some(files) = identity(flags.cert_file.as_ref(), flags.key_file.as_ref())
    {
        files
    } else {
        let url = format!("https://{}", flags.addresses.listen_addr);
        let hosts = [values::host_of(&url).to_owned(), address.ip().to_string()];
        let validity = YEAR * u32::try_from(flags.self_signed_cert_validity)?;
        self_signed(&flags.data_dir.join("fixtures/proxy"), &hosts, validity)?
    };
    Ok(Tls::open(TlsConfig {
        identity: Some(identity),
        requires_client_cert: flags.trusted_ca_file.is_some(),
        trusted_ca_file: flags.trusted_ca_file.clone(),
        crl_file: flags.client_crl_file.clone(),
        policy,
        ..TlsConfig::default()
    })?)
}
