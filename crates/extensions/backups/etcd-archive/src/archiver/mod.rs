//! Appends a member's feed to its cluster's history.
//!
//! A history belongs to one timeline. A member continues it only if it is on that timeline, if the
//! last writer shared a data directory with the member's cluster, and if the member's feed passed
//! through the position at which the history ends. A copy of a whole disk passes all three tests;
//! `claim` tells it from the original.

mod claim;
mod inspect;

use std::{fmt, sync::Arc};

use quorate_age::BackupRecipients;
use quorate_archive_target::Target;
use quorate_etcd_kv::{
    Timeline, TimelineId,
    feed::{FeedMiss, FeedPosition, FeedSlice},
};

use crate::{
    BaseName, Catalog, Census, Dating, Error, HistoryRecord, Parent, Writer, clock, histories,
    lineage::{tag_history, timeline_of},
    names::{self, SegmentName},
    object::{self, Head, NO_REGIONS, Object},
    writers::{Claim, ForkPoint, Writers},
};

/// The entries of a full segment, which one chunk of the feed may exceed.
pub const SEGMENT_BYTES: usize = 4 << 20;
/// The newest histories with the member's cluster id among which it looks for its own.
const HISTORIES_EXAMINED_MAX: usize = 16;

/// The member whose changes are archived.
pub trait Origin {
    /// Its cluster's id.
    fn cluster_id(&self) -> u64;

    /// The ids of its own data directory, and of those that its cluster has recorded.
    fn directories(&self) -> Result<Vec<u64>, Error>;

    /// Its role, and the instance of its data directory.
    fn writer(&self) -> Writer;

    /// Its cluster's timeline; `None` below feature level 6. It fails while the member does not
    /// know the timeline, as when it may be part of a clone.
    fn timeline(&self) -> Result<Option<Timeline>, Error>;

    /// Begins a rival of the timeline `of`, which another cluster is on too.
    fn fork(&self, of: TimelineId) -> impl Future<Output = Result<(), Error>> + Send;

    /// Its cluster's members and size.
    fn census(&self) -> Result<Census, Error>;

    /// If its cluster has regions, the index at which they began, or 0 if that precedes its feed.
    fn regions_from(&self) -> Result<Option<u64>, Error>;

    /// Returns once it has applied all that was committed before the call.
    fn catch_up(&self) -> impl Future<Output = Result<(), Error>> + Send;

    /// Its newest position.
    fn head(&self) -> FeedPosition;

    /// Reads its feed, as [`FeedBuffer::read`](quorate_etcd_kv::feed::FeedBuffer::read) does.
    fn read(&self, after: FeedPosition, bytes: usize) -> Result<FeedSlice, FeedMiss>;

    /// Its knowledge of the wrong times in its feed, up to now.
    fn dating(&self) -> Dating {
        Dating::default()
    }

    /// A random number.
    fn random(&self) -> u32;

    /// Whether all members of its cluster can read compressed segments.
    fn compresses(&self) -> bool {
        false
    }
}

/// What an archiver has written since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The number of segments.
    pub segments: u64,
    /// Their size.
    pub bytes: u64,
    /// The number of times that it went on after a gap.
    pub gaps: u64,
    /// The position after the last segment.
    pub position: FeedPosition,
    /// The time up to which that segment is complete, in Unix milliseconds.
    pub until_ms: u64,
}

/// One member's writer of segments.
pub struct Archiver {
    target: Arc<dyn Target>,
    recipients: Option<Arc<BackupRecipients>>,
    cursor: Option<Cursor>,
    /// Names this process in its claims.
    token: Option<u32>,
    progress: Progress,
}

/// The end of a history.
#[derive(Debug)]
struct Cursor {
    history: String,
    position: FeedPosition,
    until_ms: u64,
    /// The segments have no hole from this index on.
    since_index: u64,
    base: Option<BaseName>,
    /// No other cluster is known to have written up to this index.
    inspected_index: u64,
    /// This member's segments after that index, ascending.
    own: Vec<SegmentName>,
    /// The history's end before this member wrote to it.
    found: ForkPoint,
    /// This leader's claim is in the target.
    is_held: bool,
    /// The timeline that the history names.
    timeline: Option<TimelineId>,
    /// The target's record; `None` until it is read.
    lineage: Option<HistoryRecord>,
}

impl Cursor {
    /// At `position`, with no segment that leads there.
    fn at(history: String, position: FeedPosition, base: Option<BaseName>) -> Self {
        let index = position.index;
        let own = Vec::new();
        Self {
            history,
            position,
            until_ms: 0,
            since_index: index,
            base,
            inspected_index: index,
            own,
            found: ForkPoint { index, time_ms: 0 },
            is_held: false,
            timeline: None,
            lineage: None,
        }
    }

    fn end(&self) -> ForkPoint {
        ForkPoint { index: self.position.index, time_ms: self.until_ms }
    }
}

/// How a member's feed relates to the histories of a target.
enum Found {
    /// It continues this one.
    End(Cursor),
    /// It begins after the end of this one.
    Gap(Cursor),
    /// It continues none, but may share its past with this one.
    Nothing(Option<Parent>),
}

impl Archiver {
    /// Makes no call yet.
    pub fn new(target: Arc<dyn Target>, recipients: Option<Arc<BackupRecipients>>) -> Self {
        Self { target, recipients, cursor: None, token: None, progress: Progress::default() }
    }

    /// Its counts.
    pub fn progress(&self) -> Progress {
        self.progress
    }

    /// The history that the leader writes to, once it is known.
    pub fn history(&self) -> Option<&str> {
        self.cursor.as_ref().map(|cursor| cursor.history.as_str())
    }

    /// The newest base, if the segments lead on from it.
    pub fn base(&self) -> Option<BaseName> {
        let cursor = self.cursor.as_ref()?;
        cursor.base.filter(|base| base.index >= cursor.since_index)
    }

    /// Whether a gap lies between the newest base and the segments.
    pub fn is_after_gap(&self) -> bool {
        self.cursor.as_ref().is_some_and(|cursor| cursor.base.is_some()) && self.base().is_none()
    }

    /// Takes note of a completed base. It replaces one of the same index whatever their times, since
    /// the clock may have been set back.
    pub fn note_base(&mut self, history: &str, base: BaseName) {
        if let Some(cursor) = self.cursor.as_mut().filter(|cursor| cursor.history == history) {
            cursor.base = cursor.base.filter(|it| it.index > base.index).or(Some(base));
        }
    }

    /// Makes the next call look for the history's end again.
    pub fn forget(&mut self) {
        self.cursor = None;
    }

    /// Forgets a history that the target has lost, as when its disk was replaced or unmounted.
    ///
    /// A history that still has a base gets its marker back, without which no restore finds it. The
    /// marker is its oldest object, and so the first that a bucket's rule of expiry removes.
    pub fn confirm(&mut self, origin: &impl Origin) -> Result<(), Error> {
        let Some(Cursor { history, position, .. }) = &self.cursor else { return Ok(()) };
        if self.target.get(&names::marker(history))?.is_some() {
            return Ok(());
        }
        if self.target.list(&names::bases(history), "")?.names.is_empty() {
            tracing::error!(history, "the archive's target has lost this cluster's timeline");
            self.forget();
        } else {
            self.put_marker(origin, history, *position)?;
            tracing::warn!(history, "the timeline's marker was lost, and has been written again");
        }
        Ok(())
    }

    /// The leader's round: archives all that was committed before `now_ms`. Without changes, it
    /// writes an empty segment after `idle_ms`, which shows that none is missing.
    ///
    /// Unless it `may_skip`, it writes nothing after a gap, which another member may yet
    /// [fill](Self::fill).
    pub async fn lead(
        &mut self,
        origin: &impl Origin,
        now_ms: u64,
        idle_ms: u64,
        may_skip: bool,
    ) -> Result<(), Error> {
        let timeline = origin.timeline()?;
        self.cursor.take_if(|it| is_foreign(it.timeline, timeline.as_ref()));
        if self.cursor.is_none() {
            self.cursor = match self.find(origin, true).await? {
                Found::End(cursor) => Some(cursor),
                Found::Gap(cursor) => may_skip.then(|| self.skip(cursor, origin.head())),
                Found::Nothing(parent) => Some(self.begin(origin, now_ms, parent).await?),
            };
        }
        let Some(cursor) = &self.cursor else { return Ok(()) };
        let is_adopted = cursor.timeline.is_some() || timeline.is_none();
        let is_idle = cursor.is_held && is_adopted && cursor.position.index == origin.head().index;
        if is_idle && now_ms.abs_diff(cursor.until_ms) < idle_ms {
            return self.describe(origin, false);
        }
        self.hold(origin, now_ms).await?;
        self.adopt(origin)?;
        let caught_up = origin.catch_up().await;
        self.append(origin, caught_up.is_ok().then_some(now_ms))?;
        caught_up.and_then(|()| self.describe(origin, false))
    }

    /// Puts a history that an earlier release has begun on the cluster's timeline.
    fn adopt(&mut self, origin: &impl Origin) -> Result<(), Error> {
        if let Some(cursor) = self.cursor.as_mut().filter(|it| it.timeline.is_none())
            && let Some(timeline) = origin.timeline()?
        {
            tag_history(&*self.target, &cursor.history, &timeline)?;
            cursor.timeline = Some(timeline.id);
        }
        Ok(())
    }

    /// Any member's contribution after a change of leader and before it stops: archives what it has
    /// applied, if that continues the history. It needs no quorum.
    pub async fn fill(&mut self, origin: &impl Origin) -> Result<(), Error> {
        // A member that may be part of a clone adds nothing, and leaves its changes to the leader.
        let Ok(timeline) = origin.timeline() else {
            self.forget();
            return Ok(());
        };
        self.cursor.take_if(|it| is_foreign(it.timeline, timeline.as_ref()));
        if self.cursor.is_none()
            && let Found::End(cursor) = self.find(origin, false).await?
        {
            self.cursor = Some(cursor);
        }
        let has_led = self.cursor.as_ref().is_some_and(|cursor| cursor.lineage.is_some());
        let mut appended = self.append(origin, None);
        if has_led {
            appended = appended.and_then(|()| self.describe(origin, true));
        }
        self.forget();
        appended
    }

    /// Archives what the leader has applied since its round, so that no base is ahead of the
    /// segments.
    pub fn flush(&mut self, origin: &impl Origin) -> Result<(), Error> {
        self.append(origin, None)
    }

    /// The last segment of each history that the member may belong to. A follower sees by them
    /// whether its leader writes to the same target. If it encrypts, plain ones do not count.
    pub fn ends(&self, origin: &impl Origin) -> Result<Vec<String>, Error> {
        let mut ends = Vec::new();
        for history in self.candidates(origin)? {
            let segments = Catalog::read_end(&*self.target, &history)?.segments;
            let Some(last) = segments.last().map(|last| last.object(&history)) else { continue };
            if self.recipients.is_none() || self.head_of(&last)?.is_some_and(|it| it.is_encrypted) {
                ends.push(last);
            }
        }
        Ok(ends)
    }

    /// The newest histories with the member's cluster id, newest first.
    fn candidates(&self, origin: &impl Origin) -> Result<Vec<String>, Error> {
        let is_alike = |history: &String| names::cluster_of(history) == Some(origin.cluster_id());
        let newest_first = histories(&*self.target)?.into_iter().rev();
        Ok(newest_first.filter(is_alike).take(HISTORIES_EXAMINED_MAX).collect())
    }

    /// Writes segments up to the member's present position. With `confirmed_ms`, up to which that
    /// position is complete, it writes at least one.
    fn append(&mut self, origin: &impl Origin, mut confirmed_ms: Option<u64>) -> Result<(), Error> {
        let goal = origin.head().index;
        let directories = origin.directories()?;
        while let Some(cursor) = &mut self.cursor
            && (cursor.position.index < goal || confirmed_ms.is_some())
        {
            let Ok(FeedSlice { after, last, time_ms, entries }) =
                origin.read(cursor.position, SEGMENT_BYTES)
            else {
                self.forget();
                return Err(Error::Origin(
                    "changes have left --feed-buffer-bytes before they were archived".to_owned(),
                ));
            };
            let confirmed = confirmed_ms.take_if(|_| last.index >= goal);
            let dated = Some(time_ms).filter(|it| *it > 0);
            let until_ms = dated.into_iter().chain(confirmed).fold(cursor.until_ms, clock::advance);
            if until_ms == 0 && entries.is_empty() {
                // No time is known yet, so Raft's own entries wait for the next segment.
                break;
            }
            let segment = SegmentName {
                last: last.index,
                after: after.index,
                until_ms,
                revision: last.revision,
            };
            let place = (&*self.target, cursor.history.as_str());
            origin.dating().record(place, cursor.until_ms, segment, &entries)?;
            let name = segment.object(&cursor.history);
            let directories = directories.clone();
            let regions_from = Some(origin.regions_from()?.unwrap_or(NO_REGIONS));
            let head = Head { name, after, last, directories, regions_from, ..Head::default() };
            let put = if origin.compresses() { object::put_compressed } else { object::put };
            let bytes = put(&*self.target, self.recipients.as_deref(), head, &entries)?;
            (cursor.position, cursor.until_ms) = (last, until_ms);
            cursor.own.extend((last.index > after.index).then_some(segment));
            let Progress { segments, bytes: before, gaps, .. } = self.progress;
            let segments = segments + 1;
            let bytes = before + bytes;
            self.progress = Progress { segments, bytes, gaps, position: last, until_ms };
        }
        Ok(())
    }

    /// Only a member that `catches_up` after it has read a history's end can conclude that the
    /// history is ahead because it is another's.
    ///
    /// The promised history is the only candidate, since the child that a copy has begun may look
    /// like the cluster's own.
    async fn find(&self, origin: &impl Origin, catches_up: bool) -> Result<Found, Error> {
        let mut found = Found::Nothing(None);
        let mut exposed = None;
        let mut promised = origin.writer().promised;
        if promised.is_some() {
            promised =
                histories(&*self.target)?.into_iter().find(|it| promised.as_ref() == Some(it));
        }
        let is_promised = promised.is_some();
        for history in promised.map_or_else(|| self.candidates(origin), |it| Ok(vec![it]))? {
            let end = self.end_of(history.clone())?;
            let writers = Writers::read(&*self.target, &history, origin.head().term)?;
            if catches_up {
                origin.catch_up().await?;
            }
            let own = origin.directories()?;
            let head = origin.head();
            let writer = origin.writer();
            let is_alike = names::cluster_of(&history) == Some(origin.cluster_id());
            let end =
                end.filter(|(_, it)| is_alike && it.directories.iter().any(|it| own.contains(it)));
            if let Found::Nothing(parent @ None) = &mut found
                && (is_promised || end.is_some())
            {
                let theirs = end.as_ref().map_or(head, |(cursor, _)| cursor.position);
                let revision = theirs.revision.min(head.revision);
                *parent = Some(Parent { history: history.clone(), revision, is_restore: false });
            }
            let Some((cursor, theirs)) = end else { continue };
            let end = cursor.position;
            let may_follow = end.term <= head.term && end.revision <= head.revision;
            let has_gap = match origin.read(end, 0) {
                Ok(_) => false,
                Err(FeedMiss::Gone) if may_follow && matches!(found, Found::Nothing(_)) => true,
                Err(_) => continue,
            };
            let is_rival = |claim: &Claim| {
                let is_own_term = Some(claim.term) == writer.leading_term;
                Some(claim.token) != self.token && (claim.term > head.term || is_own_term)
            };
            // On a timeline, the cluster itself decides whether a copied directory is a clone's.
            let is_copy = cursor.timeline.is_none() && writers.is_copy(writer.directory);
            let is_taken = writers.fork.is_some()
                || is_copy
                || is_foreign(cursor.timeline, origin.timeline()?.as_ref())
                || writers.claims.iter().any(is_rival);
            // A child has its parent's keys, so it is as secret.
            let exposes = (theirs.is_encrypted && self.recipients.is_none()).then_some(history);
            if is_taken {
                exposed = exposed.or(exposes);
            } else if has_gap {
                (found, exposed) = (Found::Gap(cursor), exposes);
            } else {
                // A leader registers after its claim, so that a copy that loses leaves no trace.
                if !catches_up && exposes.is_none() {
                    writers.register(&*self.target, &cursor.history, writer.directory)?;
                }
                (found, exposed) = (Found::End(cursor), exposes);
                break;
            }
        }
        exposed.map_or(Ok(found), |history| Err(Error::WouldExpose(history)))
    }

    /// The end of a history, and the head of its last object. A history whose end is
    /// damaged is left alone, so that it does not stop the archiving.
    fn end_of(&self, history: String) -> Result<Option<(Cursor, Head)>, Error> {
        let catalog = Catalog::read_end(&*self.target, &history)?;
        let last = catalog.segments.last();
        let name = last.map_or_else(|| names::marker(&history), |last| last.object(&history));
        let Some(head) = self.head_of(&name)? else { return Ok(None) };
        let span = catalog.spans().pop();
        let (since_index, until_ms) =
            span.map_or((head.last.index, 0), |span| (span.after, span.end.time_ms));
        let timeline = timeline_of(&*self.target, &history)?.map(|it| it.id);
        let cursor = Cursor::at(history, head.last, catalog.bases.last().copied());
        let found = ForkPoint { index: head.last.index, time_ms: until_ms };
        Ok(Some((Cursor { until_ms, since_index, found, timeline, ..cursor }, head)))
    }

    /// `None` if the object is damaged or has a later format.
    fn head_of(&self, name: &str) -> Result<Option<Head>, Error> {
        match Object::get(&*self.target, name) {
            Err(error @ (Error::Damaged { .. } | Error::Version { .. })) => {
                tracing::warn!(%error, "an object of the archive is unusable");
                Ok(None)
            }
            object => Ok(Some(object?.head)),
        }
    }

    fn skip(&mut self, cursor: Cursor, head: FeedPosition) -> Cursor {
        tracing::error!(
            history = cursor.history,
            after_revision = cursor.position.revision,
            revision = head.revision,
            "the archive has a gap; later changes become restorable with the next full backup"
        );
        self.progress.gaps += 1;
        let Cursor { history, base, found, timeline, .. } = cursor;
        Cursor { found, timeline, ..Cursor::at(history, head, base) }
    }

    async fn begin(
        &self,
        origin: &impl Origin,
        now_ms: u64,
        parent: Option<Parent>,
    ) -> Result<Cursor, Error> {
        origin.catch_up().await?;
        // An intact history of this timeline that the cluster cannot continue was written by
        // another cluster on it, or by this one before its disks were set back.
        if let Some(Parent { history, .. }) = &parent
            && let Some(own) = origin.timeline()?
            && self.end_of(history.clone())?.is_some_and(|(end, _)| end.timeline == Some(own.id))
        {
            origin.fork(own.id).await?;
        }
        let timeline = origin.timeline()?;
        // A child sorts after its parent, whatever the clocks show.
        let least_ms = parent.as_ref().map_or(0, |it| names::first_ms_after(&it.history));
        let history =
            names::new_history(now_ms.max(least_ms), origin.cluster_id(), origin.random());
        let last = origin.head();
        // A restore that lists the history must find the members that it awaits.
        let lineage =
            HistoryRecord { parent, ..HistoryRecord::default() }.updated(origin.census()?);
        if let Some(backup) = self.exposed(origin.cluster_id(), &lineage, timeline.as_ref())? {
            return Err(Error::WouldExpose(backup));
        }
        lineage.put(&*self.target, &history)?;
        timeline.iter().try_for_each(|it| tag_history(&*self.target, &history, it))?;
        self.put_marker(origin, &history, last)?;
        let parent = lineage.parent.as_ref();
        let revision = last.revision;
        if let Some(Parent { history: parent, is_restore: false, .. }) = parent {
            tracing::warn!(
                history,
                parent,
                revision,
                "began a new history in the archive: the cluster is on a new timeline, or the \
                 parent's end is damaged. The parent stays until `quorate backup expire --remove` removes it"
            );
        } else {
            tracing::info!(history, revision, "began a new history in the archive");
        }
        let timeline = timeline.map(|it| it.id);
        Ok(Cursor { lineage: Some(lineage), timeline, ..Cursor::at(history, last, None) })
    }

    /// An encrypted backup in this target whose data a new history would put in plaintext.
    fn exposed(
        &self,
        cluster_id: u64,
        lineage: &HistoryRecord,
        timeline: Option<&Timeline>,
    ) -> Result<Option<String>, Error> {
        if self.recipients.is_some() {
            return Ok(None);
        }
        if let Some(Parent { history, .. }) = &lineage.parent
            && histories(&*self.target)?.contains(history)
            && self.end_of(history.clone())?.is_some_and(|(_, head)| head.is_encrypted)
        {
            return Ok(Some(history.clone()));
        }
        crate::copies::encrypted_of(&*self.target, cluster_id, &lineage.label(), timeline)
    }

    fn put_marker(
        &self,
        origin: &impl Origin,
        history: &str,
        last: FeedPosition,
    ) -> Result<(), Error> {
        let name = names::marker(history);
        let directories = origin.directories()?;
        let marker = Head { name, last, directories, ..Head::default() };
        object::put(&*self.target, self.recipients.as_deref(), marker, &[]).map(drop)
    }
}

/// Whether a history that names the timeline `named` is closed to a cluster on `own`.
fn is_foreign(named: Option<TimelineId>, own: Option<&Timeline>) -> bool {
    named.is_some_and(|named| own.is_none_or(|own| own.id != named))
}

impl fmt::Debug for Archiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Archiver").field("cursor", &self.cursor).finish_non_exhaustive()
    }
}
