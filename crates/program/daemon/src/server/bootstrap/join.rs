//! Joining a running cluster: its members supply the new member's identity.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use quorate_cli_common::flags::peer_urls::are_equivalent;
use quorate_etcd_server::{ServerConfig, join_by};
use quorate_host::{Identity, dial_address};
use quorate_net::inquire;

/// The timeout for one member's reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// The total retry time: some members learn of an added member later than others.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// The pause between retries.
const PAUSE: Duration = Duration::from_millis(200);

/// Fetches this member's identity from the configured members, asking each in turn, with retries.
///
/// # Errors
/// No member replies, or the replies do not match the configuration.
pub(crate) fn identity(config: &ServerConfig) -> anyhow::Result<Identity> {
    let began = Instant::now();
    loop {
        match ask_all(config) {
            Err(_) if began.elapsed() < WAIT_MAX => thread::sleep(PAUSE),
            outcome => return outcome,
        }
    }
}

fn ask_all(config: &ServerConfig) -> anyhow::Result<Identity> {
    let others = config.initial_cluster.iter().filter(|(name, _)| **name != config.name);
    let mut answers = Vec::new();
    let mut silent = Vec::new();
    for url in others.flat_map(|(_, urls)| urls) {
        match inquire(dial_address(url), None, config.peer_tls.as_deref(), REPLY_TIMEOUT) {
            Ok(told) => answers.push(told),
            Err(error) => silent.push(format!("{:#}", anyhow::Error::from(error))),
        }
    }
    if !answers.is_empty() {
        return join_by(config, &answers, are_equivalent).context("join the cluster");
    }
    if silent.is_empty() {
        bail!("--initial-cluster names no member to join: list the cluster's members and this one");
    }
    bail!("no member of the cluster can be asked: {}", silent.join("; "))
}
