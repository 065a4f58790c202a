//! `quorate gateway start`.

use std::{path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use clap::Args;
use quorate_cli_common::{
    CliError,
    flags::values,
    logging::{self, LogConfig},
};
use quorate_dial::Target;
use quorate_etcd_proxy::gateway::Gateway;
use quorate_rpc::TransportLimits;
use quorate_tls::{Tls, TlsConfig};
use tokio::time::timeout;

use super::{
    Addresses, check_no_loop, forget_empty, path_or_empty, runtime, stop_signal, without_scheme,
};
use quorate_daemon::server::{descriptors, sd_notify};

/// The time for a discovered endpoint to show its certificate.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(super) struct Flags {
    #[command(flatten)]
    addresses: Addresses,
    /// Time for which an endpoint that failed is tried last
    #[arg(long, default_value = "1m", value_parser = values::duration, value_name = "DURATION")]
    retry_delay: Duration,
    /// CAs that verify the endpoints of --discovery-srv at startup
    #[arg(long, value_parser = path_or_empty(), value_name = "FILE")]
    trusted_ca_file: Option<PathBuf>,
}

pub(super) fn run(mut flags: Flags) -> Result<(), CliError> {
    forget_empty(&mut flags.trusted_ca_file);
    let listen = flags.addresses.listen()?;
    let mut endpoints = flags.addresses.endpoints()?;
    check_no_loop(listen, &endpoints)?;
    let has_port = |it: &str| it.rsplit_once(':').is_some_and(|(_, it)| it.parse::<u16>().is_ok());
    let is_tcp = |it: &str| !it.starts_with("unix:") && !it.starts_with("unixs:");
    if let Some(wrong) = endpoints.iter().find(|it| !is_tcp(it) || !has_port(without_scheme(it))) {
        return Err(CliError::Usage(format!("--endpoints: {wrong:?} is not HOST:PORT")));
    }
    if flags.trusted_ca_file.is_some() && flags.addresses.server_name().is_none() {
        return Err(CliError::Usage(
            "--trusted-ca-file verifies only the endpoints of --discovery-srv, and no client: \
             remove it, and let the members require certificates"
                .to_owned(),
        ));
    }
    logging::start(&LogConfig::default())?;
    let runtime = runtime()?;
    let served = runtime.block_on(async {
        if let Some(domain) = flags.addresses.server_name() {
            endpoints = verified(&endpoints, &domain, flags.trusted_ca_file.clone()).await?;
        }
        let stop = stop_signal()?;
        let listener = quorate_rpc::server::tcp_listener(listen);
        let listener = listener.with_context(|| format!("cannot listen on {listen}"))?;
        let addresses: Vec<_> = endpoints.iter().map(|it| without_scheme(it).to_owned()).collect();
        let address = listener.local_addr()?;
        tracing::info!(%address, endpoints = addresses.join(","), "ready to proxy client requests");
        sd_notify::ready();
        // Each client also takes the descriptor of its connection to a member.
        let connections_max = descriptors::of_proxy() / 2;
        let connections_max = connections_max.min(TransportLimits::default().connections_max);
        tokio::select! {
            never = Gateway::new(addresses, flags.retry_delay).serve(listener, connections_max) => match never {},
            () = stop => anyhow::Ok(()),
        }
    });
    runtime.shutdown_background();
    Ok(served?)
}

/// The endpoints whose certificates are valid for `domain`.
async fn verified(
    endpoints: &[String],
    domain: &str,
    trusted_ca_file: Option<PathBuf>,
) -> anyhow::Result<Vec<String>> {
    let tls = Arc::new(Tls::open(TlsConfig { trusted_ca_file, ..TlsConfig::default() })?);
    let mut verified = Vec::new();
    for endpoint in endpoints {
        let target = Target::parse(endpoint, Some(&tls))?.with_server_name(Some(domain.to_owned()));
        let connected = timeout(HANDSHAKE_TIMEOUT, target.connect()).await;
        match connected.unwrap_or_else(|late| Err(late.into())) {
            Ok(_) => verified.push(endpoint.clone()),
            Err(error) => tracing::warn!(endpoint, %error, "left out a discovered endpoint"),
        }
    }
    ensure!(
        !verified.is_empty(),
        "--discovery-srv {domain}: no endpoint has a certificate for that name; check \
         --trusted-ca-file"
    );
    Ok(verified)
}
