//! The admission of reads that have one answer: by their length, their size and their source.
//!
//! A read is *warm* until it needs the disk. Then it gives up all that it holds, and starts over on
//! the [readers](crate::admission::readers) as a *cold* one. Each kind has a [`Lane`] of its own,
//! so a warm read never waits for anything that a cold one holds.
//!
//! Large answers are built side by side, each within bytes that it has reserved, and beyond them
//! while its lane has room. One at a time may overdraw the lane. No read waits with a half-built
//! answer: it drops that, and starts over when it is admitted. So reads cannot deadlock, and one
//! that waits pins no state.

use quorate_etcd_kv::{Budget, ReadError};
use quorate_rpc::admission::Permit;

use crate::{
    admission::{
        limits::Lane,
        long_work::{LARGE_BYTES, PermittedResponse, Sliced, Slices},
    },
    backend::ServerError,
    front::Front,
};

/// The first slice of a cold read is this many times shorter than others, so that lists soon leave
/// the readers of short reads.
const FIRST_COLD_SLICE_DIVISOR: usize = 16;

/// The approximate memory of a read that waits for a reader, beyond that of its call.
pub(super) const COLD_READ_BYTES: usize = 4 << 10;

#[derive(Clone, Copy)]
enum Source {
    Memory,
    Disk,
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
            let warm = match self.in_memory(|| work.advance(&mut self.slice())).transpose()? {
                Some(Some(response)) => return Ok(PermittedResponse { response, permit: None }),
                Some(None) => Some(work),
                None => None,
            };
            // Boxed, so that it does not enlarge the future of every short read.
            Box::pin(self.long_or_cold(warm, begin))
        };
        long.await
    }

    async fn long_or_cold<W: Slices>(
        &self,
        mut warm: Option<W>,
        begin: impl Fn() -> Result<W, ReadError>,
    ) -> Result<PermittedResponse<W::Answer>, ServerError> {
        loop {
            let (source, work) = if let Some(work) = warm.take() {
                (Source::Memory, work)
            } else {
                let _charge = self.connection.account.charge(COLD_READ_BYTES);
                let reader = self.admission.readers.acquire(self.client, 1)?.await;
                let steps = self.settings.limits.slice_steps.div_ceil(FIRST_COLD_SLICE_DIVISOR);
                let slice = self.slice_on_reader(reader, None, begin()?, Budget::new(steps));
                match slice.await? {
                    (_, Some(response)) => return Ok(PermittedResponse { response, permit: None }),
                    (work, None) => (Source::Disk, work),
                }
            };
            if let Some(found) = self.long(source, work, &begin).await? {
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
            work = match self.slice_from(source, work).await? {
                Some((work, None)) => work,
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
        let first = lane.entrance.try_acquire(self.client, 1);
        let at_once = first.and_then(|_first| lane.bytes.try_acquire(self.client, reserved));
        let mut permit = if let Some(permit) = at_once {
            permit
        } else {
            drop(work);
            let _first = lane.entrance.acquire(self.client, 1)?.await;
            let permit = lane.bytes.acquire(self.client, reserved)?.await;
            work = begin()?;
            permit
        };
        let mut overdraft: Option<Permit> = None;
        loop {
            work = match self.slice_from(source, work).await? {
                Some((work, None)) => work,
                Some((work, Some(response))) => {
                    permit.set_weight(work.held_bytes() as u64);
                    return Ok(Some(PermittedResponse { response, permit: Some(permit) }));
                }
                None => return Ok(None),
            };
            if work.held_bytes() > limits.read_bytes_max {
                self.metrics.hit("read_bytes");
                return Err(ServerError::ReadTooLarge(limits.read_bytes_max));
            }
            let held = work.held_bytes() as u64;
            if held <= reserved {
                continue;
            }
            permit.set_weight(held);
            let used = lane.bytes.load().used;
            if used <= limits.answer_bytes_max || overdraft.is_some() {
                continue;
            }
            // The last answer that overdrew the lane may not be sent yet.
            if used.saturating_sub(held) <= limits.answer_bytes_max {
                overdraft = lane.overdraft.try_acquire(self.client, 1);
            }
            if overdraft.is_none() {
                drop((work, permit));
                overdraft = Some(lane.overdraft.acquire(self.client, 1)?.await);
                permit = lane.bytes.acquire(self.client, reserved)?.await;
                work = begin()?;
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
    ) -> Result<Option<Sliced<W>>, ServerError> {
        match source {
            Source::Memory => self.warm_slice(work).await,
            Source::Disk => self.cold_slice(work).await.map(Some),
        }
    }
}
