//! Ends a started copy of a directory whose member is running.
//!
//! The peers dial only the member's address, so they store no start of such a copy. But its
//! connections would displace the member's.

use std::{sync::mpsc, thread, time::Duration};

use anyhow::ensure;
use quorate_etcd_server::{Handle, ServerConfig};
use quorate_host::OldCopyGuard;
use quorate_net::inquire;

/// The longest delay of a start at whose own address nothing answers, not even with a refusal.
const OWN_ADDRESS_WAIT: Duration = Duration::from_millis(500);
/// The time between two questions of a process that no peer has reached.
const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// Asks who is at this member's address, now and until a peer has reached this process: the member
/// may be restarting. Call it before this process listens for peers.
///
/// # Errors
/// Another process answers there as this member.
pub(super) fn watch(config: &ServerConfig, handle: &Handle) -> anyhow::Result<()> {
    let is_alone = |handle: &Handle| handle.member_ids().len() == 1;
    if handle.host().admitted_peers().is_empty() || is_alone(handle) {
        return Ok(());
    }
    check(config, handle)?;
    let config = config.clone();
    let handle = handle.clone();
    thread::Builder::new().name("second-start".into()).spawn(move || {
        loop {
            thread::sleep(ASK_INTERVAL);
            if OldCopyGuard::of(handle.host()).is_reached() || is_alone(&handle) {
                return;
            }
            if let Err(error) = check(&config, &handle) {
                return handle.host().end(error);
            }
        }
    })?;
    Ok(())
}

fn check(config: &ServerConfig, handle: &Handle) -> anyhow::Result<()> {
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
        !told.is_some_and(|told| handle.is_from_other_process(told)),
        "member {:x} is running at {address}, so {} is a copy of its directory. To look at the \
         copy's data, start it with --force-new-cluster. To move the member, stop it, and copy its \
         directory again",
        handle.membership().me.0,
        config.data_dir.display()
    );
    Ok(())
}
