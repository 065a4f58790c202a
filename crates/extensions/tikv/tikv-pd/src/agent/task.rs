//! Background tasks without a runtime: a task is polled on the thread that wakes it.
//!
//! So completing or dropping a channel's sender may run a task at once. That must never happen
//! while the agent's state is locked.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Wake, Waker},
};

use parking_lot::Mutex;

/// Runs `future` up to its first wait. It lives as long as something can wake it.
pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    Arc::new(Task(Mutex::new(Slot { future: Some(Box::pin(future)), is_woken: false }))).wake();
}

struct Task(Mutex<Slot>);

struct Slot {
    /// `None` while it is being polled, and when it has ended.
    future: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    is_woken: bool,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        let mut slot = self.0.lock();
        slot.is_woken = true;
        let Some(mut future) = slot.future.take() else { return };
        let waker = Waker::from(Arc::clone(&self));
        while std::mem::take(&mut slot.is_woken) {
            drop(slot);
            if future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                return;
            }
            slot = self.0.lock();
        }
        slot.future = Some(future);
    }
}
