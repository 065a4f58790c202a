//! The admission of reads that have one answer: by their length, their size and their source.
//!
//! A read is *warm* until it needs the disk. Then it gives up all that it holds, and starts over on
//! the [readers](crate::admission::readers) as a *cold* one. Each kind has a [`Lane`] of its own,
//! so a warm read never waits for anything that a cold one holds.
//!
//! Large answers are built side by side, each within bytes that it has reserved, and beyond them
//! while its lane and its principal's share have room. One at a time may overdraw them. No read
//! waits with a half-built answer: it drops that, and starts over when it is admitted. So reads
//! cannot deadlock, and one that waits pins no state.
//!
//! An answer beyond its reserved bytes also takes a [`Reservation`] from the pool of all clients.
//! If there is no room, it starts over with the overdraft and then with the turn to wait for room,
//! always in that order.
//!
//! While that pool is filling up, an answer of some kilobytes counts as large too.
//!
//! A wait for a lane's bytes lasts as long as a slow client reads. So no call holds a permit that
//! others need during that wait.

use quorate_etcd_kv::{Budget, ReadError};
use quorate_rpc::admission::{NoMemory, Permit, Reservation};

use crate::{
    admission::{
        limits::Lane,
        long_work::{AnswerPermit, LARGE_BYTES, PermittedResponse, Sliced, Slices},
        pool_waits::Arrival,
    },
    backend::ServerError,
    front::Front,
};

/// The first slice of a cold read is this many times shorter than others, so that lists soon leave
/// the readers of short reads.
const FIRST_COLD_SLICE_DIVISOR: usize = 16;

/// The approximate memory of a read that waits for a reader, beyond that of its call.
pub(super) const COLD_READ_BYTES: usize = 4 << 10;

/// A call takes up to 16 KiB, so the reads that may always wait keep an eighth of the pool.
const POOL_BYTES_PER_WAITING_READ: usize = 128 << 10;

#[derive(Clone, Copy)]
enum Source {
    Memory,
    Disk,
}

/// How a read goes on after its first slice.
enum Start<W> {
    Long(Source, W),
    Large(Source),
    Cold,
}

/// The answer of a read; `None` if it is warm and needs the disk.
type Built<W> = Option<PermittedResponse<<W as Slices>::Answer>>;

impl Front {
    /// Runs work that is usually short: its first slice at once, the others in turn. Work that must
    /// wait releases its state, and starts over with `begin`.
    pub(crate) async fn short_or_long<W: Slices>(
        &self,
        begin: impl Fn() -> Result<W, ReadError>,
    ) -> Result<PermittedResponse<W::Answer>, ServerError> {
        let long = {
            let mut work = begin()?;
            let start = match self.in_memory(|| work.advance(&mut self.slice())).transpose()? {
                Some(Some(response)) if !self.must_wait(&work) => {
                    return Ok(PermittedResponse { response, permit: None });
                }
                Some(Some(_)) => Start::Large(Source::Memory),
                Some(None) => Start::Long(Source::Memory, work),
                None => Start::Cold,
            };
            // Boxed, so that it does not enlarge the future of every short read.
            Box::pin(self.long_or_cold(start, begin))
        };
        long.await
    }

    /// Whether the answer of this finished work must be dropped, and built again as a large one.
    fn must_wait(&self, work: &impl Slices) -> bool {
        self.connection.account.must_wait(work.held_bytes())
    }

    async fn long_or_cold<W: Slices>(
        &self,
        mut start: Start<W>,
        begin: impl Fn() -> Result<W, ReadError>,
    ) -> Result<PermittedResponse<W::Answer>, ServerError> {
        loop {
            let built = match std::mem::replace(&mut start, Start::Cold) {
                Start::Long(source, work) => self.long(source, work, &begin).await?,
                Start::Large(source) => self.large(source, begin()?, &begin).await?,
                Start::Cold => {
                    let _charge = self.connection.account.charge(COLD_READ_BYTES);
                    let reader = self.admission.readers.acquire(self.client, 1)?.await;
                    let steps = self.settings.limits.slice_steps.div_ceil(FIRST_COLD_SLICE_DIVISOR);
                    let slice = self.slice_on_reader(reader, None, begin()?, Budget::new(steps));
                    start = match slice.await? {
                        (work, None) => Start::Long(Source::Disk, work),
                        (work, Some(_)) if self.must_wait(&work) => Start::Large(Source::Disk),
                        (_, Some(response)) => {
                            return Ok(PermittedResponse { response, permit: None });
                        }
                    };
                    None
                }
            };
            if let Some(found) = built {
                return Ok(found);
            }
        }
    }

    async fn long<W: Slices>(
        &self,
        source: Source,
        mut work: W,
        begin: &impl Fn() -> Result<W, ReadError>,
    ) -> Result<Built<W>, ServerError> {
        let reads = &self.lane(source).open;
        let open = if let Some(open) = reads.try_acquire(self.client, 1) {
            open
        } else {
            drop(work);
            let open = reads.acquire(self.client, 1)?.await;
            work = begin()?;
            open
        };
        while work.held_bytes() < LARGE_BYTES {
            work = match self.slice_from(source, work, LARGE_BYTES).await? {
                Some((work, None)) => work,
                Some((done, Some(response))) if self.must_wait(&done) => {
                    drop((done, response));
                    work = begin()?;
                    break;
                }
                Some((_, Some(response))) => {
                    return Ok(Some(PermittedResponse { response, permit: None }));
                }
                None => return Ok(None),
            };
        }
        drop(open);
        self.large(source, work, begin).await
    }

    /// Builds a large response.
    async fn large<W: Slices>(
        &self,
        source: Source,
        mut work: W,
        begin: &impl Fn() -> Result<W, ReadError>,
    ) -> Result<Built<W>, ServerError> {
        let lane = self.lane(source);
        let limits = &self.settings.limits;
        let reserved = limits.reserved_answer_bytes();
        let arrival = self.admission.pool_waits.arrival();
        let mut permit = if let Some(permit) = lane.bytes.try_acquire(self.client, reserved) {
            permit
        } else {
            drop(work);
            self.check_waiting(lane)?;
            let permit = lane.bytes.acquire(self.client, reserved)?.await;
            work = begin()?;
            permit
        };
        let mut overdraft: Option<Permit> = None;
        // Below this, none of the checks between two slices can apply.
        let unchecked = usize::try_from(reserved).unwrap_or(usize::MAX).min(limits.read_bytes_max);
        let mut memory = self.connection.account.reservation();
        loop {
            let Some(sliced) = self.slice_from(source, work, unchecked).await? else {
                return Ok(None);
            };
            let response;
            (work, response) = sliced;
            if response.is_none() {
                self.check_read_bytes(work.held_bytes())?;
            }
            let held = work.held_bytes() as u64;
            let is_usual = held <= reserved;
            let has_memory =
                is_usual || self.grow::<W>(&mut memory, work.held_bytes(), arrival).await?;
            if let Some(response) = response.filter(|_| has_memory) {
                permit.set_weight(held);
                if !is_usual {
                    let bytes = work.held_bytes().saturating_mul(W::COPIES);
                    self.admission.pool_waits.note_served(bytes);
                }
                memory.end_turn();
                let permit = Some(Box::new(AnswerPermit { lane: permit, memory }));
                return Ok(Some(PermittedResponse { response, permit }));
            }
            if is_usual {
                continue;
            }
            permit.set_weight(held);
            if has_memory && (overdraft.is_some() || permit.is_within_share()) {
                continue;
            }
            // The last answer that overdrew the lane may not be sent yet.
            if overdraft.is_none() && permit.would_be_granted() {
                overdraft = lane.overdraft.try_acquire(self.client, 1);
            }
            if overdraft.is_none() {
                drop((work, permit));
                memory.shrink_to(0);
                let (bytes, granted) = self.wait_to_overdraw(lane).await?;
                permit = bytes;
                overdraft = Some(granted);
                work = begin()?;
            } else if !has_memory {
                drop(work);
                permit.set_weight(reserved);
                memory.wait_for_turn().await;
                work = begin()?;
            }
        }
    }

    /// Refuses a read behind so many others that their calls hold the memory that they wait for.
    fn check_waiting(&self, lane: &Lane) -> Result<(), ServerError> {
        let limits = &self.settings.limits;
        let waiting = lane.bytes.load().waiting / limits.reserved_answer_bytes();
        let waiting_max = limits.pool_bytes / POOL_BYTES_PER_WAITING_READ;
        if waiting >= waiting_max as u64 && !self.has_room_for_answer() {
            return Err(self.lacks_memory(NoMemory::Taken, 1));
        }
        Ok(())
    }

    /// Whether an answer like the last one fits the pool, once those that are under way are sent.
    fn has_room_for_answer(&self) -> bool {
        let admission = &self.admission;
        let under_way = admission.warm.bytes.load().used + admission.cold.bytes.load().used;
        // Reservations end an eighth of the pool before calls are refused.
        let bytes = admission.pool_waits.wanted_bytes() + self.settings.limits.pool_bytes / 8;
        let bytes = bytes.saturating_sub(usize::try_from(under_way).unwrap_or(usize::MAX));
        !self.connection.account.lacks_room(bytes)
    }

    /// Reserves the memory of an answer that holds `held_bytes`. Returns `false` if it must start
    /// over, and wait for its turn.
    async fn grow<W: Slices>(
        &self,
        memory: &mut Reservation,
        held_bytes: usize,
        arrival: Arrival,
    ) -> Result<bool, ServerError> {
        let bytes = held_bytes.saturating_mul(W::COPIES);
        let waits = &self.admission.pool_waits;
        let outcome = match memory.try_set(bytes) {
            Err(NoMemory::Taken) if !memory.has_turn() => return Ok(false),
            Err(NoMemory::Taken) if waits.may_wait(arrival, bytes) => {
                let outcome = memory.wait_for_room(bytes).await;
                if outcome == Err(NoMemory::Taken) {
                    waits.note_timeout();
                }
                outcome
            }
            outcome => outcome,
        };
        outcome.map(|()| true).map_err(|cause| self.lacks_memory(cause, W::COPIES))
    }

    /// Refuses a read that holds more than [`Limits::read_bytes_max`](crate::Limits).
    pub(crate) fn check_read_bytes(&self, held_bytes: usize) -> Result<(), ServerError> {
        let bytes_max = self.settings.limits.read_bytes_max;
        if held_bytes <= bytes_max {
            return Ok(());
        }
        self.metrics.hit("read_bytes");
        Err(ServerError::ReadTooLarge(bytes_max))
    }

    /// Counts the refusal of an answer that got no memory for so many `copies` of it.
    pub(crate) fn lacks_memory(&self, cause: NoMemory, copies: usize) -> ServerError {
        self.metrics.hit("memory");
        match cause {
            NoMemory::TooLarge(bytes_max) => ServerError::BeyondMemory(bytes_max / copies),
            NoMemory::Taken => ServerError::MemoryTaken,
        }
    }

    /// Waits for the reserved bytes of an answer, and for the permit to exceed them.
    async fn wait_to_overdraw(&self, lane: &Lane) -> Result<(Permit, Permit), ServerError> {
        let reserved = self.settings.limits.reserved_answer_bytes();
        loop {
            // The read has been admitted once, so it is not refused now.
            let bytes = lane.bytes.acquire_without_place(self.client, reserved).await;
            let overdraft = lane.overdraft.acquire(self.client, 1)?.await;
            // Another answer may have overdrawn the lane meanwhile.
            if bytes.would_be_granted() {
                return Ok((bytes, overdraft));
            }
        }
    }

    fn lane(&self, source: Source) -> &Lane {
        match source {
            Source::Memory => &self.admission.warm,
            Source::Disk => &self.admission.cold,
        }
    }

    async fn slice_from<W: Slices>(
        &self,
        source: Source,
        work: W,
        held_bytes_max: usize,
    ) -> Result<Option<Sliced<W>>, ServerError> {
        match source {
            Source::Memory => self.warm_slice(work, held_bytes_max).await,
            Source::Disk => self.cold_slice(work).await.map(Some),
        }
    }
}
