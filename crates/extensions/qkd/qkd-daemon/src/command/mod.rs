//! `quorate qkd`: queries or simulates a key manager.

mod figures;

use std::{ffi::OsString, net::SocketAddr, path::PathBuf, sync::Arc, thread};

use anyhow::Context;
use clap::{Args, CommandFactory, Parser, Subcommand};
use quorate_cli_common::{
    CliError,
    logging::{self, LogConfig, LogFormat},
    output,
};
use quorate_qkd::bb84::{Bb84Link, OpticalChannel};
use quorate_qkd::{KmeClient, KmeUrl, SIMULATED, SaeId, SimulatedKme};
use quorate_tls::{CertificateFiles, Tls, TlsConfig};

/// The sifted bits of each run of the served link.
const RUN_BITS: usize = 1 << 16;

/// Query a quantum key distribution (QKD) key manager, or run a SIMULATED one
#[derive(Debug, Parser)]
#[command(name = "quorate qkd")]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Serve ETSI GS QKD 014 from a SIMULATED BB84 link; its keys add no security
    Simulate(Simulate),
    /// Print a key manager's status for one peer, as JSON
    Status {
        /// URL of the key manager
        #[arg(long, value_name = "URL")]
        kme_url: KmeUrl,
        /// The key manager's id, which its certificate must name in place of the URL's host
        #[arg(long, value_name = "ID")]
        kme_id: Option<String>,
        /// The peer's SAE id
        peer: SaeId,
        #[command(flatten)]
        files: Files,
    },
    /// Compare the SIMULATED link with theory: error rates, Cascade's efficiency and key rates
    Figures {
        /// Sifted bits per run in the search for the highest error rate that yields a key
        #[arg(long, default_value_t = 1 << 21)]
        bits: usize,
        /// Number of runs with an eavesdropper
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..))]
        runs: u16,
        /// Random seed of all runs
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
}

#[derive(Debug, Args)]
struct Simulate {
    /// Address to listen on
    #[arg(long, default_value = "127.0.0.1:2390", value_name = "IP:PORT")]
    listen: SocketAddr,
    #[command(flatten)]
    files: Files,
    /// Loss of fibre and detectors, in decibels
    #[arg(long, default_value_t = 10.0)]
    loss_db: f64,
    /// Probability per pulse that a detector fires without a photon
    #[arg(long, default_value_t = 1e-6)]
    dark_count: f64,
    /// Probability that a photon reaches the wrong detector
    #[arg(long, default_value_t = 0.015)]
    misalignment: f64,
    /// Fraction of photons that an eavesdropper intercepts and resends, from 0 to 1
    #[arg(long, default_value_t = 0.0)]
    eavesdrop: f64,
    /// Random seed of all keys; by default a random one
    #[arg(long)]
    seed: Option<u64>,
}

#[derive(Debug, Args)]
#[allow(clippy::struct_field_names, reason = "they are the names of flags")]
struct Files {
    /// TLS certificate to present; a client's common name is its SAE id
    #[arg(long, value_name = "FILE")]
    cert_file: PathBuf,
    /// Private key of --cert-file
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
    /// CA that verifies the other side's certificate
    #[arg(long, value_name = "FILE")]
    trusted_ca_file: PathBuf,
}

impl Files {
    fn open(self, server_id: Option<String>) -> anyhow::Result<Tls> {
        let Self { cert_file, key_file, trusted_ca_file } = self;
        Ok(Tls::open(TlsConfig {
            identity: Some(CertificateFiles { cert_file, key_file }),
            trusted_ca_file: Some(trusted_ca_file),
            requires_client_cert: true,
            server_id,
            ..TlsConfig::default()
        })?)
    }
}

/// Its verbs and flags.
pub(crate) fn grammar() -> clap::Command {
    Arguments::command()
}

/// Runs one verb.
///
/// # Errors
/// The arguments are invalid, a file or address is unusable, or the key manager refuses.
pub(crate) fn run(arguments: Vec<OsString>) -> Result<(), CliError> {
    let verb = match Arguments::try_parse_from([vec!["quorate qkd".into()], arguments].concat()) {
        Ok(arguments) => arguments.verb,
        Err(error) if error.use_stderr() => return Err(CliError::Usage(error.to_string())),
        Err(help) => return Ok(output::line(help)?),
    };
    logging::start(&LogConfig { format: LogFormat::Console, ..LogConfig::default() })?;
    match verb {
        Verb::Simulate(arguments) => simulate(arguments)?,
        Verb::Status { kme_url, kme_id, peer, files } => {
            let status = KmeClient::new(kme_url, files.open(kme_id)?).status(&peer);
            output::line(format_args!("{:#}", status.map_err(anyhow::Error::new)?))?;
        }
        Verb::Figures { bits, runs, seed } => figures::print(bits, runs, seed)?,
    }
    Ok(())
}

fn simulate(arguments: Simulate) -> anyhow::Result<()> {
    let Simulate { listen, files, loss_db, dark_count, misalignment, eavesdrop, seed } = arguments;
    let channel = OpticalChannel { loss_db, dark_count, misalignment, intercepted: eavesdrop };
    let mut drawn = [0; 8];
    quorate_keys::entropy::fill(&mut drawn)?;
    let mut link = Bb84Link::new(channel, RUN_BITS, seed.unwrap_or(u64::from_le_bytes(drawn)))?;
    let tls = Arc::new(files.open(None)?);
    let kme = SimulatedKme::default();
    kme.distil(&mut link);
    let filled = kme.clone();
    thread::Builder::new().name("bb84".into()).spawn(move || filled.keep_filled(link))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listener = runtime.block_on(async { quorate_rpc::server::tcp_listener(listen) });
    let listener = listener.with_context(|| format!("listen on {listen}"))?;
    let address = listener.local_addr()?;
    output::line(format_args!(
        "{SIMULATED} key manager at https://{address}: its keys add no security"
    ))?;
    let Err(error) = runtime.block_on(kme.serve(listener, tls));
    Err(error).context("accept a connection")
}
