//! The long work of a stream, which cannot start over once its client has a part of it.
//!
//! Its slices run on the serving thread until one needs the disk. That slice and all later ones run
//! on [readers](crate::admission::readers), and the work moves there and back with each.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    task::{Context, Poll, ready},
};

use quorate_etcd_kv::{Budget, ReadError};
use quorate_rpc::admission::Permit;

use crate::{
    admission::{
        long_work::{Turn, Turns},
        readers::{ReadJob, ReaderQueue, abandoned},
    },
    backend::ServerError,
    front::Front,
};

/// Runs one slice of `W`.
type Slice<W, T> = fn(&mut W, &mut Budget) -> Result<T, ReadError>;

/// Work `W` whose slices each yield a `T`.
pub(crate) struct StreamWork<W, T> {
    /// `None` while a reader has it.
    work: Option<W>,
    slice: Slice<W, T>,
    is_cold: bool,
    turns: Turns,
    reader: ReaderQueue,
    job: Option<ReadJob<(W, Result<T, ReadError>)>>,
}

impl<W: Send + 'static, T: Send + 'static> StreamWork<W, T> {
    /// Work in which a slice that has failed can be repeated.
    pub(crate) fn repeatable(work: W, slice: Slice<W, T>) -> Self {
        let (turns, reader, job) = Default::default();
        Self { work: Some(work), slice, is_cold: false, turns, reader, job }
    }

    /// Work in which it cannot, so that all slices run on readers.
    pub(crate) fn on_readers(work: W, slice: Slice<W, T>) -> Self {
        Self { is_cold: true, ..Self::repeatable(work, slice) }
    }

    /// Runs the next slice, in turn with all other long work.
    pub(crate) fn poll_slice(
        &mut self,
        front: &Front,
        cx: &mut Context<'_>,
    ) -> Poll<Result<T, ServerError>> {
        loop {
            if let Some(job) = &mut self.job {
                let returned = ready!(Pin::new(job).poll(cx));
                self.job = None;
                let (work, outcome) = returned?;
                self.work = Some(work);
                return Poll::Ready(Ok(outcome?));
            }
            if self.is_cold && front.has_readers() {
                ready!(self.reader.poll(&front.admission.long_readers, front.client, cx))?;
            }
            let turn = ready!(self.turns.poll(&front.admission, front.client, cx));
            if let Some(reader) = self.reader.take() {
                let work = self.work.take().ok_or_else(abandoned)?;
                self.begin_job(front, reader, turn, work);
                continue;
            }
            let slice = self.slice;
            let mut budget = front.slice();
            let work = self.work.as_mut().ok_or_else(abandoned)?;
            let outcome = front.in_memory(|| slice(work, &mut budget));
            self.turns.pass_on(turn);
            match outcome {
                Some(outcome) => return Poll::Ready(Ok(outcome?)),
                None => self.is_cold = true,
            }
        }
    }

    /// Begins the next slice on a reader, to run while the last one is sent, if a reader and a turn
    /// are free at once. It queues for neither, and the job releases both, so a stream that is
    /// never polled again holds only the slice's result.
    pub(crate) fn read_ahead(&mut self, front: &Front) {
        if let Some(reader) = front.free_reader()
            && let Some(turn) = front.admission.slices.try_acquire(front.client, 1)
            && let Some(work) = self.work.take()
        {
            self.begin_job(front, reader, Turn(turn), work);
        }
    }

    fn begin_job(&mut self, front: &Front, reader: Permit, turn: Turn, mut work: W) {
        let slice = self.slice;
        let mut budget = front.slice();
        self.job = Some(front.on_reader(reader, Some(turn), move || {
            let outcome = slice(&mut work, &mut budget);
            (work, outcome)
        }));
    }

    /// As [`Turns::leave`]. A slice that a reader has begun goes on.
    pub(crate) fn leave(&mut self) {
        self.turns.leave();
        self.reader.leave();
    }
}

impl<W, T> fmt::Debug for StreamWork<W, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamWork").field("is_cold", &self.is_cold).finish_non_exhaustive()
    }
}
