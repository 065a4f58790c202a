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

/// Connects to the cluster at the session's endpoints, to read or write all of its regions.
pub async fn connect(session: &Session) -> anyhow::Result<ClusterClient> {
    let dialer = Arc::new(SessionDialer(session.clone()));
    Ok(Box::pin(ClusterClient::connect(dialer, &session.endpoints(), Duration::ZERO)).await?)
}
