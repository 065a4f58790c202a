//! `quorate import tikv://PD,PD`: copies the keys of a running TiKV into a running cluster.

use std::path::Path;

use anyhow::Context;
use clap::{ArgMatches, Args, FromArgMatches, ValueEnum};
use quorate_cli_common::{
    CliError, output,
    progress::{ProgressReporter, ProgressUnit},
};
use quorate_ctl::{
    Program,
    args::{Global, bad_arguments},
    block_on,
    client::session::Session,
    signals::StopSignals,
};
use quorate_tikv_backup::{ImportSelection, TikvApiVersion};

use super::{PaceArgs, connect, report::Report, start_over::StartOverArgs};

/// The scheme of a TiKV source.
const SCHEME: &str = "tikv://";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    Raw,
    Txn,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ApiVersion {
    #[value(name = "1")]
    V1,
    #[value(name = "1ttl")]
    V1Ttl,
    #[value(name = "2")]
    V2,
}

/// The flags of an import from TiKV. `--cacert`, `--cert` and `--key` are for the source.
#[derive(Debug, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Options for a source tikv://PD,PD")]
pub(crate) struct TikvImportArgs {
    /// The kind of keys in the source; raw,txn for both
    #[arg(long, value_delimiter = ',')]
    mode: Vec<Mode>,
    /// The source's storage.api-version; 1ttl is 1 with storage.enable-ttl
    #[arg(long)]
    api_version: Option<ApiVersion>,
    /// The destination cluster, which must run with --tikv and hold no TiKV keys
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["data_dir", "initial_cluster", "etcd_wal_dir"])]
    dest_endpoints: Vec<String>,
    /// As --cacert, for the destination
    #[arg(long, value_name = "FILE")]
    dest_cacert: Option<String>,
    /// As --cert, for the destination
    #[arg(long, value_name = "FILE")]
    dest_cert: Option<String>,
    /// As --key, for the destination
    #[arg(long, value_name = "FILE")]
    dest_key: Option<String>,
    #[command(flatten)]
    start_over: StartOverArgs,
    #[command(flatten)]
    pace: PaceArgs,
}

/// Runs the import if `source` is a TiKV. Returns whether it is.
pub(crate) fn run(flags: &ArgMatches, source: &Path, client: &Global) -> Result<bool, CliError> {
    let args = TikvImportArgs::from_arg_matches(flags).map_err(anyhow::Error::new)?;
    let Some(endpoints) = args.endpoints(source.to_str())? else { return Ok(false) };
    args.run(endpoints, client.clone()).map(|()| true)
}

impl TikvImportArgs {
    /// PD's endpoints, if `source` is a TiKV.
    ///
    /// # Errors
    /// It is not, but one of these flags is given.
    fn endpoints(&self, source: Option<&str>) -> Result<Option<Vec<String>>, CliError> {
        match source.and_then(|source| source.strip_prefix(SCHEME)) {
            Some(list) => Ok(Some(list.split(',').map(str::to_owned).collect())),
            None if *self == Self::default() => Ok(None),
            None => Err(bad_arguments(
                "--mode, --api-version, --concurrency, --rate-limit, --start-over and --dest-* are \
                 for a source tikv://HOST:PORT",
            )),
        }
    }

    /// Imports from the PD at `endpoints`, which is reached with the flags of `client`.
    fn run(self, endpoints: Vec<String>, client: Global) -> Result<(), CliError> {
        let selection = self.selection()?;
        // The destination gets the source's timeouts, and none of its trust or secrets.
        let destination = Global {
            endpoints: self.dest_endpoints,
            cacert: self.dest_cacert,
            cert: self.dest_cert,
            key: self.dest_key,
            insecure_transport: true,
            insecure_skip_tls_verify: false,
            ..client.clone()
        };
        let session = |global| {
            let (user, password, auth_jwt_token, discovery_srv) = Default::default();
            let global = Global { user, password, auth_jwt_token, discovery_srv, ..global };
            Session::new(Program::Quorate, global.unsigned(), "")
        };
        let source = session(Global { endpoints, ..client })?;
        let destination = session(destination)?;
        block_on(Box::pin(import(&source, selection, &destination, &self.start_over, self.pace)))
    }

    fn selection(&self) -> Result<ImportSelection, CliError> {
        let is_complete = !self.mode.is_empty() && !self.dest_endpoints.is_empty();
        let Some(version) = self.api_version.filter(|_| is_complete) else {
            return Err(bad_arguments(
                "an import from TiKV needs --dest-endpoints, and, since TiKV cannot tell what it \
                 holds, --mode (raw, txn or raw,txn) and --api-version (1, 1ttl or 2)",
            ));
        };
        let raw = self.mode.contains(&Mode::Raw);
        let txn = self.mode.contains(&Mode::Txn);
        let version = match version {
            ApiVersion::V1 => TikvApiVersion::V1,
            ApiVersion::V1Ttl if txn => {
                return Err(bad_arguments("--api-version 1ttl has raw keys only"));
            }
            ApiVersion::V1Ttl => TikvApiVersion::V1Ttl,
            ApiVersion::V2 => TikvApiVersion::V2,
        };
        Ok(ImportSelection { version, raw, txn })
    }
}

async fn import(
    source: &Session,
    selection: ImportSelection,
    destination: &Session,
    start_over: &StartOverArgs,
    pace: PaceArgs,
) -> Result<(), CliError> {
    let from = connect(source).await.context("reach the source")?.with_pace(pace.into());
    let to = connect(destination).await.context("reach the destination")?.with_pace(pace.into());
    let mut stop = StopSignals::listen()?;
    let starts_over = Box::pin(start_over.set_aside(&to, Path::new("."), false, &mut stop)).await?;
    let imported = stop.cancels(async {
        let progress = ProgressReporter::begin("import regions", ProgressUnit::Bytes, None);
        let count = |bytes| progress.add(bytes);
        let outcome = quorate_tikv_backup::import(&from, selection, &to, starts_over, &count);
        let outcome = outcome.await;
        Ok(progress.end(outcome).context("import")?)
    });
    let imported = imported.await;
    from.release_safe_point().await;
    let outcome = imported?;
    if outcome.contents.spaces.is_empty() {
        output::complain("the source has no such keys: check --mode and --api-version");
    }
    destination.show(&Report::of_outcome("Imported and verified".to_owned(), outcome))
}
