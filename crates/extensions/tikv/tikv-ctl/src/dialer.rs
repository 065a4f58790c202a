//! Connects TiKV's clients with the flags of a session.

use std::{sync::Arc, time::Duration};

use quorate_ctl::client::session::Session;
use quorate_tikv_backup::ClusterClient;
use quorate_tikv_client::{DialFuture, Dialer};

/// Dials PD and the stores as a session dials its endpoints.
#[derive(Debug)]
pub(crate) struct SessionDialer(pub(crate) Session);

impl Dialer for SessionDialer {
    fn dial<'a>(&'a self, url: &'a str) -> DialFuture<'a> {
        self.0.believe("TiKV's API");
        Box::pin(async { Ok(self.0.dial_direct(url).await?.0) })
    }
}

/// Passes the gate of a cluster that waits for its restored regions.
#[derive(Debug)]
struct RestoreDialer(SessionDialer);

impl Dialer for RestoreDialer {
    fn dial<'a>(&'a self, url: &'a str) -> DialFuture<'a> {
        Box::pin(async {
            Ok(self.0.dial(url).await?.with_flag(quorate_tikv_proto::RESTORE_HEADER))
        })
    }
}

/// As [`connect`], for a restore, which is served while other clients wait for the regions.
pub async fn connect_for_restore(session: &Session) -> anyhow::Result<ClusterClient> {
    let dialer = Arc::new(RestoreDialer(SessionDialer(session.clone())));
    Ok(Box::pin(ClusterClient::connect(dialer, &session.endpoints(), Duration::ZERO)).await?)
}

/// Connects to the cluster at the session's endpoints, to read or write all of its regions.
pub async fn connect(session: &Session) -> anyhow::Result<ClusterClient> {
    let dialer = Arc::new(SessionDialer(session.clone()));
    Ok(Box::pin(ClusterClient::connect(dialer, &session.endpoints(), Duration::ZERO)).await?)
}
