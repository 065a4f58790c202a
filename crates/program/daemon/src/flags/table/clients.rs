//! Flags for the services on the client port.

use quorate_cli_common::flags::values::{self, ValueError};

use super::{
    Flag, Modes, OLD_NAME, Protects, duration, switch, text,
    tls::{set_bool, set_list},
};
use crate::flags::settings::Draft;

pub(super) const FLAGS: &[Flag] = &[
    switch(
        "enable-grpc-gateway",
        "'true'",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_bool(&mut draft.http.has_gateway, value),
        "Serve the API as JSON under /v3/.",
    ),
    text(
        "cors",
        "ORIGINS",
        "''",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_list(&mut draft.http.web.origins, value),
        "Other origins whose web pages may use the HTTP endpoints.",
    ),
    text(
        "host-whitelist",
        "HOSTS",
        "'*'",
        Modes::ALL,
        Protects::Access,
        |draft, value| set_list(&mut draft.http.web.hosts, value),
        "Host names that are accepted in HTTP requests without TLS.",
    ),
    duration(
        "watch-progress-notify-interval",
        "'10m'",
        Modes::MEMBERS,
        Protects::Nothing,
        progress_interval,
        "Interval between progress notifications to idle watches that request them.",
    ),
    duration(
        "experimental-watch-progress-notify-interval",
        "'10m'",
        Modes::MEMBERS,
        Protects::Nothing,
        progress_interval,
        OLD_NAME,
    ),
    duration(
        "wait-cluster-ready-timeout",
        "'5s'",
        Modes::ALL,
        Protects::Nothing,
        cluster_ready_wait,
        "How long a request waits at a member that is catching up before it is refused.",
    )
    .own(),
    duration(
        "experimental-wait-cluster-ready-timeout",
        "'5s'",
        Modes::ALL,
        Protects::Nothing,
        cluster_ready_wait,
        OLD_NAME,
    ),
    text(
        "client-threads",
        "N",
        "'0'",
        Modes::ALL,
        Protects::Nothing,
        client_threads,
        "Number of threads that serve clients; 0 means one per core.",
    )
    .own(),
    text(
        "reported-version",
        "VERSION",
        "'3.7.1'",
        Modes::MEMBERS,
        Protects::Nothing,
        reported_version,
        "The etcd version that is reported to clients.",
    )
    .own(),
];

fn progress_interval(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    let interval = values::duration(value)?;
    draft.progress_interval =
        if interval.is_zero() { Draft::default().progress_interval } else { interval };
    Ok(())
}

fn cluster_ready_wait(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.cluster_ready_wait = values::duration(value)?;
    Ok(())
}

fn client_threads(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.client_threads = values::number(value)?;
    Ok(())
}

fn reported_version(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    let numbers = value.split(['-', '+']).next().unwrap_or_default();
    let parts: Vec<&str> = numbers.split('.').collect();
    if parts.len() != 3 || parts.iter().any(|part| part.parse::<u32>().is_err()) {
        return Err("not a version such as 3.7.1".to_owned());
    }
    value.clone_into(&mut draft.reported_version);
    Ok(())
}
