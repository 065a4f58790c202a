//! Compares the standby's `HashKV` with that of every voter of its source.

use std::{sync::Arc, time::Duration};

use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{
    HashKv,
    standby::{Comparison, Fault, MemberHash, Phase, StandbyChange, Verdict},
};

use crate::{SourceError, SourceHash, StandbyDriver, follower::shortened};

/// How often the leader looks whether a comparison is due.
const POLL: Duration = Duration::from_secs(1);
/// The pause after a comparison that could not be made.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// A member applies an entry a moment after it commits, so it may lack the standby's revision.
const APPLY_PAUSE: Duration = Duration::from_millis(50);

impl StandbyDriver {
    pub(crate) async fn keep_comparing(self: Arc<Self>) {
        loop {
            self.runtime.sleep(POLL).await;
            let Some(record) = self.record().filter(|_| self.leads()) else { continue };
            let age_ms = self
                .runtime
                .wall_ms()
                .abs_diff(record.comparison.as_ref().map_or(0, |it| it.time_ms));
            let is_due = Duration::from_millis(age_ms) >= self.compare_interval;
            // A source that is followed badly may be another cluster by now.
            let follows = record.phase() == Phase::Following && self.link.lock().fault.is_none();
            if is_due && follows && record.is_loaded() && self.compare().await.is_err() {
                self.runtime.sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Compares at the standby's revision, and records the result.
    pub(crate) async fn compare(&self) -> Result<(), SourceError> {
        let local = |text: &dyn std::fmt::Display| SourceError::new(Fault::Local, text);
        let source =
            self.source.as_ref().ok_or_else(|| local(&"this member runs without a source"))?;
        let _alone = self.comparing.lock().await;
        let reader = self.handle.reader();
        let time_ms = self.runtime.wall_ms();
        let record = reader.standby().map_err(|error| local(&error))?;
        let record = record.filter(|it| it.is_loaded() && !it.is_written);
        let record = record.ok_or_else(|| local(&"the standby holds no state of its source"))?;
        source.recall(&record);
        let revision = reader.revision();
        // Asked for its compacted revision, etcd refuses, or gives the hash from before.
        let asked = if revision == reader.compact_revision() { 0 } else { revision };
        let own = self.runtime.spawn_blocking("standby-hash", move || reader.hash_kv(revision));
        let own = own.map_err(|error| local(&error))?;
        self.runtime.sleep(APPLY_PAUSE).await;
        // A forced take-over waits for this error, so it must not wait for the own hash too.
        let theirs = Arc::clone(source).hashes(asked).await?;
        let own = own
            .await
            .ok_or_else(|| local(&"the hash has panicked"))?
            .map_err(|error| local(&error))?;
        let members = theirs.into_iter().map(|member| judge(own, member)).collect();
        let new = Comparison { time_ms, revision, hash: own.hash, members };
        let comparison = keep_differences(new, record.comparison.as_ref());
        Ok(self.handle.propose_for_standby(StandbyChange::Compare(comparison)).await?)
    }
}

fn judge(own: HashKv, SourceHash { id, name, client_urls, hash }: SourceHash) -> MemberHash {
    // Before its first compaction, a member reports 0 or -1.
    let compacted = |hash: &HashKv| hash.compact_revision.max(0);
    let (verdict, hash, note) = match hash {
        Ok(theirs) if theirs.hash_revision != own.hash_revision => {
            (Verdict::Unknown, theirs.hash, format!("it was at revision {}", theirs.hash_revision))
        }
        Ok(theirs) if compacted(&theirs) != compacted(&own) => {
            let note = format!("it had compacted to revision {}", theirs.compact_revision);
            (Verdict::Unknown, theirs.hash, note)
        }
        Ok(theirs) if theirs.hash == own.hash => (Verdict::Agrees, theirs.hash, String::new()),
        Ok(theirs) => (Verdict::Differs, theirs.hash, String::new()),
        Err(why) => (Verdict::Unknown, 0, shortened(&why)),
    };
    let client_urls = client_urls.iter().map(|url| shortened(url)).collect();
    MemberHash { id, name: shortened(&name), client_urls, verdict: verdict.into(), hash, note }
}

/// A member that differed keeps that verdict until it agrees.
fn keep_differences(mut new: Comparison, old: Option<&Comparison>) -> Comparison {
    let differed = old.iter().flat_map(|old| &old.members);
    for old in differed.filter(|old| old.verdict() == Verdict::Differs) {
        let is_open = |it: &&mut MemberHash| it.id == old.id && it.verdict() == Verdict::Unknown;
        new.members.iter_mut().filter(is_open).for_each(|it| it.set_verdict(Verdict::Differs));
    }
    new
}

#[cfg(test)]
mod tests {
    use super::*;

    fn comparison(theirs: Result<(u32, i64), &str>) -> Comparison {
        let hash = |(hash, compact_revision)| HashKv { hash, compact_revision, hash_revision: 9 };
        let theirs = theirs.map(hash).map_err(str::to_owned);
        let member = SourceHash { id: 1, name: "a".into(), client_urls: vec![], hash: theirs };
        Comparison { members: vec![judge(hash((7, 3)), member)], ..Comparison::default() }
    }

    #[test]
    fn hashes_are_compared_only_at_the_same_compaction() {
        let verdicts = [(7, 3), (8, 3), (8, 4)].map(|it| comparison(Ok(it)).members[0].verdict());
        assert_eq!(verdicts, [Verdict::Agrees, Verdict::Differs, Verdict::Unknown]);
    }

    #[test]
    fn silence_does_not_clear_a_difference() {
        let old = comparison(Ok((8, 3)));
        let after = |new| keep_differences(comparison(new), Some(&old)).members[0].verdict();
        assert_eq!([after(Err("down")), after(Ok((7, 3)))], [Verdict::Differs, Verdict::Agrees]);
    }
}
