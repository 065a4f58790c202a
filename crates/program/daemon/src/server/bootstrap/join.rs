//! Joining a cluster that runs: its members say who the new one is.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use quorate_cli_common::flags::peer_urls::are_equivalent;
use quorate_etcd_server::{ServerConfig, join_by};
use quorate_host::{Identity, dial_address};
use quorate_net::inquire;

/// How long one member is waited for.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long they are asked again: some may hear a little later than others that a member was added.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// The pause between.
const PAUSE: Duration = Duration::from_millis(200);

/// Asks those that the configuration names, one after the other, and again for a while.
///
/// # Errors
/// None of them tells; or what they tell does not fit the configuration.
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
    let (mut answers, mut silent) = (Vec::new(), Vec::new());
    for url in others.flat_map(|(_, urls)| urls) {
        match inquire(dial_address(url), None, config.peer_tls.as_deref(), PATIENCE) {
            Ok(told) => answers.push(told),
            Err(error) => silent.push(format!("{:#}", anyhow::Error::from(error))),
        }
    }
    if !answers.is_empty() {
        return join_by(config, &answers, are_equivalent).context("join the cluster");
    }
    if silent.is_empty() {
        bail!(
            "--initial-cluster names nobody to join: it takes the cluster's members and this one"
        );
    }
    bail!("no member of the cluster can be asked: {}", silent.join("; "))
}
