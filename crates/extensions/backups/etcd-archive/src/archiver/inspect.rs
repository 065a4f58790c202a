//! The leader's check that its history is still restorable, and still its own.

use super::{Archiver, Cursor, Origin};
use crate::{Catalog, Error, base, lineage::timeline_of};

impl Archiver {
    /// Lists the history from its newest base on. If that base or a later segment is lost, there is
    /// no [`base`](Self::base) afterwards. If another cluster has written, a new history begins.
    pub async fn inspect(&mut self, origin: &impl Origin, now_ms: u64) -> Result<(), Error> {
        self.confirm(origin)?;
        let (Some(cursor), usable) = (&self.cursor, self.base()) else { return Ok(()) };
        let from = usable.map_or(cursor.since_index, |it| it.index).min(cursor.inspected_index);
        let target = &*self.target;
        let history = cursor.history.clone();
        let catalog = Catalog::read_from(target, &history, from)?;
        if let Some(fork) = self.foreign_fork(cursor, &catalog, origin).await? {
            fork.mark(target, &history)?;
            return self.leave(origin, now_ms, Some(fork)).await;
        }
        let own = cursor.base.filter(|it| catalog.bases.contains(it));
        let base = match own.or(catalog.bases.last().copied()) {
            Some(base) if base::is_listed(target, &history, base)? => Some(base),
            _ => None,
        };
        let index = cursor.position.index;
        let spans = catalog.spans();
        let span = spans.iter().find(|span| (span.after..=span.end.index).contains(&index));
        let since_index = span.map_or(index, |span| span.after).max(cursor.since_index);
        let inspected = Cursor::at(history.clone(), cursor.position, base);
        let Cursor { until_ms, found, is_held, .. } = *cursor;
        // The next round writes a record again that a bucket's rule of expiry has removed.
        let timeline = timeline_of(target, &history)?.map(|it| it.id);
        self.cursor = Some(Cursor { until_ms, since_index, found, is_held, timeline, ..inspected });
        if usable.is_some() && self.base().is_none() {
            tracing::error!(
                history,
                "the archive's target has lost objects; a full backup follows"
            );
            self.progress.gaps += 1;
        }
        Ok(())
    }
}
