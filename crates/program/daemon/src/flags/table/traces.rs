//! The flags of distributed tracing.

use quorate_cli_common::flags::values::{self, ValueError};
use quorate_etcd_api::trace::SAMPLING_RATE_MAX;
use tonic::codegen::http::uri::Authority;

use super::{
    Flag, Kind,
    upkeep::{OLD_NAME, flag},
};
use crate::flags::settings::Draft;

pub(super) const FLAGS: &[Flag] = &[
    flag(
        "enable-distributed-tracing",
        Kind::Bool,
        "'false'",
        enable,
        "Send traces of calls to an OpenTelemetry collector.",
    ),
    flag("experimental-enable-distributed-tracing", Kind::Bool, "'false'", enable, OLD_NAME),
    flag(
        "distributed-tracing-address",
        Kind::Text,
        "'localhost:4317'",
        address,
        "The collector, as host:port: OTLP over gRPC, without TLS.",
    ),
    flag(
        "experimental-distributed-tracing-address",
        Kind::Text,
        "'localhost:4317'",
        address,
        OLD_NAME,
    ),
    flag(
        "distributed-tracing-service-name",
        Kind::Text,
        "'etcd'",
        service_name,
        "The service.name of the spans; the same on all members.",
    ),
    flag(
        "experimental-distributed-tracing-service-name",
        Kind::Text,
        "'etcd'",
        service_name,
        OLD_NAME,
    ),
    flag(
        "distributed-tracing-instance-id",
        Kind::Text,
        "''",
        instance_id,
        "Their service.instance.id; without it, --name.",
    ),
    flag("experimental-distributed-tracing-instance-id", Kind::Text, "''", instance_id, OLD_NAME),
    flag(
        "distributed-tracing-sampling-rate",
        Kind::Text,
        "'0'",
        sampling_rate,
        "How many of a million calls are traced. A call with a traceparent is traced if that says so.",
    ),
    flag(
        "experimental-distributed-tracing-sampling-rate",
        Kind::Text,
        "'0'",
        sampling_rate,
        OLD_NAME,
    ),
];

fn enable(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.upkeep.reporting.traces.is_enabled = values::boolean(text)?;
    Ok(())
}

/// A configuration file that etcd's own types wrote may have an empty one, which leaves the default.
fn address(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    if text.is_empty() {
        return Ok(());
    }
    if !text.parse::<Authority>().is_ok_and(|address| address.port().is_some()) {
        return Err("expected host:port without a scheme, such as localhost:4317".to_owned());
    }
    draft.upkeep.reporting.traces.address = text.into();
    Ok(())
}

#[allow(clippy::unnecessary_wraps, reason = "all setters have the type of those that can fail")]
fn service_name(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.upkeep.reporting.traces.service_name = text.into();
    Ok(())
}

#[allow(clippy::unnecessary_wraps, reason = "all setters have the type of those that can fail")]
fn instance_id(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.upkeep.reporting.traces.instance_id = text.into();
    Ok(())
}

fn sampling_rate(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    let rate = values::number(text)?;
    if rate > SAMPLING_RATE_MAX {
        return Err(format!("more than {SAMPLING_RATE_MAX}, which traces every call"));
    }
    draft.upkeep.reporting.traces.sampling_rate = rate;
    Ok(())
}
