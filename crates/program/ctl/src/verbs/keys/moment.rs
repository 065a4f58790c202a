//! A point in the history of the keys, as a revision or a time, and how far back that history goes.

use std::{fmt, time::Duration};

use bytes::Bytes;
use quorate_cli_common::{CliError, flags::human};
use quorate_etcd_common::cause_tag::CauseTag;
use quorate_etcd_proto::inspect::{
    HistoryCursor, HistoryRequest, HistoryResponse, RevisionAtRequest,
};
use quorate_host::wall_clock;

use super::command::flag;
pub(super) use crate::backup_source::PointInTime;
use crate::{
    args::coded,
    backup_source::{ClusterArchive, FIND_ARCHIVE},
    client::{channel::Channel, session::Session},
    print::{shown_text, shown_time},
};

/// A change that is this close to a time may fall on either side of it.
const DATING_ERROR_MS_MAX: u64 = 1_000;
/// A time may be ahead of this host's clock by as much as a member's clock may be.
const FUTURE_MAX: Duration = Duration::from_mins(1);

impl PointInTime {
    /// Digits alone are a revision.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(revision @ 1..) => Ok(Self::Revision(revision)),
            Ok(_) => Err("the first revision is 1".to_owned()),
            Err(_) => time_ms(text).map(Self::Time),
        }
    }
}

/// As `PointInTime::parse` reads it.
impl fmt::Display for PointInTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Revision(revision) => write!(f, "{revision}"),
            Self::Time(time_ms) => f.write_str(&shown_time(time_ms)),
        }
    }
}

/// How far back a compacted cluster's history goes, and where the older changes are.
#[derive(Debug, Default)]
pub(super) struct HistoryReach {
    revision: Option<i64>,
    time_ms: Option<u64>,
    archive: Option<ClusterArchive>,
}

impl HistoryReach {
    /// Asks the cluster, whose compacted `revision` the caller may know. The result is only advice,
    /// so it leaves out whatever the server does not tell this user.
    pub(super) async fn ask(session: &Session, revision: Option<i64>) -> Self {
        let mut reach = Self { revision, ..Self::default() };
        // A signing cluster has no archive, and one member's word must not steer an undo.
        if session.signer.is_none()
            && let Ok(channel) = session.connect().await
        {
            reach.time_ms = oldest_time_ms(&channel).await;
            if let Some(find) = FIND_ARCHIVE.get() {
                reach.archive = find(&channel).await;
            }
        }
        reach
    }

    /// The text for the user. `command` makes the line that reads on from the archive's flags.
    pub(super) fn advice(&self, command: impl FnOnce(&str) -> String) -> String {
        let oldest = match (self.revision, self.time_ms.map(shown_time)) {
            (Some(revision), Some(time)) => format!("revision {revision}, at {time}"),
            (Some(revision), None) => format!("revision {revision}"),
            (None, Some(time)) => time,
            (None, None) => "its last compaction".to_owned(),
        };
        let reach = format!("the history reaches back to {oldest}; older changes are compacted.");
        let Some(ClusterArchive { target, history, is_encrypted }) = &self.archive else {
            return format!("{reach} If an archive or a backup has them, give --from BACKUP");
        };
        let mut lines = vec![reach];
        let mut flags = vec![flag("from", target)];
        flags.extend(history.iter().map(|it| flag("history", it)));
        if history.is_some() {
            lines.push("For changes from before a restore, `quorate backup list` shows the earlier --history.".to_owned());
        }
        if target.contains("://") {
            lines.push("If the members' --archive-to has settings after a ?, add them.".to_owned());
        } else if !target.starts_with('/') {
            lines.push("The archive's path starts at a member's working directory.".to_owned());
        }
        if *is_encrypted {
            flags.push(flag("decrypt-with", "KEY_FILE"));
            lines.push("KEY_FILE stands for the archive's private key.".to_owned());
        }
        let command = command(&flags.join(" "));
        format!("{}\nTo read on in the cluster's archive, run\n  {command}", lines.join("\n"))
    }
}

/// The first whole second that is not compacted, which the refusal of time 0 names.
async fn oldest_time_ms(channel: &Channel) -> Option<u64> {
    let refusal =
        channel.unary(&RevisionAtRequest { time_ms: 0, serializable: true }).await.err()?;
    let CauseTag::TimeCompacted { seconds } = refusal.tag()? else { return None };
    seconds.checked_mul(1000)
}

/// The newest revision at a time, [checked](Dating::check) for a range.
pub(super) async fn revision_at(
    channel: &Channel,
    time_ms: u64,
    range: (Bytes, Bytes),
    serializable: bool,
) -> Result<i64, CliError> {
    let revision = channel.unary(&RevisionAtRequest { time_ms, serializable }).await?.revision;
    Dating::new(time_ms, revision).check(channel, range, serializable).await?;
    Ok(revision)
}

/// A server's claim that a revision was the newest at a time. It searches the times of all keys'
/// changes, so one member's wrong clock can lead it far off, even for keys that others wrote.
pub(super) struct Dating {
    time_ms: u64,
    revision: i64,
    /// The last key whose version at the revision was seen. Its older ones do not matter.
    settled: Bytes,
}

impl Dating {
    pub(super) fn new(time_ms: u64, revision: i64) -> Self {
        Self { time_ms, revision, settled: Bytes::new() }
    }

    /// Fails if the times of the range's own changes contradict it.
    pub(super) async fn check(
        mut self,
        channel: &Channel,
        (key, range_end): (Bytes, Bytes),
        serializable: bool,
    ) -> Result<(), CliError> {
        let mut request = HistoryRequest { key, range_end, serializable, ..<_>::default() };
        loop {
            request.from = self.check_page(channel.unary(&request).await?)?;
            if request.from.is_none() {
                return Ok(());
            }
        }
    }

    /// Returns where to continue.
    fn check_page(&mut self, page: HistoryResponse) -> Result<Option<HistoryCursor>, CliError> {
        for change in page.changes {
            if change.key == self.settled {
                continue;
            }
            let is_before = change.revision <= self.revision;
            let wrong_ms = change.author.map(|it| it.time_ms).filter(|made_ms| {
                is_before == (*made_ms > self.time_ms)
                    && made_ms.abs_diff(self.time_ms) > DATING_ERROR_MS_MAX
            });
            if let Some(made_ms) = wrong_ms {
                let text = format!(
                    "the changes' times are out of order, as after a member's clock was wrong: {} \
                     leads to revision {}, but revision {} of {} is dated {}. Give a revision: \
                     `ctl history` lists them, and `ctl doctor` compares the clocks",
                    shown_time(self.time_ms),
                    self.revision,
                    change.revision,
                    shown_text(&change.key),
                    shown_time(made_ms)
                );
                return Err(coded(1, text));
            }
            if is_before {
                self.settled = change.key;
            }
        }
        // Revision 0 is behind all versions of its key.
        Ok(page.next.map(|it| {
            if it.key == self.settled { HistoryCursor { revision: 0, ..it } } else { it }
        }))
    }
}

/// Reads a time with its zone, or one such as `10m ago`. Returns Unix milliseconds.
pub(crate) fn time_ms(text: &str) -> Result<u64, String> {
    if text.parse::<i64>().is_ok() {
        return Err(
            "a number is no time: give a revision with --rev, or Unix seconds after @".into()
        );
    }
    let now = wall_clock();
    let Some(age) = text.trim().strip_suffix("ago") else {
        let time_ms =
            human::time_ms(text).map_err(|why| format!("{why}; or an age, such as \"10m ago\""))?;
        // It would stand for the present.
        if u128::from(time_ms) > (now + FUTURE_MAX).as_millis() {
            return Err("it is in the future: check its zone and this host's clock".to_owned());
        }
        return Ok(time_ms);
    };
    let then = now.checked_sub(human::duration(age)?).ok_or("before 1970")?;
    Ok(u64::try_from(then.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use quorate_etcd_proto::inspect::{Author, KeyChange};

    use super::*;

    #[test]
    fn revision_of_a_time_is_refused_if_a_change_of_the_range_contradicts_it() {
        let check = |changes: &[(&'static str, i64, u64)]| {
            let changes = changes.iter().map(|&(key, revision, time_ms)| KeyChange {
                key: key.into(),
                revision,
                author: Some(Author { time_ms, ..Author::default() }),
                ..KeyChange::default()
            });
            let next = Some(HistoryCursor { key: "a".into(), revision: 2 });
            let page = HistoryResponse { changes: changes.collect(), next, ..<_>::default() };
            Dating::new(10_000, 5).check_page(page).ok().map(|next| next.unwrap().revision)
        };
        assert_eq!(check(&[("a", 7, 20_000), ("a", 6, 9_000)]), Some(2));
        assert_eq!(check(&[("a", 5, 11_000), ("a", 4, 90_000)]), Some(0));
        assert_eq!(check(&[("a", 6, 8_999)]), None);
        assert_eq!(check(&[("a", 5, 1), ("b", 4, 11_001)]), None);
    }

    #[test]
    fn number_is_a_revision_and_a_time_needs_its_zone() {
        assert_eq!(PointInTime::parse("17"), Ok(PointInTime::Revision(17)));
        assert_eq!(PointInTime::parse("@17"), Ok(PointInTime::Time(17_000)));
        assert!(time_ms("9999-01-01T00:00:00Z").unwrap_err().contains("future"));
        assert!(time_ms("1d ago").unwrap() < time_ms("1h ago").unwrap());
        for (text, named) in [("0", "is 1"), ("2026-12-30 10:00", "no zone"), ("10m", "10m ago")] {
            assert!(PointInTime::parse(text).unwrap_err().contains(named), "{text}");
        }
    }
}
