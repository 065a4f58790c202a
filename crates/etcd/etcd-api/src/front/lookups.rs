//! Reads outside the key space and its [lanes](super::answers): of leases, alarms and members, and
//! those of other services. They run in memory, and start over on a
//! [reader](crate::admission::readers) if they need the disk.
//!
//! Some of them take a failed read for an empty one. So any refused wait discards the result.

use std::{
    borrow::Borrow,
    future::{Future, poll_fn},
    task::{Context, Poll, Waker},
};

use quorate_rpc::admission::Claimant;

use super::answers::COLD_READ_BYTES;
use crate::{backend::ServerError, front::Front};

impl Front {
    /// Runs `read` on this thread. `None` if any part of it needed the disk.
    fn wholly_in_memory<T>(&self, read: impl FnOnce() -> T) -> Option<T> {
        self.in_memory(|| Err::<(), T>(read()))?.err()
    }

    /// Runs a short read that may be repeated. `subject` is copied only for a reader.
    pub(crate) async fn look_up<S, T>(
        &self,
        subject: &S,
        read: impl Fn(&Self, &S) -> T + Send + 'static,
    ) -> Result<T, ServerError>
    where
        S: ToOwned<Owned: Send + 'static> + ?Sized,
        T: Send + 'static,
    {
        if let Some(found) = self.wholly_in_memory(|| read(self, subject)) {
            return Ok(found);
        }
        Box::pin(async move {
            let _charge = self.connection.account.charge(COLD_READ_BYTES);
            let reader = self.admission.readers.acquire(self.client, 1)?.await;
            let mut front = self.for_caller(self.caller.clone());
            let subject = subject.to_owned();
            (front.token, front.reuses_token) = (self.token.clone(), self.reuses_token);
            self.on_reader(reader, None, move || read(&front, subject.borrow())).await
        })
        .await
    }

    /// Runs a read of `client` without waiting for the disk on this thread. `begin` starts the
    /// read, perhaps twice. Its future yields between short slices, and waits for nothing else.
    ///
    /// # Errors
    /// [`ServerError::Internal`] if the server stops, or the read panics on a reader.
    pub async fn read_in_slices<F>(
        &self,
        client: Claimant,
        begin: impl Fn() -> F,
    ) -> Result<F::Output, ServerError>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let mut read = Box::pin(begin());
        let warm = poll_fn(|cx| match self.wholly_in_memory(|| read.as_mut().poll(cx)) {
            Some(slice) => slice.map(Some),
            None => Poll::Ready(None),
        });
        if let Some(found) = warm.await {
            return Ok(found);
        }
        read = Box::pin(begin());
        let mut readers = &self.admission.readers;
        loop {
            let reader = readers.acquire(client, 1)?.await;
            let slice = move || (read.as_mut().poll(&mut Context::from_waker(Waker::noop())), read);
            read = match self.on_reader(reader, None, slice).await? {
                (Poll::Ready(found), _) => return Ok(found),
                (Poll::Pending, read) => read,
            };
            readers = &self.admission.long_readers;
        }
    }
}
