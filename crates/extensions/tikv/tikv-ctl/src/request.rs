//! Runs one request of a TiKV client within the session's time limit.

use std::time::Duration;

use anyhow::anyhow;
use quorate_ctl::{client::session::Session, verbs::settings::unfinished_restore};
use quorate_tikv_client::{Error, TikvClient};

use super::dialer::SessionDialer;

/// The time that the search for the cause of a timeout may take.
const EXPLANATION_TIMEOUT: Duration = Duration::from_millis(500);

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
    match tokio::time::timeout(timeout, whole).await {
        Ok(outcome) => Ok(outcome),
        Err(_) => Err(Box::pin(explain_timeout(session)).await),
    }
}

/// The client retries the refusals of an unfinished restore, so their cause would not be seen.
async fn explain_timeout(session: &Session) -> anyhow::Error {
    let late = format!("no answer within {:?} (--command-timeout)", session.global.command_timeout);
    match tokio::time::timeout(EXPLANATION_TIMEOUT, unfinished_restore::read(session)).await {
        Ok(Ok(restore)) if restore.stands() => {
            anyhow!("{late}: the restore is unfinished; see `quorate ctl doctor`")
        }
        Ok(_) | Err(_) => anyhow!(late),
    }
}
