//! Reads the source's feed, from one member at a time.

use std::convert::Infallible;

use quorate_etcd_kv::{
    feed::{FeedBatch, FeedOutcome, FeedPosition, FeedReply},
    standby::{Fault, FollowedBatch, FollowedEntry, StandbyRecord},
};

use super::QuorateSource;
use crate::{Sink, SourceError, client::Member};

/// Why a member's feed is not read any further.
#[derive(Debug)]
enum End {
    /// The member failed, and another may not.
    Failed(anyhow::Error),
    /// The member's buffer begins after the standby's position.
    Gone(Box<Member>),
    /// No other member would help.
    Refused(SourceError),
    /// The source has another history. The standby halts, since the proof leaves the source's
    /// buffer in time, and a later base could then replace the only copy of the lost writes.
    Diverged(String),
}

impl From<anyhow::Error> for End {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(error)
    }
}

impl From<SourceError> for End {
    fn from(error: SourceError) -> Self {
        Self::Refused(error)
    }
}

impl QuorateSource {
    /// Tries each member in turn. Takes a base when none that answers can continue.
    pub(super) async fn read_feed(&self, sink: &Sink) -> Result<Infallible, SourceError> {
        'round: loop {
            let mut failures = Vec::new();
            let mut giver = None;
            for url in self.port.urls() {
                let mut was_heard = false;
                let Err(end) = self.read_at(&url, sink, &mut was_heard).await;
                match end {
                    End::Refused(error) => return Err(error),
                    End::Diverged(why) => return Err(sink.halt(why).await),
                    // It may only need a new token, and the others' answers are outdated.
                    End::Failed(_) | End::Gone(_) if was_heard => continue 'round,
                    End::Failed(error) => failures.push(format!("{url}: {error:#}")),
                    End::Gone(member) => giver = giver.or(Some(member)),
                }
            }
            let text = || format!("no member of the source answers: {}", failures.join("; "));
            let giver = giver.ok_or_else(|| SourceError::new(Fault::Unreachable, text()))?;
            self.port.await_turn().await;
            let last = match self.port.take_base(&giver, sink).await {
                // Only a whole state can prove that the base has another history.
                Err(error) if error.fault == Fault::OtherSource && sink.record().is_loaded() => {
                    return Err(sink.halt(error.text).await);
                }
                taken => taken?,
            };
            let batch = FeedBatch { after: last, last, entries: Vec::new() };
            sink.apply(followed(giver.cluster_id, batch)).await?;
        }
    }

    async fn read_at(
        &self,
        url: &str,
        sink: &Sink,
        was_heard: &mut bool,
    ) -> Result<Infallible, End> {
        let member = self.port.member(url).await?;
        let record = sink.record();
        let mut reply = member.read(position(&record)).await?;
        loop {
            check(&record, &reply, url)?;
            let Some(batch) = reply.batch else { return Err(End::Gone(member.into())) };
            *was_heard = true;
            self.port.pacing.lock().note_progress();
            sink.observe(reply.head.index, &member.version, 0);
            let last = batch.last;
            let apply = async {
                let is_news = last.index > batch.after.index;
                if is_news { sink.apply(followed(reply.cluster_id, batch)).await } else { Ok(()) }
            };
            let (applied, next) = tokio::join!(apply, member.read(Some(last)));
            applied?;
            reply = next?;
        }
    }
}

/// The position from which the feed continues. A load that was interrupted leaves none.
fn position(record: &StandbyRecord) -> Option<FeedPosition> {
    record.feed_position.filter(|it| record.is_loaded() && it.index == record.position)
}

/// Refuses a reply that the standby must not continue from, not even with a base.
fn check(record: &StandbyRecord, reply: &FeedReply, url: &str) -> Result<(), End> {
    let refuse =
        |fault, why: &str| Err(SourceError::new(fault, format_args!("{url} {why}")).into());
    if ![0, reply.cluster_id].contains(&record.source_id) {
        let why = "belongs to another cluster: correct --standby-of-quorate. If the source was restored, this standby may have writes that it has lost: save a snapshot here, then start a new standby";
        return refuse(Fault::OtherSource, why);
    }
    if reply.has_stores {
        let why = "has regions, which a standby does not carry: use --archive-to";
        return refuse(Fault::Unsupported, why);
    }
    match FeedOutcome::try_from(reply.outcome) {
        Ok(FeedOutcome::Changes | FeedOutcome::Gone) if reply.head.index >= record.position => {
            Ok(())
        }
        Ok(FeedOutcome::Changes | FeedOutcome::Gone | FeedOutcome::Diverged) => {
            Err(End::Diverged(format!(
                "{url} is on another timeline, as after a restore. This standby may have writes \
                 that it has lost: save a snapshot here, then start a new standby"
            )))
        }
        Ok(FeedOutcome::Sites) => {
            refuse(Fault::Unsupported, "has sites, which a standby does not carry: use backups")
        }
        Err(_) => refuse(Fault::Unsupported, "runs a later release: upgrade the standby"),
    }
}

fn followed(source_id: u64, batch: FeedBatch) -> FollowedBatch {
    let entries = batch.entries.into_iter().map(|it| FollowedEntry {
        index: it.index,
        time_ms: it.time_ms,
        revision: it.revision,
        command: it.command,
    });
    FollowedBatch {
        source_id,
        after_index: batch.after.index,
        last_index: batch.last.index,
        last_term: 0,
        etcd_rules: None,
        entries: entries.collect(),
        feed_position: Some(batch.last),
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_kv::standby::Loading;

    use super::*;

    fn record() -> StandbyRecord {
        let feed_position = Some(FeedPosition { index: 9, term: 2, revision: 5, mark: 1 });
        StandbyRecord { source_id: 7, position: 9, feed_position, ..StandbyRecord::default() }
    }

    #[test]
    fn interrupted_load_leaves_no_position() {
        assert_eq!(position(&record()), record().feed_position);
        assert_eq!(position(&StandbyRecord { position: 12, ..record() }), None);
        assert_eq!(
            position(&StandbyRecord { loading: Some(Loading::default()), ..record() }),
            None
        );
    }

    #[test]
    fn only_the_same_history_is_continued() {
        let end = |change: fn(&mut FeedReply)| {
            let head = record().feed_position.unwrap();
            let mut reply = FeedReply { cluster_id: 7, head, ..FeedReply::default() };
            change(&mut reply);
            check(&record(), &reply, "url").err()
        };
        let fault = |change| {
            end(change).map(|end| {
                let End::Refused(error) = end else { panic!("{end:?}") };
                error.fault
            })
        };
        let halts = |change| matches!(end(change), Some(End::Diverged(_)));
        assert_eq!(fault(|_| ()), None);
        assert_eq!(fault(|it| it.set_outcome(FeedOutcome::Gone)), None);
        assert_eq!(fault(|it| it.cluster_id = 8), Some(Fault::OtherSource));
        assert!(halts(|it| it.head.index = 8));
        assert!(halts(|it| it.set_outcome(FeedOutcome::Diverged)));
        assert_eq!(fault(|it| it.set_outcome(FeedOutcome::Sites)), Some(Fault::Unsupported));
        assert_eq!(fault(|it| it.has_stores = true), Some(Fault::Unsupported));
        assert_eq!(fault(|it| it.outcome = 99), Some(Fault::Unsupported));
    }
}
