//! A cluster in miniature: one log that a real store applies, members with a feed and an archiver
//! each, and a target in memory. The state after every index is kept, to judge restores.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use quorate_age::{BackupIdentities, BackupRecipients};
use quorate_archive_target::{self as target, Page, Target};
use quorate_engine::{Durability, MemoryEngine};
use quorate_etcd_disk::backup::{Database, Provenance};
use quorate_etcd_kv::{
    ApplyOutput, Budget, Command, Committed, Reader, Store, Timeline, TimelineId,
    feed::{FeedBuffer, FeedMiss, FeedPosition, FeedSlice, FeedSource},
    transfer::Dump,
};
use quorate_etcd_proto::etcdserverpb as pb;
use quorate_vfs::RealVfs;

use crate::{
    Archiver, Catalog, Census, Dating, DatingReading, Error, Goal, Origin, Restore, RestorePoint,
    Writer, histories, write_base,
};

pub(super) const START_MS: u64 = 1_800_000_000_000;
pub(super) const IDLE_MS: u64 = 5000;

#[derive(Debug, Default)]
pub(crate) struct MemoryTarget(Mutex<Objects>);

#[derive(Debug, Default)]
pub(super) struct Objects {
    pub(super) by_name: BTreeMap<String, Bytes>,
    /// The changes that succeed before all fail. The first that fails takes effect nevertheless.
    pub(super) changes_left: Option<i64>,
    /// The names in one page of a listing, if not 20.
    pub(super) page_names: Option<usize>,
    /// The end of the names that cannot be written.
    pub(super) refused: Option<&'static str>,
    /// The beginning of the names that meet an outage when they are read.
    pub(super) unreachable: Option<&'static str>,
    pub(super) is_write_once: bool,
}

impl MemoryTarget {
    pub(super) fn objects(&self) -> MutexGuard<'_, Objects> {
        self.0.lock().unwrap()
    }

    pub(super) fn names(&self, folder: &str) -> Vec<String> {
        self.objects().by_name.keys().filter(|name| name.contains(folder)).cloned().collect()
    }

    fn change(&self, name: &str, content: Option<Bytes>) -> Result<(), target::Error> {
        let mut objects = self.objects();
        let left = objects.changes_left.unwrap_or(1);
        objects.changes_left = objects.changes_left.map(|left| left - 1);
        match content {
            _ if left < 0 => None,
            Some(content) => objects.by_name.insert(name.to_owned(), content),
            None => objects.by_name.remove(name),
        };
        if left > 0 { Ok(()) } else { Err(target::Error::Settings("an outage".to_owned())) }
    }
}

impl Target for MemoryTarget {
    fn put(&self, name: &str, content: Bytes) -> Result<(), target::Error> {
        assert!(!self.objects().is_write_once || self.get(name)?.is_none(), "{name}");
        if self.objects().refused.is_some_and(|end| name.ends_with(end)) {
            return Err(target::Error::Name(name.to_owned()));
        }
        self.change(name, Some(content))
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, target::Error> {
        if self.objects().unreachable.is_some_and(|start| name.starts_with(start)) {
            return Err(target::Error::Settings("an outage".to_owned()));
        }
        Ok(self.objects().by_name.get(name).cloned())
    }

    fn list(&self, prefix: &str, after: &str) -> Result<Page, target::Error> {
        let objects = self.objects();
        let mut all = objects.by_name.keys().filter(|it| it.starts_with(prefix) && ***it > *after);
        let names = all.by_ref().take(objects.page_names.unwrap_or(20)).cloned().collect();
        Ok(Page { names, is_truncated: all.next().is_some() })
    }

    fn delete(&self, name: &str) -> Result<(), target::Error> {
        self.change(name, None)
    }
}

pub(super) struct Logged {
    command: Option<Bytes>,
    id: u64,
    output: ApplyOutput,
    pub(super) time_ms: u64,
    pub(super) state: Reader,
}

pub(super) struct Member {
    log: Rc<RefCell<Vec<Logged>>>,
    feed: RefCell<FeedBuffer>,
    pub(super) cluster_id: u64,
    pub(super) directory: u64,
    /// Its term is the last in which it was elected.
    pub(super) writer: Writer,
    pub(super) census: Census,
    /// Shared by the members of a world.
    pub(super) timeline: Arc<Mutex<Option<Timeline>>>,
    pub(super) is_cut_off: bool,
    /// The most bytes that one read of the feed gives, and so the size of a segment.
    pub(super) segment_bytes: usize,
    /// Below 8 it dates entries by itself.
    pub(super) level: u8,
    pub(super) leads: bool,
    random: Cell<u32>,
    dating: RefCell<Dating>,
    /// The wall and the monotonic clock when the wall clock was last set.
    clocks: Cell<(u64, u64)>,
}

impl Member {
    /// Applies the log's entries, each at the time of its commit.
    pub(super) fn follow(&self) {
        self.follow_at(None, usize::MAX);
    }

    /// Applies the whole log again at `now_ms`, as after a crash.
    pub(super) fn crash(&self, now_ms: u64) {
        let first = FeedPosition::of(&self.log.borrow()[0].state);
        self.feed.borrow_mut().skip_to(first);
        self.dating.replace(Dating::after_start());
        self.follow_at(Some(now_ms), usize::MAX);
    }

    fn reading(&self) -> DatingReading {
        let (wall_ms, steady_ms) = self.clocks.get();
        let own = self.feed.borrow().last_self_dated();
        DatingReading {
            index: self.head().index,
            leads: self.leads,
            last_self_dated: (self.level >= 8).then_some(own),
            wall_ms,
            steady_ms,
            ..DatingReading::default()
        }
    }

    /// Applies at most `count` entries, at `late_ms` or else each at the time of its commit.
    pub(super) fn follow_at(&self, late_ms: Option<u64>, count: usize) {
        let mut feed = self.feed.borrow_mut();
        let log = self.log.borrow();
        let next = feed.head().index + 1;
        for entry in
            log.iter().skip(next.try_into().unwrap()).take(count).filter(|_| !self.is_cut_off)
        {
            let FeedPosition { index, term, .. } = FeedPosition::of(&entry.state);
            let command = entry.command.as_deref();
            let committed = Committed { index, term, command, reply_bytes_max: 0 };
            let time_ms = command.filter(|_| self.level >= 8).map(|_| entry.time_ms);
            feed.record(
                [(committed, FeedSource { id: entry.id, time_ms })].into_iter(),
                &entry.output,
                self.level,
                late_ms.unwrap_or(entry.time_ms),
            );
        }
    }

    /// Notices that its wall clock is set at `now_ms`, and to which time.
    pub(super) fn notice_step(&self, now_ms: u64, time_ms: u64) {
        let (set_ms, steady_ms) = self.clocks.get();
        for wall_ms in [now_ms, time_ms] {
            self.clocks.set((wall_ms, steady_ms + now_ms.saturating_sub(set_ms)));
            self.dating.borrow_mut().observe(self.reading());
        }
    }

    pub(super) fn widen_feed(&self, bytes_max: usize) {
        let head = self.head();
        self.feed.replace(FeedBuffer::new(head, bytes_max));
    }

    /// Loses the feed, as a restart does.
    pub(super) fn restart(&self) {
        let head = FeedPosition { mark: 0, ..self.head() };
        self.feed.borrow_mut().skip_to(head);
    }
}

/// The output of an archiver's call, which never waits for a [`Member`].
pub(super) fn at_once<T>(call: impl Future<Output = T>) -> T {
    use std::task::{Context, Poll, Waker};
    match std::pin::pin!(call).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("the archiver waits"),
    }
}

impl Origin for Member {
    fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    fn directories(&self) -> Result<Vec<u64>, Error> {
        Ok(vec![self.directory])
    }

    fn writer(&self) -> Writer {
        self.writer.clone()
    }

    fn timeline(&self) -> Result<Option<Timeline>, Error> {
        Ok(self.timeline.lock().unwrap().clone())
    }

    fn fork(&self, of: TimelineId) -> impl Future<Output = Result<(), Error>> + Send {
        if let Some(timeline) = self.timeline.lock().unwrap().as_mut().filter(|it| it.id == of) {
            timeline.id.nonce = u64::from(self.random()) + 1000;
        }
        std::future::ready(Ok(()))
    }

    fn census(&self) -> Result<Census, Error> {
        Ok(self.census.clone())
    }

    fn regions_from(&self) -> Result<Option<u64>, Error> {
        Ok(self.feed.borrow().stores_founded())
    }

    fn catch_up(&self) -> impl Future<Output = Result<(), Error>> + Send {
        self.follow();
        if !self.is_cut_off {
            let now = self.reading();
            self.dating.borrow_mut().caught_up(now, now);
        }
        std::future::ready(if self.is_cut_off {
            Err(Error::Origin("no quorum".to_owned()))
        } else {
            Ok(())
        })
    }

    fn head(&self) -> FeedPosition {
        self.feed.borrow().head()
    }

    fn read(&self, after: FeedPosition, bytes: usize) -> Result<FeedSlice, FeedMiss> {
        self.feed.borrow().read(after, bytes.min(self.segment_bytes))
    }

    fn dating(&self) -> Dating {
        self.dating.borrow_mut().observe(self.reading());
        self.dating.borrow().clone()
    }

    fn random(&self) -> u32 {
        self.random.replace(self.random.get() + 1)
    }
}

pub(super) struct World {
    pub(super) store: Store,
    pub(super) log: Rc<RefCell<Vec<Logged>>>,
    pub(super) target: Arc<MemoryTarget>,
    recipients: Option<Arc<BackupRecipients>>,
    pub(super) members: Vec<(Member, Archiver)>,
    pub(super) leader: usize,
    term: u64,
    pub(super) now_ms: u64,
    pub(super) first_id: u64,
}

impl World {
    /// Three members, whose leader has written the first base.
    pub(super) fn begun() -> Self {
        let mut world = Self::new(Arc::default(), None, 0);
        world.base().unwrap();
        world
    }

    /// Worlds that differ only in `twin` have the same ids, but other proposals.
    pub(super) fn new(
        target: Arc<MemoryTarget>,
        recipients: Option<BackupRecipients>,
        twin: u32,
    ) -> Self {
        let store = Store::open(Box::new(MemoryEngine::new())).unwrap();
        let recipients = recipients.map(Arc::new);
        let state = store.reader();
        let output = ApplyOutput::default();
        let head = FeedPosition::of(&state);
        let log =
            Rc::new(RefCell::new(vec![Logged { command: None, id: 0, output, time_ms: 0, state }]));
        let timeline = Arc::default();
        let member = |number: u32| {
            let log = Rc::clone(&log);
            let feed = RefCell::new(FeedBuffer::new(head, 1 << 20));
            let random = Cell::new(twin * 1000 + number * 100);
            let member = Member {
                log,
                feed,
                cluster_id: 7,
                directory: 1,
                writer: Writer { leading_term: (number == 0).then_some(1), ..Writer::default() },
                census: Census::default(),
                timeline: Arc::clone(&timeline),
                is_cut_off: false,
                segment_bytes: usize::MAX,
                level: 7,
                leads: number == 0,
                random,
                dating: RefCell::default(),
                clocks: Cell::default(),
            };
            (member, Archiver::new(Arc::clone(&target) as _, recipients.clone()))
        };
        let members = (0..3).map(member).collect();
        let first_id = u64::from(twin) << 20;
        let mut world = Self {
            store,
            log,
            target,
            recipients,
            members,
            leader: 0,
            term: 1,
            now_ms: START_MS,
            first_id,
        };
        world.commit(None);
        world
    }

    /// Takes 100 ms, and returns the revision.
    pub(super) fn commit(&mut self, command: Option<&Command>) -> i64 {
        self.now_ms += 100;
        let index = self.store.applied().index + 1;
        let command = command.map(Command::encode);
        let entry =
            Committed { index, term: self.term, command: command.as_deref(), reply_bytes_max: 0 };
        let output = self.store.apply(&[entry], Durability::Relaxed).unwrap();
        let id = self.first_id + index;
        let time_ms = self.now_ms;
        let state = self.store.reader();
        self.log.borrow_mut().push(Logged { command, id, output, time_ms, state });
        for (member, _) in &self.members {
            member.follow();
        }
        self.store.revision()
    }

    pub(super) fn put(&mut self, value: impl Into<Bytes>) -> i64 {
        let put = pb::PutRequest { key: "key".into(), value: value.into(), ..Default::default() };
        self.commit(Some(&Command::Put(put)))
    }

    pub(super) fn pass(&mut self, duration_ms: u64) {
        self.now_ms += duration_ms;
    }

    /// Sets the clock, which the members notice.
    pub(super) fn set_clock(&mut self, time_ms: u64) {
        for (member, _) in &self.members {
            member.notice_step(self.now_ms, time_ms);
        }
        self.now_ms = time_ms;
    }

    pub(super) fn revision(&self) -> i64 {
        self.store.revision()
    }

    /// A round of a member that takes itself for the leader. It takes 100 ms.
    pub(super) fn lead(&mut self, number: usize) -> Result<(), Error> {
        self.now_ms += 100;
        let (member, archiver) = &mut self.members[number];
        at_once(archiver.lead(member, self.now_ms, IDLE_MS, true))
    }

    pub(super) fn round(&mut self) -> Result<(), Error> {
        self.lead(self.leader)
    }

    /// One change in a segment of its own.
    pub(super) fn archive_put(&mut self) -> i64 {
        let revision = self.put("value");
        self.round().unwrap();
        revision
    }

    pub(super) fn archive_puts(&mut self, count: usize) {
        for _ in 0..count {
            self.archive_put();
        }
    }

    /// A round and a base.
    pub(super) fn base(&mut self) -> Result<(), Error> {
        self.round()?;
        let (member, archiver) = &mut self.members[self.leader];
        let history = archiver.history().unwrap().to_owned();
        let state = (self.store.reader(), Provenance::default());
        let recipients = self.recipients.as_deref();
        let when = (member.head().mark, self.now_ms);
        let (base, _) = write_base((&*self.target, &history), recipients, state, when)?;
        archiver.note_base(&history, base);
        Ok(())
    }

    /// The members that see the election fill the archive.
    pub(super) fn elect(&mut self, leader: usize) {
        (self.leader, self.term, self.members[leader].0.is_cut_off) =
            (leader, self.term + 1, false);
        self.members[leader].0.writer.leading_term = Some(self.term);
        self.commit(None);
        for (number, (member, archiver)) in self.members.iter_mut().enumerate() {
            member.leads = number == leader;
            if number == leader {
                archiver.forget();
            } else if !member.is_cut_off {
                let _ = at_once(archiver.fill(member));
            }
        }
    }

    /// That of the history which the leader writes.
    pub(super) fn catalog(&self) -> Catalog {
        let own = self.members[self.leader].1.history().map(str::to_owned);
        let history = own.unwrap_or_else(|| histories(&*self.target).unwrap().pop().unwrap());
        Catalog::read(&*self.target, &history).unwrap()
    }

    /// Each stretch's kind and revisions.
    pub(super) fn stretches(&self) -> Vec<(bool, i64, i64)> {
        let stretches = self.catalog().stretches();
        stretches.iter().map(|it| (it.is_restorable, it.from.revision, it.to.revision)).collect()
    }

    pub(super) fn restore(&self, goal: Goal) -> Result<RestorePoint, Error> {
        self.restore_with(goal, None)
    }

    /// Checks that the result is the state that the cluster had at the restore point's index.
    pub(super) fn restore_with(
        &self,
        goal: Goal,
        identities: Option<&BackupIdentities>,
    ) -> Result<RestorePoint, Error> {
        let (restore_point, state) = restored(&*self.target, &self.catalog(), goal, identities)?;
        let log = self.log.borrow();
        assert_eq!(
            content(&state),
            content(&log[usize::try_from(restore_point.index).unwrap()].state),
            "{goal:?}"
        );
        assert_eq!(state.revision(), restore_point.revision);
        Ok(restore_point)
    }
}

pub(super) fn restored(
    target: &dyn Target,
    catalog: &Catalog,
    goal: Goal,
    identities: Option<&BackupIdentities>,
) -> Result<(RestorePoint, Reader), Error> {
    let mut restore = Restore::plan(target, identities, catalog, goal)?;
    let copy = tempfile::NamedTempFile::new().unwrap();
    restore.download(copy.as_file())?;
    let mut store = Database::open(&RealVfs, copy.path())?.load(Box::new(MemoryEngine::new()))?;
    restore.replay(&mut store, &mut |_| {})?;
    Ok((restore.restore_point().clone(), store.reader()))
}

/// The revision, the compacted one, and a checksum of all that a backup holds.
fn content(state: &Reader) -> (i64, i64, u32) {
    let mut sum = 0;
    let visit = &mut |_, key: &[u8], value: &[u8]| {
        sum = [key, value].into_iter().fold(sum, crc32c::crc32c_append);
    };
    assert!(Dump::new(state.clone()).advance(&mut Budget::unlimited(), visit).unwrap());
    for setting in state.returning_settings().unwrap() {
        sum = crc32c::crc32c_append(sum, &prost::Message::encode_to_vec(&setting));
    }
    (state.revision(), state.compact_revision(), sum)
}
