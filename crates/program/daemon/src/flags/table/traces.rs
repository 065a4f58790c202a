//! Flags for distributed tracing.

use quorate_cli_common::flags::values::{self, ValueError};
use quorate_etcd_api::trace::SAMPLING_RATE_MAX;
use tonic::codegen::http::uri::Authority;

use super::{Flag, Modes, OLD_NAME, Protects, switch, text};
use crate::flags::settings::Draft;

pub(super) const FLAGS: &[Flag] = &[
    switch(
        "enable-distributed-tracing",
        "'false'",
        Modes::ALL,
        Protects::Nothing,
        enable,
        "Export traces of calls to an OpenTelemetry collector.",
    ),
    switch(
        "experimental-enable-distributed-tracing",
        "'false'",
        Modes::ALL,
        Protects::Nothing,
        enable,
        OLD_NAME,
    ),
    text(
        "distributed-tracing-address",
        "ADDRESS",
        "'localhost:4317'",
        Modes::ALL,
        Protects::Nothing,
        address,
        "The collector's host:port, for OTLP over gRPC without TLS.",
    ),
    text(
        "experimental-distributed-tracing-address",
        "ADDRESS",
        "'localhost:4317'",
        Modes::ALL,
        Protects::Nothing,
        address,
        OLD_NAME,
    ),
    text(
        "distributed-tracing-service-name",
        "NAME",
        "'etcd'",
        Modes::ALL,
        Protects::Nothing,
        service_name,
        "The service.name of the spans; use the same on all members.",
    ),
    text(
        "experimental-distributed-tracing-service-name",
        "NAME",
        "'etcd'",
        Modes::ALL,
        Protects::Nothing,
        service_name,
        OLD_NAME,
    ),
    text(
        "distributed-tracing-instance-id",
        "ID",
        "''",
        Modes::ALL,
        Protects::Nothing,
        instance_id,
        "The service.instance.id of the spans; by default --name.",
    ),
    text(
        "experimental-distributed-tracing-instance-id",
        "ID",
        "''",
        Modes::ALL,
        Protects::Nothing,
        instance_id,
        OLD_NAME,
    ),
    text(
        "distributed-tracing-sampling-rate",
        "N",
        "'0'",
        Modes::ALL,
        Protects::Nothing,
        sampling_rate,
        "Calls traced per million. A call is also traced if its traceparent header requests it.",
    ),
    text(
        "experimental-distributed-tracing-sampling-rate",
        "N",
        "'0'",
        Modes::ALL,
        Protects::Nothing,
        sampling_rate,
        OLD_NAME,
    ),
];

fn enable(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.upkeep.reporting.traces.is_enabled = values::boolean(text)?;
    Ok(())
}

/// An empty address keeps the default: configuration files generated from etcd's types have one.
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

#[allow(clippy::unnecessary_wraps, reason = "all setters share one signature")]
fn service_name(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.upkeep.reporting.traces.service_name = text.into();
    Ok(())
}

#[allow(clippy::unnecessary_wraps, reason = "all setters share one signature")]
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
