//! `--initial-auth`: a supervisor hears that the member is ready only once authentication is on.

use std::{sync::mpsc, thread, time::Duration};

use quorate_etcd_api::backend::Backend;
use quorate_etcd_server::{Handle, ServerConfig};
use quorate_tasks::block_on;

use super::{ProcessEvent, spawn};

/// The pause after a proposal that has failed, as for lack of a leader.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Calls `announce` when the member serves, and has the authentication that `config` asks for.
pub(super) fn before_ready(
    config: &ServerConfig,
    handle: &Handle,
    exit: &mpsc::Sender<ProcessEvent>,
    announce: impl FnOnce() + Send + 'static,
) {
    // A witness has no users.
    if !config.has_initial_auth || handle.is_witness() {
        return handle.announce_when_ready(announce);
    }
    let (own, exit) = (handle.clone(), exit.clone());
    handle.announce_when_ready(move || {
        let work = move || {
            enable(&own)?;
            announce();
            Ok(())
        };
        if let Err(error) = spawn(&exit, "initial-auth", work) {
            // The receiver is gone only if the process is already exiting.
            let _ = exit.send(ProcessEvent::Failed(error));
        }
    });
}

fn enable(handle: &Handle) -> anyhow::Result<()> {
    loop {
        match block_on(handle.enable_initial_auth())? {
            Ok(true) => return Ok(()),
            Ok(false) => {
                tracing::warn!(
                    "authentication is off in spite of --initial-auth, since the users were \
                     changed: run `quorate ctl auth enable`"
                );
                return Ok(());
            }
            Err(error) => tracing::warn!(%error, "authentication is not enabled yet"),
        }
        thread::sleep(RETRY_PAUSE);
    }
}
