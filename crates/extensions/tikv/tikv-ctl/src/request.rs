//! Runs one request of a TiKV client within the session's time limit.

use anyhow::{Context, anyhow};
use quorate_ctl::client::session::Session;
use quorate_tikv_client::{Error, TikvClient};

use super::dialer::SessionDialer;

/// Connects, and runs `request` within `--command-timeout`.
pub(crate) async fn run<T>(
    session: &Session,
    is_v2: bool,
    request: impl AsyncFnOnce(&TikvClient) -> Result<T, Error>,
) -> anyhow::Result<T> {
    let whole = async {
        let client = Box::pin(TikvClient::connect(
            &session.endpoints(),
            SessionDialer(session.clone()),
            is_v2,
        ))
        .await?;
        request(&client).await
    };
    in_time(session, Box::pin(whole)).await?.map_err(|error| anyhow!(error))
}

/// Runs `whole` within `--command-timeout`.
pub(crate) async fn in_time<T>(
    session: &Session,
    whole: impl Future<Output = T>,
) -> anyhow::Result<T> {
    let timeout = session.global.command_timeout;
    let outcome = tokio::time::timeout(timeout, whole).await.ok();
    outcome.with_context(|| format!("no answer within {timeout:?} (--command-timeout)"))
}
