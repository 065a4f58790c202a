//! Passing calls to the store and back with few wake-ups of threads, each of which costs more than
//! a small request.
//!
//! On the way in, a serving thread queues the requests of all its ready calls, and then runs the
//! store's round itself. On the way back, the answers of one round wake it once.

use std::{
    cell::RefCell,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Wake, Waker},
};

use parking_lot::Mutex;
use quorate_tikv_store::StoreHandle;
use tokio::runtime::Handle;

/// Runs `poll`. If that has made requests, the store's round follows this thread's other ready
/// tasks.
pub(super) fn with_inline_round<T>(store: &StoreHandle, poll: impl FnOnce() -> T) -> T {
    let (result, waker) = store.without_wake(poll);
    if let Some(waker) = waker {
        tokio::spawn(async move { waker.run_inline() });
    }
    result
}

/// Drives a unary call.
pub(super) async fn drive<F: Future>(store: &StoreHandle, mut call: Pin<&mut F>) -> F::Output {
    let mut relay: Option<(Arc<Relayed>, Waker)> = None;
    poll_fn(|cx| {
        relay.take_if(|(relayed, _)| !relayed.task.will_wake(cx.waker()));
        let (_, waker) = relay.get_or_insert_with(|| {
            let relayed = Arc::new(Relayed { mailbox: Mailbox::here(), task: cx.waker().clone() });
            (Arc::clone(&relayed), relayed.into())
        });
        with_inline_round(store, || call.as_mut().poll(&mut Context::from_waker(waker)))
    })
    .await
}

/// The tasks of one runtime that need waking. Waking a task from outside its runtime costs a system
/// call, and from inside none.
struct Mailbox {
    runtime: Handle,
    tasks: Mutex<Vec<Waker>>,
}

thread_local! {
    static MAILBOX: RefCell<Option<Arc<Mailbox>>> = const { RefCell::new(None) };
}

impl Mailbox {
    fn here() -> Arc<Self> {
        let runtime = Handle::current();
        MAILBOX.with_borrow_mut(|here| {
            here.take_if(|mailbox| mailbox.runtime.id() != runtime.id());
            Arc::clone(
                here.get_or_insert_with(|| Arc::new(Self { runtime, tasks: Mutex::default() })),
            )
        })
    }
}

struct Relayed {
    mailbox: Arc<Mailbox>,
    task: Waker,
}

impl Wake for Relayed {
    fn wake(self: Arc<Self>) {
        let mut tasks = self.mailbox.tasks.lock();
        tasks.push(self.task.clone());
        let is_first = tasks.len() == 1;
        drop(tasks);
        if is_first {
            let mailbox = Arc::clone(&self.mailbox);
            self.mailbox.runtime.spawn(async move {
                let tasks = std::mem::take(&mut *mailbox.tasks.lock());
                tasks.into_iter().for_each(Waker::wake);
            });
        }
    }
}
