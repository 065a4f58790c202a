//! The first start: this member serves its key certificate, and fetches those of the others.

use std::{collections::BTreeMap, sync::mpsc, time::Duration};

use anyhow::{Context, Result};
use quorate_etcd_bft_server::{BftFounding, BftOrigin, BftPeers};
use quorate_etcd_server::ServerConfig;
use quorate_keys::signing::MemberKeys;
use quorate_net::Transport;
use quorate_node::Admission;
use signal_hook::consts::SIGUSR1;

use super::peers::{BftSockets, transport_config};
use crate::server::ProcessEvent;

/// The pause between two rounds of requests.
const PAUSE: Duration = Duration::from_millis(100);

/// Waits until enough members have answered. Returns `None` if a signal arrives first.
pub(super) fn find_origin(
    config: &ServerConfig,
    keys: &MemberKeys,
    events: &mpsc::Receiver<ProcessEvent>,
) -> Result<Option<BftOrigin>> {
    let mut founding = BftFounding::new(config, keys)?;
    let hello = founding.hello()?;
    // There is no cluster and no peer yet, so this transport only answers inquiries.
    let waiting = transport_config(config, 1, 1);
    let transport = Transport::start(waiting, |_, _| Admission::Unavailable, |_, _| {});
    let transport = transport.context("listen for peers")?;
    transport.serve_member_list(move |_| hello.clone());
    let (sockets, mut logged) = (BftSockets::new(config), BTreeMap::new());
    loop {
        for (name, url) in founding.others() {
            if let Err(error) =
                sockets.hello_at(&url).and_then(|hello| founding.take(&name, &hello))
            {
                let why = format!("{error:#}");
                if logged.insert(name.clone(), why.clone()).as_ref() != Some(&why) {
                    tracing::warn!(name, why, "waiting for a member's key certificate");
                }
            }
        }
        if let Some(origin) = founding.origin()? {
            return Ok(Some(origin));
        }
        if matches!(events.recv_timeout(PAUSE), Ok(ProcessEvent::Signal(signal)) if signal != SIGUSR1)
        {
            return Ok(None);
        }
    }
}
