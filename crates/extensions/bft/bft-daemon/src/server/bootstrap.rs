//! The first start: this member serves its key certificate, and fetches those of the others.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, ErrorKind, Write},
    path::Path,
    sync::mpsc,
    time::Duration,
};

use anyhow::{Context, Result};
use quorate_etcd_bft_server::{BftBootstrap, BftOrigin, BftPeers};
use quorate_etcd_server::ServerConfig;
use quorate_keys::signing::MemberKeys;
use quorate_net::Transport;
use quorate_node::Admission;
use quorate_vfs::{RealVfs, Vfs};
use signal_hook::consts::SIGUSR1;

use super::peers::{BftSockets, transport_config};
use quorate_daemon::server::ProcessEvent;

/// The pause between two rounds of requests.
const PAUSE: Duration = Duration::from_millis(100);

/// Holds this member's nonce until it has its origin. It is beside the mode's folder, so a
/// bootstrap that is given up leaves the directory free for another mode.
const NONCE_FILE: &str = "bft-founding";

/// The nonce of an earlier attempt, which other initial members may have used, or else a new one.
fn nonce(data_dir: &Path) -> io::Result<[u8; BftBootstrap::NONCE_BYTES]> {
    let path = data_dir.join(NONCE_FILE);
    let stored = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        read => read?,
    };
    // A partial one was never served.
    if let Ok(nonce) = stored.try_into() {
        return Ok(nonce);
    }
    let mut nonce = [0; BftBootstrap::NONCE_BYTES];
    for part in nonce.as_chunks_mut().0 {
        *part = RealVfs.random()?.to_be_bytes();
    }
    RealVfs.create_dir_all(data_dir)?;
    let mut file = File::create(&path)?;
    file.write_all(&nonce)?;
    file.sync_all()?;
    RealVfs.sync_dir(data_dir).map(|()| nonce)
}

/// Deletes the nonce, so that no later bootstrap in this directory uses it again.
pub(super) fn forget_nonce(data_dir: &Path) -> Result<()> {
    match fs::remove_file(data_dir.join(NONCE_FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| RealVfs.sync_dir(data_dir)),
    }
    .with_context(|| format!("remove {NONCE_FILE} from {}", data_dir.display()))
}

/// Waits until enough members have answered. Returns `None` if a signal arrives first.
pub(super) fn find_origin(
    config: &ServerConfig,
    keys: &MemberKeys,
    restored: Option<[u8; 32]>,
    is_signed: bool,
    events: &mpsc::Receiver<ProcessEvent>,
) -> Result<Option<BftOrigin>> {
    let nonce = nonce(&config.data_dir)
        .with_context(|| format!("keep {NONCE_FILE} in {}", config.data_dir.display()))?;
    let mut bootstrap =
        BftBootstrap::new(config, keys, nonce, restored)?.requiring_signatures(is_signed);
    let hello = bootstrap.hello()?;
    // There is no cluster and no peer yet, so this transport only answers inquiries.
    let waiting = transport_config(config, 1, 1);
    let transport = Transport::start(waiting, |_, _| Admission::Unavailable, |_, _| {});
    let transport = transport.context("listen for peers")?;
    transport.serve_member_list(move |_| hello.clone());
    let sockets = BftSockets::new(config);
    let mut logged = BTreeMap::new();
    loop {
        for (name, url) in bootstrap.others() {
            if let Err(error) =
                sockets.hello_at(&url).and_then(|hello| bootstrap.take(&name, &hello))
            {
                let why = format!("{error:#}");
                if logged.insert(name.clone(), why.clone()).as_ref() != Some(&why) {
                    tracing::warn!(
                        name,
                        why,
                        "waiting for a member that does not answer, or is refused"
                    );
                }
            }
        }
        if let Some(origin) = bootstrap.origin()? {
            return Ok(Some(origin));
        }
        if matches!(events.recv_timeout(PAUSE), Ok(ProcessEvent::Signal(signal)) if signal != SIGUSR1)
        {
            return Ok(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonce_survives_a_restart_and_serves_one_bootstrap() {
        let home = tempfile::tempdir().unwrap();
        let dir = &home.path().join("member");
        let first = nonce(dir).unwrap();
        assert_eq!(nonce(dir).unwrap(), first);
        forget_nonce(dir).unwrap();
        forget_nonce(dir).unwrap();
        assert_ne!(nonce(dir).unwrap(), first);
    }
}
