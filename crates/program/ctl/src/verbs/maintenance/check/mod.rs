//! `check perf` and `check datascale`, with etcdctl's workloads and pass thresholds. Both delete
//! what they wrote.

mod load;
mod memory;

use std::{sync::Arc, time::Duration};

use clap::{Args, Subcommand};
use quorate_cli_common::{CliError, flags, output};
use quorate_etcd_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, RangeRequest};

use crate::{
    args::{coded, prefix_range},
    client::session::Session,
    exit,
    signals::StopSignals,
    verbs::maintenance,
};
use load::{Load, Pace, Tally};

/// The share of the target write rate that must be exceeded.
const PASSING_SHARE: f64 = 0.9;
/// The slowest write that passes.
const PASSING_SLOWEST_SECONDS: f64 = 0.5;
/// The largest standard deviation that passes.
const PASSING_DEVIATION_SECONDS: f64 = 0.1;
/// The minimum timeout of a check's calls: some delete millions of keys.
const CALL_TIMEOUT_MIN: Duration = Duration::from_secs(30);

/// `check`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum CheckVerb {
    /// Write at a fixed rate, and check throughput and latency
    Perf {
        #[command(flatten)]
        args: CheckArgs,
        /// Duration of the load (not in etcdctl)
        #[arg(long, default_value = "60s", value_parser = flags::duration)]
        duration: Duration,
    },
    /// Write many keys, and report the first endpoint's memory growth
    Datascale(CheckArgs),
}

/// The flags of both checks.
#[derive(Clone, Debug, Args)]
pub(crate) struct CheckArgs {
    /// Size of the workload: s, m, l or xl
    #[arg(long, default_value = "s")]
    load: String,
    /// Prefix to write under, which must be empty [default: /etcdctl-check-perf/ or
    /// /etcdctl-check-datascale/]
    #[arg(long)]
    prefix: Option<String>,
    /// Compact the whole history afterwards
    #[arg(long)]
    auto_compact: bool,
    /// Defragment each endpoint afterwards
    #[arg(long)]
    auto_defrag: bool,
}

/// The parameters that `--load` selects.
struct Size {
    clients: usize,
    writes_per_second: u32,
    keys: u32,
}

impl CheckArgs {
    fn size(&self) -> Result<Size, CliError> {
        let (clients, writes_per_second, keys) = match &*self.load {
            "s" | "small" => (50, 150, 10_000),
            "m" | "medium" => (200, 1000, 100_000),
            "l" | "large" => (500, 8000, 1_000_000),
            "xl" | "xLarge" => (1000, 15_000, 3_000_000),
            other => return Err(coded(exit::FEATURE, format!("unknown load option {other}"))),
        };
        Ok(Size { clients, writes_per_second, keys })
    }
}

/// Runs a verb of `check`.
pub(crate) async fn run(session: &Session, verb: CheckVerb) -> Result<(), CliError> {
    let mut session = session.clone();
    let global = Arc::make_mut(&mut session.global);
    global.command_timeout = global.command_timeout.max(CALL_TIMEOUT_MIN);
    match verb {
        CheckVerb::Perf { args, duration } => perf(&session, &args, duration).await,
        CheckVerb::Datascale(args) => datascale(&session, &args).await,
    }
}

async fn perf(session: &Session, args: &CheckArgs, duration: Duration) -> Result<(), CliError> {
    let Size { clients, writes_per_second, .. } = args.size()?;
    let prefix = args.prefix.as_deref().unwrap_or("/etcdctl-check-perf/");
    let pace = Pace::Steady { writes_per_second, duration };
    let load = Load { prefix: prefix.into(), clients, key_bytes: 256, value_bytes: 1024, pace };
    ensure_unused(session, prefix).await?;
    let mut stop = StopSignals::listen()?;
    let tally = load.run(session, &mut stop).await;
    stop.cancels(clean_up(session, args, prefix)).await?;
    let tally = tally?;
    let mut passed = report_errors(&tally)?;
    for (passes, text) in verdicts(&tally, writes_per_second) {
        output::line(text)?;
        passed &= passes;
    }
    output::line(if passed { "PASS" } else { "FAIL" })?;
    if passed { Ok(()) } else { Err(CliError::Silent(1)) }
}

fn verdicts(tally: &Tally, writes_per_second: u32) -> [(bool, String); 3] {
    let rate = tally.rate();
    let slowest = tally.slowest_seconds;
    let deviation = tally.deviation();
    let verdict = |passes, good, bad, figure| {
        (passes, if passes { format!("PASS: {good} {figure}") } else { format!("{bad}: {figure}") })
    };
    [
        verdict(
            rate > PASSING_SHARE * f64::from(writes_per_second),
            "Throughput is",
            "FAIL: Throughput too low",
            format!("{rate:.0} writes/s"),
        ),
        verdict(
            slowest <= PASSING_SLOWEST_SECONDS,
            "Slowest request took",
            "Slowest request took too long",
            format!("{slowest:.6}s"),
        ),
        verdict(
            deviation <= PASSING_DEVIATION_SECONDS,
            "Stddev is",
            "Stddev too high",
            format!("{deviation:.6}s"),
        ),
    ]
}

async fn datascale(session: &Session, args: &CheckArgs) -> Result<(), CliError> {
    let Size { clients, keys, .. } = args.size()?;
    let prefix = args.prefix.as_deref().unwrap_or("/etcdctl-check-datascale/");
    let pace = Pace::Fastest { writes: keys };
    let load = Load { prefix: prefix.into(), clients, key_bytes: 512, value_bytes: 512, pace };
    ensure_unused(session, prefix).await?;
    let before = memory::resident_bytes(session).await?;
    output::line(format_args!(
        "Start data scale check for work load [{keys} key-value pairs, {} bytes per key-value, {clients} concurrent clients].",
        load.key_bytes + load.value_bytes
    ))?;
    let mut stop = StopSignals::listen()?;
    let tally = load.run(session, &mut stop).await;
    let after = memory::resident_bytes(session).await;
    stop.cancels(clean_up(session, args, prefix)).await?;
    if !report_errors(&tally?)? {
        return Err(CliError::Silent(1));
    }
    let used = (after? - before) / f64::from(1 << 20);
    Ok(output::line(format_args!("PASS: Approximate system memory used : {used:.2} MB."))?)
}

/// Fails if the prefix has keys, since everything under it is deleted afterwards.
async fn ensure_unused(session: &Session, prefix: &str) -> Result<(), CliError> {
    let (key, range_end) = prefix_range(prefix.as_bytes());
    let request = RangeRequest { key, range_end, limit: 1, ..RangeRequest::default() };
    if session.unary(&request).await?.kvs.is_empty() {
        return Ok(());
    }
    let command = format!("{} del --prefix {prefix}", session.program.name());
    Err(coded(exit::INPUT, format!("prefix {prefix:?} has keys. Delete with '{command}' first")))
}

async fn clean_up(session: &Session, args: &CheckArgs, prefix: &str) -> Result<(), CliError> {
    let (key, range_end) = prefix_range(prefix.as_bytes());
    let request = DeleteRangeRequest { key, range_end, prev_kv: false };
    let client = session.connect().await?;
    let deleted = client.unary(&request).await?;
    if args.auto_compact {
        let revision = deleted.header.unwrap_or_default().revision;
        output::line(format_args!("Compacting with revision {revision}"))?;
        client.unary(&CompactionRequest { revision, physical: true }).await?;
        output::line(format_args!("Compacted with revision {revision}"))?;
    }
    if args.auto_defrag {
        for endpoint in session.endpoints() {
            output::line(format_args!("Defragmenting {endpoint:?}"))?;
            maintenance::defragment(session, &endpoint).await?;
            output::line(format_args!("Defragmented {endpoint:?}"))?;
        }
    }
    Ok(())
}

/// Prints the errors. Returns true if there were none.
fn report_errors(tally: &Tally) -> Result<bool, CliError> {
    if !tally.errors.is_empty() {
        output::line("FAIL: too many errors")?;
    }
    for (text, count) in &tally.errors {
        output::line(format_args!("FAIL: ERROR({text}) -> {count}"))?;
    }
    Ok(tally.errors.is_empty())
}
