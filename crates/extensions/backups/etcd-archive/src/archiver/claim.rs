//! The leader's hold on its history, and the end of a history that two clusters have claimed.
//!
//! A cluster that finds another's claim leaves the history untouched. One whose own claim is
//! overtaken marks the fork, since the other may have written. Both then begin a child.

use quorate_etcd_kv::feed::FeedMiss;

use super::{Archiver, Cursor, Origin};
use crate::{
    Catalog, Error, HistoryRecord, Parent,
    writers::{Claim, ForkPoint, Writers},
};

impl Archiver {
    /// Claims the history for this term, unless that is done, and looks for rivals. The leader
    /// calls it before it writes. Afterwards there is no cursor if the member has been deposed.
    pub(super) async fn hold(&mut self, origin: &impl Origin, now_ms: u64) -> Result<(), Error> {
        let writer = origin.writer();
        let token = self.token(origin);
        let Some(term) = writer.leading_term else {
            self.forget();
            return Ok(());
        };
        let mut has_claimed = false;
        while let Some(cursor) = &self.cursor {
            let target = &*self.target;
            let history = cursor.history.as_str();
            let writers = Writers::read(target, history, term)?;
            let (own, rivals): (Vec<Claim>, Vec<Claim>) =
                writers.claims.iter().partition(|claim| claim.token == token);
            let is_claimed = has_claimed || !own.is_empty();
            if rivals.is_empty() && writers.fork.is_none() {
                if is_claimed {
                    writers.register_leader(target, history, writer.directory)?;
                    break;
                }
                // Of two leaders that claim at once, at least one sees the other in its next listing.
                Claim { term, token, from: cursor.found }.put(target, history)?;
                has_claimed = true;
                continue;
            }
            origin.catch_up().await?;
            if origin.head().term != term {
                // The next leader judges what this one cannot tell from its successor's claim.
                self.forget();
                return Ok(());
            }
            let mut fork = writers.fork;
            if fork.is_none() && is_claimed {
                let catalog = Catalog::read_from(target, history, cursor.inspected_index)?;
                let written = self.foreign_fork(cursor, &catalog, origin).await?;
                let claimed = rivals.iter().map(|claim| claim.from);
                fork = claimed.chain(written).chain([cursor.end()]).min();
                fork.map_or(Ok(()), |point| point.mark(target, history))?;
            }
            self.leave(origin, now_ms, fork).await?;
            has_claimed = false;
        }
        if let Some(cursor) = &mut self.cursor {
            cursor.is_held = true;
        }
        Ok(())
    }

    /// The point before the first new segment that ends at a position which this cluster never had.
    ///
    /// It finds writers that make no claim: release 0.2.0, and a follower that fills a gap.
    pub(super) async fn foreign_fork(
        &self,
        cursor: &Cursor,
        catalog: &Catalog,
        origin: &impl Origin,
    ) -> Result<Option<ForkPoint>, Error> {
        for segment in &catalog.segments {
            let is_new = segment.last > cursor.inspected_index.max(segment.after);
            if !is_new || cursor.own.binary_search(segment).is_ok() {
                continue;
            }
            let Some(head) = self.head_of(&segment.object(&cursor.history))? else { continue };
            origin.catch_up().await?;
            if matches!(origin.read(head.last, 0), Err(FeedMiss::Ahead | FeedMiss::Diverged)) {
                // Either cluster may have written the empty segments at that index.
                let index = segment.after.min(cursor.position.index);
                return Ok(Some(ForkPoint { index, time_ms: 0 }));
            }
        }
        Ok(None)
    }

    /// Gives the history up for a child, which begins with a full copy.
    pub(super) async fn leave(
        &mut self,
        origin: &impl Origin,
        now_ms: u64,
        fork: Option<ForkPoint>,
    ) -> Result<(), Error> {
        let Some(Cursor { history, position, .. }) = self.cursor.take() else { return Ok(()) };
        tracing::error!(
            history,
            "a clone of this cluster writes to its timeline, which is given up: give the clone \
             another --archive-to"
        );
        self.progress.gaps += 1;
        let common = match fork {
            Some(_) => Catalog::read(&*self.target, &history)?.highest_revision(),
            None => position.revision,
        };
        let parent = Parent { history, revision: common, is_restore: false };
        self.cursor = Some(self.begin(origin, now_ms, Some(parent)).await?);
        Ok(())
    }

    /// Brings the history's [`HistoryRecord`] up to date. Unless it `is_exact`, the number of keys is
    /// rewritten only once it has doubled, so that most rounds make no call.
    pub(super) fn describe(&mut self, origin: &impl Origin, is_exact: bool) -> Result<(), Error> {
        let Some(cursor) = &mut self.cursor else { return Ok(()) };
        let (known, is_exact) = match cursor.lineage.clone() {
            Some(known) => (known, is_exact),
            None => {
                (HistoryRecord::read(&*self.target, &cursor.history)?.unwrap_or_default(), true)
            }
        };
        let mut lineage = known.updated(origin.census()?);
        if !is_exact && lineage.keys / 2 <= known.keys && known.keys > 0 {
            lineage.keys = known.keys;
        }
        if lineage != known {
            lineage.put_update(&*self.target, &cursor.history)?;
        }
        cursor.lineage = Some(lineage);
        Ok(())
    }

    /// Records a follower's data directory in the history that it would continue, so that a copy
    /// of the directory is known as one before this member has ever led.
    pub async fn register(&mut self, origin: &impl Origin) -> Result<(), Error> {
        if origin.writer().directory.is_some() {
            self.find(origin, false).await?;
        }
        Ok(())
    }

    fn token(&mut self, origin: &impl Origin) -> u32 {
        *self.token.get_or_insert_with(|| origin.random())
    }
}
