//! The leader's check that its history is still restorable, and still its own.
//!
//! A cluster that starts from copies of another's data directories has that one's id, directories
//! and position, so both continue the same history. Only their segments tell them apart.

use quorate_etcd_kv::feed::FeedMiss;

use super::{Archiver, Cursor, Origin};
use crate::{Catalog, Error, base};

impl Archiver {
    /// Lists the history from its newest base on. If that base or a later segment is lost, there is
    /// no [`base`](Self::base) afterwards. If another cluster has written, a new history begins.
    pub async fn inspect(&mut self, origin: &impl Origin, now_ms: u64) -> Result<(), Error> {
        self.confirm(origin)?;
        let (Some(cursor), usable) = (&self.cursor, self.base()) else { return Ok(()) };
        let from = usable.map_or(cursor.since_index, |it| it.index).min(cursor.inspected_index);
        let (target, history) = (&*self.target, cursor.history.clone());
        let catalog = Catalog::read_from(target, &history, from)?;
        if self.is_shared(cursor, &catalog, origin).await? {
            tracing::error!(
                history,
                "a copy of this cluster writes to its history, which is given up: \
                 give the copy another --archive-to"
            );
            self.cursor = Some(self.begin(origin, now_ms).await?);
            self.progress.gaps += 1;
            return Ok(());
        }
        let own = cursor.base.filter(|it| catalog.bases.contains(it));
        let base = match own.or(catalog.bases.last().copied()) {
            Some(base) if base::is_listed(target, &history, base)? => Some(base),
            _ => None,
        };
        let (index, spans) = (cursor.position.index, catalog.spans());
        let span = spans.iter().find(|span| (span.after..=span.end.index).contains(&index));
        let since_index = span.map_or(index, |span| span.after).max(cursor.since_index);
        let inspected = Cursor::at(history.clone(), cursor.position, base);
        self.cursor = Some(Cursor { until_ms: cursor.until_ms, since_index, ..inspected });
        if usable.is_some() && self.base().is_none() {
            tracing::error!(history, "the archive's target has lost objects; a full copy follows");
            self.progress.gaps += 1;
        }
        Ok(())
    }

    /// Whether a new segment of another writer ends at a position that this cluster never had.
    async fn is_shared(
        &self,
        cursor: &Cursor,
        catalog: &Catalog,
        origin: &impl Origin,
    ) -> Result<bool, Error> {
        for segment in &catalog.segments {
            let is_new = segment.last > cursor.inspected_index.max(segment.after);
            if !is_new || cursor.own.binary_search(segment).is_ok() {
                continue;
            }
            let Some(head) = self.head_of(&segment.object(&cursor.history))? else { continue };
            origin.catch_up().await?;
            if matches!(origin.read(head.last, 0), Err(FeedMiss::Ahead | FeedMiss::Diverged)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
