//! Runs the slices of [long work](crate::admission::long_work): on the serving thread, or on a
//! [reader](crate::admission::readers) if they need the disk or run beside another slice.

use std::sync::Arc;

use quorate_etcd_kv::{Budget, ReadError};
use quorate_rpc::admission::Permit;
use quorate_vfs::disk_wait;
use tokio::sync::oneshot;

use super::Front;
use crate::{
    admission::{
        limits::Admission,
        long_work::{Sliced, Slices, Turn, give_way},
        readers::{ReadJob, Readers},
    },
    backend::ServerError,
};

/// The most slices that a warm read runs in one turn on a reader, while no other principal waits.
const SLICES_PER_TRIP_MAX: usize = 4;

impl Front {
    /// The budget of one slice.
    pub(crate) fn slice(&self) -> Budget {
        Budget::new(self.settings.limits.slice_steps)
    }

    /// Runs admitted work that may need the disk, each slice in turn.
    pub(crate) async fn in_turn<W: Slices>(&self, mut work: W) -> Result<W::Answer, ServerError> {
        loop {
            work = match self.cold_slice(work).await? {
                (_, Some(answer)) => return Ok(answer),
                (work, None) => work,
            };
        }
    }

    /// Waits for a turn, runs a slice, and yields. `None` if it needs the disk. More slices may
    /// follow in that turn while the work holds less than `held_bytes_max`.
    pub(super) async fn warm_slice<W: Slices>(
        &self,
        mut work: W,
        held_bytes_max: usize,
    ) -> Result<Option<Sliced<W>>, ServerError> {
        let turn = self.admission.slices.acquire(self.client, 1)?.await;
        // Two turns on one serving thread would leave a core idle. A lone read saves the trip.
        if self.admission.slices.load().used > 1
            && let Some(reader) = self.free_reader()
        {
            return self.warm_trip(reader, Turn(turn), work, held_bytes_max).await;
        }
        let outcome = self.in_memory(|| work.advance(&mut self.slice())).transpose()?;
        if matches!(outcome, Some(None)) {
            give_way(turn).await;
        }
        Ok(outcome.map(|answer| (work, answer)))
    }

    /// Runs slices on a reader, but from memory only, since the work stays in the warm lane.
    async fn warm_trip<W: Slices>(
        &self,
        reader: Permit,
        turn: Turn,
        mut work: W,
        held_bytes_max: usize,
    ) -> Result<Option<Sliced<W>>, ServerError> {
        let admission = Arc::clone(&self.admission);
        let steps = self.settings.limits.slice_steps;
        let client = self.client;
        let slices = move || {
            for _ in 0..SLICES_PER_TRIP_MAX {
                if let Some(answer) = work.advance(&mut Budget::new(steps))? {
                    return Ok((work, Some(answer)));
                }
                if work.held_bytes() >= held_bytes_max || admission.slices.has_other_waiter(client)
                {
                    break;
                }
            }
            Ok::<_, ReadError>((work, None))
        };
        let outcome = self.on_reader(reader, Some(turn), || disk_wait::memory_only(slices)).await?;
        Ok(outcome.transpose()?)
    }

    /// A reader of long work, if one is free at once.
    pub(super) fn free_reader(&self) -> Option<Permit> {
        self.admission.pool.get()?;
        self.admission.long_readers.try_acquire(self.client, 1)
    }

    /// Waits for a reader and a turn, and runs a slice that may wait for the disk.
    pub(super) async fn cold_slice<W: Slices>(
        &self,
        mut work: W,
    ) -> Result<Sliced<W>, ServerError> {
        let Admission { long_readers, slices, .. } = &*self.admission;
        if self.has_readers() {
            let reader = long_readers.acquire(self.client, 1)?.await;
            let turn = slices.acquire(self.client, 1)?.await;
            return self.slice_on_reader(reader, Some(Turn(turn)), work, self.slice()).await;
        }
        let turn = slices.acquire(self.client, 1)?.await;
        let answer = work.advance(&mut self.slice())?;
        if answer.is_none() {
            give_way(turn).await;
        }
        Ok((work, answer))
    }

    pub(super) async fn slice_on_reader<W: Slices>(
        &self,
        reader: Permit,
        turn: Option<Turn>,
        mut work: W,
        mut budget: Budget,
    ) -> Result<Sliced<W>, ServerError> {
        let slice = move || work.advance(&mut budget).map(|answer| (work, answer));
        Ok(self.on_reader(reader, turn, slice).await??)
    }

    /// Gives the reads that would wait for the disk to `readers`, for all clients of this server.
    /// Only the first call has an effect.
    #[must_use]
    pub fn with_readers(self, readers: Arc<dyn Readers>) -> Self {
        self.admission.pool.get_or_init(|| readers);
        self
    }

    pub(crate) fn has_readers(&self) -> bool {
        self.admission.pool.get().is_some()
    }

    /// Runs `read` on this thread. `None` if it needs a reader.
    #[inline]
    pub(crate) fn in_memory<T, E>(
        &self,
        read: impl FnOnce() -> Result<T, E>,
    ) -> Option<Result<T, E>> {
        if self.has_readers() { disk_wait::memory_only(read) } else { Some(read()) }
    }

    /// Runs `read` on the reader that the permit stands for. The job releases both permits by
    /// itself, the `turn` as soon as it waits for the disk: turns share the processors.
    pub(crate) fn on_reader<T: Send + 'static>(
        &self,
        reader: Permit,
        turn: Option<Turn>,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> ReadJob<T> {
        let (sender, result) = oneshot::channel();
        let job = move || {
            // The client may have left while the job was queued.
            if !sender.is_closed() {
                let outcome = disk_wait::holding(turn, read);
                drop(reader);
                drop(sender.send(outcome));
            }
        };
        match self.admission.pool.get() {
            Some(readers) => readers.run(Box::new(job)),
            None => job(),
        }
        ReadJob(result)
    }
}
