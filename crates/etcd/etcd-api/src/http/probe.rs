//! `/livez` and `/readyz`: named checks, alone under a path of their own or together.

use std::fmt::Write;

use http::{Response, StatusCode};
use quorate_etcd_proto::etcdserverpb::AlarmType;
use quorate_rpc::ReplyBody;

use super::{TEXT, answer, health, query::Query};
use crate::{backend::ServerError, errors::status_of, front::Front, metrics::Counter};

/// One named check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    /// No member has found its data corrupt.
    DataCorruption,
    /// This member can answer a serializable read.
    SerializableRead,
    /// The cluster can read: it has a majority.
    LinearizableRead,
    /// This member has a vote.
    NonLearner,
}

/// The liveness checks: a member that fails them gets restarted.
const LIVEZ: &[Check] = &[Check::SerializableRead];
/// The readiness checks: a member that passes them gets clients.
const READYZ: &[Check] =
    &[Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead, Check::NonLearner];

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    /// A member that is catching up is alive but not ready: a restart would only restart the
    /// catch-up.
    async fn look(self, front: &Front, is_liveness: bool) -> Result<(), String> {
        let told = |error| status_of(&error).message().to_owned();
        if !is_liveness
            && self != Self::NonLearner
            && let Some(reason) = front.backend.catching_up()
        {
            return Err(told(ServerError::CatchingUp(reason)));
        }
        if !is_liveness && matches!(self, Self::SerializableRead | Self::LinearizableRead) {
            front.check_restore().map_err(told)?;
        }
        match self {
            Self::DataCorruption => {
                let alarms = health::alarms(front).await.map_err(told)?;
                let corrupt = alarms.contains(&AlarmType::Corrupt);
                if corrupt { Err("alarm activated: CORRUPT".to_owned()) } else { Ok(()) }
            }
            Self::SerializableRead => health::read(front, true).await.map_err(told),
            // Clients are to ask another member.
            Self::LinearizableRead if front.backend.is_witness() => Err(told(ServerError::Witness)),
            Self::LinearizableRead => health::read(front, false).await.map_err(told),
            Self::NonLearner => {
                let learner = front.backend.status().is_learner;
                if learner { Err("not supported for learner".to_owned()) } else { Ok(()) }
            }
        }
    }
}

/// The checks behind a path.
pub(super) fn find(path: &str) -> Option<&'static [Check]> {
    let (checks, rest) = match path.strip_prefix("/livez") {
        Some(rest) => (LIVEZ, rest),
        None => (READYZ, path.strip_prefix("/readyz")?),
    };
    if rest.is_empty() {
        return Some(checks);
    }
    let name = rest.strip_prefix('/')?;
    checks.iter().find(|check| check.name() == name).map(std::slice::from_ref)
}

/// Runs the checks that the query does not exclude. A failure lists all results; success does so
/// only on request.
pub(super) async fn run(
    front: &Front,
    path: &str,
    checks: &[Check],
    query: &Query<'_>,
) -> Response<ReplyBody> {
    let mut report = String::new();
    let mut failed = false;
    let kind = if path.starts_with("/livez") { "livez" } else { "readyz" };
    for check in checks.iter().filter(|check| !query.says("exclude", check.name())) {
        let name = check.name();
        let outcome = check.look(front, kind == "livez").await;
        let status = if outcome.is_ok() { "success" } else { "error" };
        front.metrics.probes.feed([kind, name, status], Counter::increment);
        front.metrics.probe_results.feed([kind, name], |it| it.set(outcome.is_ok().into()));
        // Writing to a string does not fail.
        let _ = match outcome {
            Ok(()) => writeln!(report, "[+]{name} ok"),
            Err(reason) => {
                failed = true;
                writeln!(report, "[-]{name} failed: {reason}")
            }
        };
    }
    if failed {
        return answer(StatusCode::SERVICE_UNAVAILABLE, TEXT, report + "\n");
    }
    let detail = if query.has("verbose") { report } else { String::new() };
    answer(StatusCode::OK, TEXT, detail + "ok\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_have_paths_of_their_own() {
        assert_eq!(find("/livez"), Some(LIVEZ));
        assert_eq!(find("/readyz"), Some(READYZ));
        assert_eq!(find("/readyz/non_learner"), Some(&[Check::NonLearner][..]));
        assert_eq!(find("/livez/non_learner"), None);
        assert_eq!(find("/readyzz"), None);
        assert_eq!(find("/health"), None);
    }
}
