//! A point in the history of the keys, as a revision or a time.

use std::time::SystemTime;

use quorate_cli_common::{CliError, flags::human};
use quorate_etcd_archive::Goal;
use quorate_etcd_proto::inspect::RevisionAtRequest;

use crate::client::session::Session;

/// The value of a flag that takes `REVISION|TIME`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    Revision(i64),
    /// In Unix milliseconds.
    Time(u64),
}

impl Moment {
    /// Digits alone are a revision.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(revision @ 1..) => Ok(Self::Revision(revision)),
            Ok(_) => Err("the first revision is 1".to_owned()),
            Err(_) => time_ms(text).map(Self::Time),
        }
    }

    /// The newest revision at this moment.
    pub(crate) async fn revision(
        self,
        session: &Session,
        serializable: bool,
    ) -> Result<i64, CliError> {
        match self {
            Self::Revision(revision) => Ok(revision),
            Self::Time(time_ms) => {
                Ok(session.unary(&RevisionAtRequest { time_ms, serializable }).await?.revision)
            }
        }
    }
}

impl From<Moment> for Goal {
    fn from(moment: Moment) -> Self {
        match moment {
            Moment::Revision(revision) => Self::Revision(revision),
            Moment::Time(time_ms) => Self::Time(time_ms),
        }
    }
}

/// Reads a time with its zone, or one such as `10m ago`. Returns Unix milliseconds.
pub(crate) fn time_ms(text: &str) -> Result<u64, String> {
    let Some(age) = text.trim().strip_suffix("ago") else {
        return human::time_ms(text)
            .map_err(|why| format!("{why}; or an age, such as \"10m ago\""));
    };
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let then = now.checked_sub(human::duration(age)?).ok_or("before 1970")?;
    Ok(u64::try_from(then.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_is_a_revision_and_a_time_needs_its_zone() {
        assert_eq!(Moment::parse("17"), Ok(Moment::Revision(17)));
        assert_eq!(Moment::parse("@17"), Ok(Moment::Time(17_000)));
        assert!(time_ms("1d ago").unwrap() < time_ms("1h ago").unwrap());
        for (text, named) in [("0", "is 1"), ("2026-12-30 10:00", "no zone"), ("10m", "10m ago")] {
            assert!(Moment::parse(text).unwrap_err().contains(named), "{text}");
        }
    }
}
