//! Refuses to start a copy of a directory whose member is running.
//!
//! The peers dial only the member's address, so they store no start of such a copy. But its
//! connections would displace the member's.

use std::{sync::mpsc, thread, time::Duration};

use anyhow::ensure;
use quorate_etcd_server::{Handle, ServerConfig};
use quorate_net::inquire;

/// The longest delay of a start at whose own address nothing answers, not even with a refusal.
const OWN_ADDRESS_WAIT: Duration = Duration::from_millis(500);

/// Asks who is at this member's address. Call it before this process listens for peers.
///
/// # Errors
/// Another process answers there as this member.
pub(super) fn check(config: &ServerConfig, handle: &Handle) -> anyhow::Result<()> {
    if handle.host().admitted_peers().is_empty() || handle.member_ids().len() == 1 {
        return Ok(());
    }
    let address = handle.own_address();
    let asked = address.clone();
    let tls = config.peer_tls.clone();
    let (sender, answer) = mpsc::channel();
    // The lookup of a name has no timeout.
    thread::Builder::new().name("own-address".into()).spawn(move || {
        sender.send(inquire(&asked, None, tls.as_deref(), OWN_ADDRESS_WAIT)).unwrap_or_default();
    })?;
    let told = answer.recv_timeout(OWN_ADDRESS_WAIT).ok().and_then(Result::ok);
    ensure!(
        !told.is_some_and(|told| handle.is_own_roster(told)),
        "member {:x} is running at {address}, so {} is a copy of its directory. To look at the \
         copy's data, start it with --force-new-cluster. To move the member, stop it, and copy its \
         directory again",
        handle.membership().me.0,
        config.data_dir.display()
    );
    Ok(())
}
