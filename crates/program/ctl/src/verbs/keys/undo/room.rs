//! Asks the cluster whether its quota has room for an undo.

use quorate_etcd_client::cause;
use quorate_etcd_proto::etcdserverpb::StatusRequest;
use quorate_sorted::SharedSort;
use quorate_undo::quota::Quota;

use crate::client::{channel::Channel, session::Session};

/// A refusal, or else a warning.
type Verdict = Result<Option<String>, String>;

/// As [`Quota::check`]. It only warns if the quota is unknown: etcd tells it from 3.6 on, and only
/// to some users. The figures are not signed, so a signing client asks every endpoint.
pub(super) async fn check(
    session: &Session,
    channel: &Channel,
    needed_bytes: u64,
    has_puts: bool,
) -> Verdict {
    if needed_bytes == 0 {
        return Ok(None);
    }
    let mut answers = Vec::new();
    if session.global.has_signing_key() {
        for endpoint in session.endpoints() {
            answers.push(match session.connect_to(&endpoint).await {
                Ok(member) => ask(&member).await,
                Err(error) => Err(error.text),
            });
        }
    } else {
        answers.push(ask(channel).await);
    }
    median(&answers, needed_bytes, has_puts)
}

async fn ask(channel: &Channel) -> Result<Quota, String> {
    let status = channel.unary(&StatusRequest {}).await.map_err(|error| error.text)?;
    if status.db_size_quota == 0 {
        return Err("the server does not tell it".to_owned());
    }
    Ok(Quota {
        used_bytes: status.db_size.unsigned_abs(),
        // A negative quota is none.
        limit_bytes: u64::try_from(status.db_size_quota).unwrap_or(u64::MAX),
        has_alarm: status.errors.iter().any(|it| cause::is_no_space_alarm(it)),
    })
}

/// The verdict that no minority of the members can turn.
fn median(answers: &[Result<Quota, String>], needed_bytes: u64, has_puts: bool) -> Verdict {
    let mut verdicts: Vec<_> =
        answers.iter().flatten().map(|it| it.check(needed_bytes, has_puts)).collect();
    verdicts.shared_sort_by_key(Clone::clone);
    verdicts.get(verdicts.len() / 2).cloned().unwrap_or_else(|| {
        let why = answers.iter().find_map(|it| it.as_ref().err());
        Ok(why.map(|why| format!("the room in the quota is not known: {why}")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_member_neither_blocks_an_undo_nor_hides_a_full_quota() {
        let used = |used_bytes| Ok(Quota { used_bytes, limit_bytes: 100, has_alarm: false });
        let down = || Err("no answer".to_owned());
        assert_eq!(median(&[0, 0, 100, 0].map(used), 1, true), Ok(None));
        assert!(median(&[used(100), used(0), down(), used(100)], 1, true).is_err());
        assert!(median(&[down()], 1, true).unwrap().unwrap().ends_with("not known: no answer"));
    }
}
