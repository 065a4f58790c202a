//! `quorate grpc-proxy start` and `quorate gateway start`: the processes of etcd's two proxies.

mod gateway;
mod grpc;
mod grpc_flags;
#[cfg(test)]
mod tests;

use std::{
    ffi::OsString,
    net::{SocketAddr, ToSocketAddrs},
    path::PathBuf,
};

use anyhow::{Context, ensure};
use clap::{
    Arg, ArgAction, Args, Command, FromArgMatches,
    builder::{OsStringValueParser, TypedValueParser},
};
use quorate_cli_common::{CliError, dns, flags::values, output};
use tokio::{
    runtime::{Builder, Runtime},
    signal::unix::{SignalKind, signal},
};

pub(crate) fn grpc_grammar() -> Command {
    let about = "Run etcd's gRPC proxy: merged watches, a namespace, failover";
    with_start(grpc_flags::Flags::augment_args(Command::new("grpc-proxy")), about)
}

pub(crate) fn gateway_grammar() -> Command {
    let about = "Run etcd's TCP gateway: one address for all members";
    with_start(gateway::Flags::augment_args(Command::new("gateway")), about)
}

/// As in etcd, flags may stand on either side of `start`, and switches take Go's `=false`.
fn with_start(command: Command, about: &'static str) -> Command {
    let as_in_go = |flag: Arg| {
        if !matches!(flag.get_action(), ArgAction::SetTrue) {
            return flag.global(true);
        }
        let flag = flag.action(ArgAction::Set).value_parser(values::boolean).value_name("BOOL");
        let flag = flag.num_args(0..=1).require_equals(true).default_missing_value("true");
        flag.default_value("false").hide_default_value(true).required(false).global(true)
    };
    command
        .about(about)
        .long_about(None)
        .mut_args(as_in_go)
        .args_override_self(true)
        .subcommand(Command::new("start").about(about))
        .subcommand_required(true)
        .disable_help_subcommand(true)
}

/// Runs the gRPC proxy until a signal stops it. `program` is the name for messages.
pub(crate) fn run_grpc(program: &str, arguments: Vec<OsString>) -> Result<(), CliError> {
    let arguments = [vec!["grpc-proxy".into()], arguments].concat();
    let flags = parse::<grpc_flags::Flags>(grpc_grammar(), program, &arguments)?;
    flags.map_or(Ok(()), |it| grpc::run(&it.without_empty_files()))
}

/// The same for the gateway.
pub(crate) fn run_gateway(program: &str, arguments: Vec<OsString>) -> Result<(), CliError> {
    let arguments = [vec!["gateway".into()], arguments].concat();
    parse(gateway_grammar(), program, &arguments)?.map_or(Ok(()), gateway::run)
}

/// `None` if the help was asked for, and is printed.
fn parse<F: FromArgMatches>(
    grammar: Command,
    program: &str,
    arguments: &[OsString],
) -> Result<Option<F>, CliError> {
    let name = format!("{program} {}", grammar.get_name());
    let matches = grammar.bin_name(name).try_get_matches_from(arguments);
    match matches.and_then(|matches| F::from_arg_matches(&matches)) {
        Ok(flags) => Ok(Some(flags)),
        Err(error) if error.use_stderr() => Err(CliError::Usage(error.to_string())),
        Err(help) => Ok(output::line(help).map(|()| None)?),
    }
}

/// Templates leave the flags of unused files empty, which clap's own parser refuses.
fn path_or_empty() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

fn forget_empty(file: &mut Option<PathBuf>) {
    file.take_if(|path| path.as_os_str().is_empty());
}

/// The flags of both commands.
#[derive(Debug, Args)]
struct Addresses {
    /// Address to listen on
    #[arg(long, default_value = "127.0.0.1:23790", value_name = "HOST:PORT")]
    listen_addr: String,
    /// Client addresses of the members, separated by commas
    #[arg(long, default_value = "127.0.0.1:2379", value_delimiter = ',', value_name = "URLS")]
    endpoints: Vec<String>,
    /// Domain whose SRV records replace --endpoints
    #[arg(long, default_value = "", hide_default_value = true, value_name = "DOMAIN")]
    discovery_srv: String,
    /// Suffix of the service name in those records
    #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME")]
    discovery_srv_name: String,
    /// Accept discovered endpoints without TLS, or whose certificates do not name the domain
    #[arg(long)]
    insecure_discovery: bool,
}

impl Addresses {
    fn listen(&self) -> Result<SocketAddr, CliError> {
        let text = &self.listen_addr;
        let host = if text.starts_with(':') { "0.0.0.0" } else { "" };
        let found = format!("{host}{text}").to_socket_addrs().map_err(|error| error.to_string());
        // Go's listener prefers IPv4 too.
        let found =
            found.and_then(|all| all.min_by_key(SocketAddr::is_ipv6).ok_or("no address".into()));
        found.map_err(|error| {
            CliError::Usage(format!("--listen-addr {text:?} is not HOST:PORT: {error}"))
        })
    }

    fn endpoints(&self) -> anyhow::Result<Vec<String>> {
        let domain = &self.discovery_srv;
        if domain.is_empty() {
            // A template may leave a comma at the end of the list.
            let named = self.endpoints.iter().map(|it| it.trim()).filter(|it| !it.is_empty());
            let named: Vec<_> = named.map(str::to_owned).collect();
            ensure!(!named.is_empty(), "--endpoints is empty: name at least one member");
            return Ok(named);
        }
        let mut urls = dns::urls_in_dns("etcd-client", &self.discovery_srv_name, domain)?;
        urls.retain(|url| self.insecure_discovery || url.starts_with("https://"));
        ensure!(
            !urls.is_empty(),
            "--discovery-srv {domain}: no endpoint uses TLS; --insecure-discovery accepts them"
        );
        Ok(urls)
    }

    /// The name that members' certificates need instead of their host's, if DNS is not trusted.
    fn server_name(&self) -> Option<String> {
        Some(self.discovery_srv.clone()).filter(|it| !it.is_empty() && !self.insecure_discovery)
    }
}

/// `HOST:PORT` of an endpoint.
fn without_scheme(endpoint: &str) -> &str {
    endpoint.split_once("://").map_or(endpoint, |(_, address)| address).trim_end_matches('/')
}

/// Refuses an endpoint that is the proxy itself, since each request would circle without end. A
/// name that does not resolve yet passes.
fn check_no_loop(listen: SocketAddr, endpoints: &[String]) -> Result<(), CliError> {
    let is_own = |to: SocketAddr| {
        let is_local = to.ip().is_loopback() || to.ip().is_unspecified();
        to == listen || to.port() == listen.port() && listen.ip().is_unspecified() && is_local
    };
    let loops =
        |url: &&String| without_scheme(url).to_socket_addrs().is_ok_and(|mut it| it.any(is_own));
    match endpoints.iter().find(loops) {
        Some(endpoint) => Err(CliError::Usage(format!(
            "the endpoint {endpoint} is the proxy's own --listen-addr: name members in --endpoints"
        ))),
        None => Ok(()),
    }
}

fn runtime() -> anyhow::Result<Runtime> {
    Builder::new_multi_thread().enable_all().thread_name("proxy").build().context("start threads")
}

/// Resolves at SIGINT or SIGTERM. Needs a runtime.
fn stop_signal() -> anyhow::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt()).context("listen for signals")?;
    let mut terminate = signal(SignalKind::terminate()).context("listen for signals")?;
    Ok(async move {
        tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
        tracing::info!("stopping");
    })
}
