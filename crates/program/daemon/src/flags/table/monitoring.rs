//! Flags for logs, metrics and the flight recorder.

use std::{path::PathBuf, time::Duration};

use quorate_cli_common::{
    flags::values::{self, ValueError},
    logging::{LogFormat, LogOutput},
};
use quorate_etcd_api::metrics::Reporting;

use super::{Flag, Modes, OLD_NAME, Protects, duration, member::optional_urls, switch, text};
use crate::flags::settings::Draft;

pub(super) const FLAGS: &[Flag] = &[
    text(
        "log-level",
        "LEVEL",
        "'info'",
        Modes::ALL,
        Protects::Nothing,
        log_level,
        "'debug', 'info', 'warn', 'error', 'panic' or 'fatal'.",
    ),
    text(
        "log-format",
        "FORMAT",
        "'json'",
        Modes::ALL,
        Protects::Nothing,
        log_format,
        "'json', or 'console' for plain text.",
    ),
    text(
        "log-outputs",
        "TARGETS",
        "'default'",
        Modes::ALL,
        Protects::Nothing,
        log_outputs,
        "Log destinations: 'stderr', 'stdout' or file paths. 'default' is stderr.",
    ),
    switch(
        "enable-log-rotation",
        "'false'",
        Modes::ALL,
        Protects::Nothing,
        rotates,
        "Rotate the file in --log-outputs.",
    ),
    text(
        "log-rotation-config-json",
        "JSON",
        "'{\"maxsize\": 100}'",
        Modes::ALL,
        Protects::Nothing,
        rotation,
        "Rotation options: maxsize (MiB), maxage (days), maxbackups and compress.",
    ),
    text(
        "logger",
        "NAME",
        "'zap'",
        Modes::ALL,
        Protects::Nothing,
        logger,
        "Only 'zap' (structured logs) is supported.",
    ),
    duration(
        "warning-unary-request-duration",
        "'300ms'",
        Modes::ALL,
        Protects::Nothing,
        slow_request,
        "Log calls that take longer than this.",
    ),
    duration(
        "experimental-warning-unary-request-duration",
        "'300ms'",
        Modes::ALL,
        Protects::Nothing,
        slow_request,
        OLD_NAME,
    ),
    duration(
        "warning-apply-duration",
        "'100ms'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        slow_apply,
        "Log batches of commands that take longer than this to apply.",
    ),
    duration(
        "experimental-warning-apply-duration",
        "'100ms'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        slow_apply,
        OLD_NAME,
    ),
    text(
        "listen-metrics-urls",
        "URLS",
        "''",
        Modes::ALL,
        Protects::Nothing,
        listen_metrics,
        "URLs that serve only /metrics and the health checks, without authentication.",
    ),
    text(
        "metrics",
        "LEVEL",
        "'basic'",
        Modes::MEMBERS,
        Protects::Nothing,
        metrics,
        "'basic', or 'extensive' to add a latency histogram for each gRPC method.",
    ),
    text(
        "flight-recorder-bytes",
        "BYTES",
        "'4194304'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        flight_recorder,
        "Memory for recording the Raft core's recent inputs; SIGUSR1 writes them to \
         DATA-DIR/member/quorate/flight. 0 disables it.",
    )
    .own(),
];

fn log_level(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.log.level = match value.to_lowercase().as_str() {
        "debug" => tracing::Level::DEBUG,
        "info" => tracing::Level::INFO,
        "warn" | "warning" => tracing::Level::WARN,
        "error" | "dpanic" | "panic" | "fatal" => tracing::Level::ERROR,
        _ => return Err("not one of debug, info, warn, error, panic, fatal".to_owned()),
    };
    Ok(())
}

fn log_format(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.log.format = match value {
        "json" => LogFormat::Json,
        "console" => LogFormat::Console,
        _ => return Err("neither json nor console".to_owned()),
    };
    Ok(())
}

fn log_outputs(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    let output = |text: &str| match text {
        "" => Err("an output is empty".to_owned()),
        // Journald is reached through stderr, which systemd reads.
        "default" | "stderr" | "systemd/journal" => Ok(LogOutput::Stderr),
        "stdout" => Ok(LogOutput::Stdout),
        "/dev/null" => Ok(LogOutput::Nowhere),
        path => Ok(LogOutput::File(PathBuf::from(path))),
    };
    draft.log.outputs = value.split(',').map(str::trim).map(output).collect::<Result<_, _>>()?;
    Ok(())
}

fn rotates(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.log.rotates = values::boolean(value)?;
    Ok(())
}

fn rotation(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.log.rotation =
        serde_json::from_str(&value.to_lowercase()).map_err(|error| error.to_string())?;
    Ok(())
}

fn logger(_: &mut Draft, value: &str) -> Result<(), ValueError> {
    if value == "zap" { Ok(()) } else { Err("only zap is supported".to_owned()) }
}

fn slow_request(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.upkeep.reporting.slow_request = duration_or(value, Reporting::default().slow_request)?;
    Ok(())
}

fn slow_apply(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.upkeep.reporting.slow_apply = duration_or(value, Reporting::default().slow_apply)?;
    Ok(())
}

fn listen_metrics(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.listen_metrics_urls = optional_urls(value)?;
    Ok(())
}

#[allow(clippy::unnecessary_wraps, reason = "all setters share one signature")]
fn metrics(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.upkeep.reporting.is_extensive = match value {
        "basic" => false,
        "extensive" => true,
        _ => {
            draft.warnings.push(format!("--metrics {value:?} is treated as basic, as in etcd"));
            false
        }
    };
    Ok(())
}

fn flight_recorder(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.flight_recorder_bytes = values::number(value)?;
    Ok(())
}

/// Parses a duration; zero means the default.
fn duration_or(value: &str, default: Duration) -> Result<Duration, ValueError> {
    values::duration(value).map(|given| if given.is_zero() { default } else { given })
}
