//! Flags for a member's name, data directory and URLs.

use quorate_cli_common::flags::values::{self, ValueError};

use super::{Flag, Modes, Protects, text};
use crate::flags::settings::Draft;

pub(super) const FLAGS: &[Flag] = &[
    text(
        "name",
        "NAME",
        "'default'",
        Modes::ALL,
        Protects::Nothing,
        name,
        "The name of this member; it must match an entry of --initial-cluster.",
    ),
    text(
        "data-dir",
        "DIR",
        "'${name}.etcd'",
        Modes::ALL,
        Protects::Nothing,
        data_dir,
        "The directory for all durable data.",
    ),
    text(
        "config-file",
        "FILE",
        "''",
        Modes::ALL,
        Protects::Nothing,
        config_file,
        "A YAML or JSON configuration file. With it, other flags and variables are ignored; if one \
         of them protects the cluster, its data or access to it, the server refuses to start.",
    ),
    text(
        "listen-client-urls",
        "URLS",
        "'http://localhost:2379'",
        Modes::ALL,
        Protects::Nothing,
        listen_client,
        "URLs to listen on for clients (gRPC and HTTP).",
    ),
    text(
        "advertise-client-urls",
        "URLS",
        "'http://localhost:2379'",
        Modes::ALL,
        Protects::Nothing,
        advertise_client,
        "Client URLs that this member publishes. Required with --listen-client-urls.",
    ),
    text(
        "listen-peer-urls",
        "URLS",
        "'http://localhost:2380'",
        Modes::ALL,
        Protects::Nothing,
        listen_peer,
        "URLs to listen on for other members.",
    ),
    text(
        "initial-advertise-peer-urls",
        "URLS",
        "'http://localhost:2380'",
        Modes::ALL,
        Protects::Nothing,
        advertise_peer,
        "URLs at which other members reach this one.",
    ),
    text(
        "listen-client-http-urls",
        "URLS",
        "''",
        Modes::ALL,
        Protects::Nothing,
        listen_http,
        "URLs to listen on for HTTP clients; --listen-client-urls then serves only gRPC.",
    ),
];

fn name(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    if value.is_empty() {
        return Err("the name must not be empty".to_owned());
    }
    values::printable("name", value)?;
    value.clone_into(&mut draft.name);
    Ok(())
}

#[allow(clippy::unnecessary_wraps, reason = "all setters share one signature")]
fn data_dir(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    value.clone_into(&mut draft.data_dir);
    Ok(())
}

/// The file is read before other flags are applied. As a key inside it, this flag is ignored.
#[allow(clippy::unnecessary_wraps, reason = "all setters share one signature")]
fn config_file(_: &mut Draft, _: &str) -> Result<(), ValueError> {
    Ok(())
}

fn listen_client(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.listen_client_urls = values::urls(value)?;
    Ok(())
}

fn advertise_client(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.advertise_client_urls = values::urls(value)?;
    Ok(())
}

fn listen_peer(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.listen_peer_urls = values::urls(value)?;
    Ok(())
}

fn advertise_peer(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.initial_advertise_peer_urls = values::urls(value)?;
    Ok(())
}

fn listen_http(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.listen_client_http_urls = optional_urls(value)?;
    Ok(())
}

/// Parses a list of URLs that may be empty.
pub fn optional_urls(value: &str) -> Result<Vec<String>, ValueError> {
    if value.is_empty() { Ok(Vec::new()) } else { values::urls(value) }
}
