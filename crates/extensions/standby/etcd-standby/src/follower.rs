//! The leader's loop: it runs the source while the standby follows, and records how that goes.

use std::{convert::Infallible, sync::Arc, time::Duration};

use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{
    FEATURE_LEVEL_RECOVERY,
    standby::{Fault, Observation, Phase, StandbyChange, StandbyRecord},
};

use crate::{Sink, Source, SourceError, StandbyDriver, backoff::Backoff};

/// How often a member looks at its role and the standby's phase.
const POLL: Duration = Duration::from_millis(25);
/// The pause after an error.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The longest pause after errors that make the source send the same data again.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(16);
/// The shortest time between two observations in the log.
const OBSERVATION_PAUSE: Duration = Duration::from_secs(1);
/// An observation that has not changed is repeated once the source was heard so much later.
pub(crate) const OBSERVATION_REPEAT_MS: u64 = 10_000;
/// The most characters of a text that a source or a failure puts into the record.
pub(crate) const RECORDED_TEXT_CHARS_MAX: usize = 512;

/// This member's view of the link to the source, while it leads.
#[derive(Clone, Debug, Default)]
pub(crate) struct Link {
    /// When the source was last heard, by the wall clock; 0: not by this leader.
    pub(crate) heard_ms: u64,
    pub(crate) source_index: u64,
    pub(crate) version: String,
    pub(crate) learner_id: u64,
    pub(crate) peer_urls: Vec<String>,
    pub(crate) fault: Option<SourceError>,
}

impl StandbyDriver {
    pub(crate) async fn follow(self: Arc<Self>, source: Arc<dyn Source>) {
        let mut backoff = Backoff::new(&self.runtime, RETRY_PAUSE, RETRY_PAUSE_MAX);
        let position = || self.record().map(|record| record.position);
        loop {
            if !self.should_follow() {
                backoff.reset();
                *self.link.lock() = Link::default();
                self.runtime.sleep(POLL).await;
                continue;
            }
            let ended = async || {
                while self.should_follow() {
                    self.runtime.sleep(POLL).await;
                }
            };
            let before = position();
            let failed = tokio::select! {
                biased;
                Err(error) = self.attempt(&source) => Some(error),
                () = ended() => None,
            };
            self.remove_base();
            let Some(error) = failed else { continue };
            if position() != before || matches!(error.fault, Fault::Unreachable | Fault::NotMember)
            {
                backoff.reset();
            }
            backoff.fail();
            self.link.lock().fault = Some(error);
            // A member that no longer leads need not wait.
            let _ = self.runtime.timeout(backoff.left(), ended()).await;
        }
    }

    fn should_follow(&self) -> bool {
        let follows = |it: StandbyRecord| it.phase() == Phase::Following && it.halt.is_empty();
        self.leads() && self.record().is_none_or(follows)
    }

    async fn attempt(
        self: &Arc<Self>,
        source: &Arc<dyn Source>,
    ) -> Result<Infallible, SourceError> {
        // The position must include all that earlier leaders have acknowledged.
        self.handle.read_barrier().await?;
        let level = self.handle.reader().feature_level().unwrap_or(0);
        if level < FEATURE_LEVEL_RECOVERY {
            let text = format!(
                "a standby needs feature level {FEATURE_LEVEL_RECOVERY}: start all members, and see `quorate ctl upgrade status`"
            );
            return Err(SourceError::new(Fault::Local, text));
        }
        match self.record() {
            None => self.commit(StandbyChange::Begin(source.kind().to_owned())).await?,
            Some(record) if record.source_kind == source.kind() => source.recall(&record),
            Some(record) => {
                let text = format!(
                    "the standby was begun for a source of the kind {}",
                    record.source_kind
                );
                return Err(SourceError::new(Fault::OtherSource, text));
            }
        }
        Arc::clone(source).follow(Sink(Arc::clone(self))).await
    }

    /// Commits a change. One that halts the standby is an error.
    pub(crate) async fn commit(&self, change: StandbyChange) -> Result<(), SourceError> {
        self.handle.propose_for_standby(change).await?;
        match self.record().map(|record| record.halt) {
            Some(halt) if halt.is_empty() => Ok(()),
            halt => {
                let why = halt.unwrap_or_default();
                tracing::error!(why, "the standby has halted");
                Err(SourceError::new(Fault::Unsupported, why))
            }
        }
    }

    /// Records the state of the link when it has changed.
    pub(crate) async fn keep_observation(self: Arc<Self>) {
        loop {
            self.runtime.sleep(OBSERVATION_PAUSE).await;
            let Some(record) = self.record().filter(|_| self.should_follow()) else { continue };
            let link = self.link.lock().clone();
            if link.version.is_empty() && link.fault.is_none() {
                continue;
            }
            let old = record.observation.unwrap_or_default();
            let mut new = link.observation(&old, record.position);
            if !self.records_source_details() {
                new.peer_urls.clear();
            }
            if new.fault != old.fault {
                log_fault(&new);
            }
            if is_news(&new, &old) {
                // A failed one is made anew.
                let _ = self.handle.propose_for_standby(StandbyChange::Observe(new)).await;
            }
        }
    }
}

fn is_news(new: &Observation, old: &Observation) -> bool {
    new.time_ms.abs_diff(old.time_ms) >= OBSERVATION_REPEAT_MS
        || *old != Observation { time_ms: old.time_ms, ..new.clone() }
}

fn log_fault(new: &Observation) {
    let why = &new.fault_text;
    if new.fault() == Fault::None {
        tracing::info!("the standby follows its source");
    } else {
        tracing::warn!(why, "the standby does not follow its source");
    }
}

impl Link {
    /// Keeps what only `old` knows. The time is that of the last contact, and not the present one,
    /// since the lag is only as recent as the source's index.
    fn observation(self, old: &Observation, position: u64) -> Observation {
        let source_index = self.source_index.max(old.source_index).max(position);
        let was_heard = !self.version.is_empty();
        Observation {
            time_ms: if self.heard_ms > 0 { self.heard_ms } else { old.time_ms },
            source_index,
            lag_entries: source_index - position,
            version: if was_heard { shortened(&self.version) } else { old.version.clone() },
            learner_id: if was_heard { self.learner_id } else { old.learner_id },
            fault: self.fault.as_ref().map_or(Fault::None, |it| it.fault).into(),
            fault_text: self.fault.map_or_default(|it| shortened(&it.text)),
            peer_urls: if self.peer_urls.is_empty() {
                old.peer_urls.clone()
            } else {
                self.peer_urls
            },
        }
    }
}

/// A text as the record keeps it: bounded, and safe to print.
pub(crate) fn shortened(text: &str) -> String {
    text.chars().filter(|it| !it.is_control()).take(RECORDED_TEXT_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn observation_has_the_time_of_the_last_contact() {
        let heard = |heard_ms| Link { heard_ms, version: "3".into(), ..Link::default() };
        let old = heard(5_000).observation(&Observation::default(), 0);
        assert_eq!(old.time_ms, 5_000);
        let later = |ms| heard(5_000 + ms).observation(&old, 0);
        assert!(!is_news(&later(OBSERVATION_REPEAT_MS - 1), &old));
        assert!(is_news(&later(OBSERVATION_REPEAT_MS), &old));
        // A new leader has not heard the source yet.
        let fault = Some(SourceError::new(Fault::Unreachable, "why"));
        let cut = Link { fault, ..Link::default() }.observation(&old, 0);
        assert!(is_news(&cut, &old));
        assert_eq!(cut.time_ms, 5_000);
    }

    #[test]
    fn recorded_texts_are_bounded_and_printable() {
        let text = shortened(&"é\u{1b}".repeat(RECORDED_TEXT_CHARS_MAX + 1));
        assert_eq!(text, "é".repeat(RECORDED_TEXT_CHARS_MAX));
    }
}
