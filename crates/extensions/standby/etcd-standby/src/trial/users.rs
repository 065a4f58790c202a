//! Decides when a change of etcd's users is fetched. Only a base can carry it.

use std::time::Duration;

use quorate_etcd_kv::standby::Fault;
use quorate_tasks::Moment;

use crate::SourceError;

/// The pause after such a base, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 20;
/// The shortest pause after one that has failed.
const FAILURE_PAUSE_MIN: Duration = Duration::from_secs(5);

/// The last base that was fetched for a change of users.
#[derive(Debug, Default)]
pub(super) struct UserFetches {
    not_before: Moment,
    failure: Option<SourceError>,
}

impl UserFetches {
    /// A standby that `lacks_auth` serves clients whom etcd refuses, so only a failure delays it.
    pub(super) fn is_due(&self, now: Moment, lacks_auth: bool) -> bool {
        now >= self.not_before || lacks_auth && self.failure.is_none()
    }

    pub(super) fn failure(&self) -> Option<&SourceError> {
        self.failure.as_ref()
    }

    pub(super) fn note(&mut self, began: Moment, now: Moment, failure: Option<SourceError>) {
        let least = if failure.is_some() { FAILURE_PAUSE_MIN } else { Duration::ZERO };
        self.not_before = now + (now.since(began) * PAUSE_FACTOR).max(least);
        self.failure = failure.map(|SourceError { text, .. }| {
            let text = format!("it follows the keys, but lacks a change of etcd's users: {text}");
            SourceError::new(Fault::Local, text)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failure_delays_turning_authentication_on() {
        let at = |seconds| Moment::default() + Duration::from_secs(seconds);
        let due = |it: &UserFetches, now| [false, true].map(|lacks| it.is_due(at(now), lacks));
        let mut fetches = UserFetches::default();
        assert_eq!(due(&fetches, 0), [true, true]);
        fetches.note(at(0), at(1), None);
        assert_eq!([due(&fetches, 20), due(&fetches, 21)], [[false, true], [true, true]]);
        fetches.note(at(30), at(30), Some(SourceError::new(Fault::Local, "no room")));
        assert_eq!([due(&fetches, 34), due(&fetches, 35)], [[false, false], [true, true]]);
    }
}
