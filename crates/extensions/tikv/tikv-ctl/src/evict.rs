//! The result of `store evict` and `store unevict`.

use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use quorate_cli_common::CliError;
use quorate_ctl::{
    client::{pd_http::PdHttp, session::Session},
    print::PdListing,
};
use serde::Deserialize;
use serde_json::Value;

const HEAD: &[&str] = &["ID", "EVICTED", "LEADERS"];
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time without progress after which the command gives up.
const PATIENCE: Duration = Duration::from_mins(1);
/// The same while the store names an obstacle.
const OBSTACLE_PATIENCE: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
struct Eviction {
    id: u64,
    is_evicted: bool,
    leaders: u64,
    obstacle: Option<String>,
}

/// Shows the eviction in `json`; if it `waits`, once the store leads nothing.
pub(crate) async fn show(
    session: &Session,
    pd: &PdHttp,
    mut json: Value,
    waits: bool,
) -> Result<(), CliError> {
    let mut fewest = u64::MAX;
    let mut progressed_at = Instant::now();
    let mut silence = None;
    loop {
        let Eviction { id, is_evicted, leaders, obstacle } =
            Eviction::deserialize(&json).context("read the state of the eviction")?;
        if waits && !is_evicted {
            return Err(anyhow!("the eviction of store {id} was ended").into());
        }
        if !waits || (leaders == 0 && obstacle.is_none()) {
            let rows = vec![vec![id.to_string(), is_evicted.to_string(), leaders.to_string()]];
            return session.show(&PdListing { head: HEAD, rows, json });
        }
        if leaders < fewest {
            (fewest, progressed_at) = (leaders, Instant::now());
        }
        if progressed_at.elapsed() >= if obstacle.is_some() { OBSTACLE_PATIENCE } else { PATIENCE }
        {
            let why = silence.or(obstacle).unwrap_or("see `quorate ctl region plan --all`".into());
            return Err(anyhow!(
                "store {id} still leads {leaders} regions: {why}. The eviction continues until \
                 `quorate ctl store unevict {id}`"
            )
            .into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        match pd.get(&format!("quorate/stores/{id}/evict")).await {
            Ok(newer) => (json, silence) = (newer, None),
            Err(error) => silence = Some(format!("{error:#}")),
        }
    }
}
