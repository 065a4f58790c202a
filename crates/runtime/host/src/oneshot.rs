//! One-shot channels from a server thread to tasks, with one wake-up for many answers.
//!
//! Waking a task on another thread's runtime costs a system call, and a server thread completes
//! hundreds of requests at once. So it leaves the tasks' wakers in their runtime's [`Mailbox`] and
//! wakes only that runtime's dispatcher, which wakes the tasks cheaply from inside.

use std::{
    cell::RefCell,
    future::{Future, poll_fn},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;

/// The place for one answer.
#[derive(Debug)]
pub struct Slot<T> {
    /// `None`: the task is woken directly.
    mailbox: Option<Arc<Mailbox>>,
    state: Mutex<State<T>>,
}

#[derive(Debug)]
enum State<T> {
    Waiting(Option<Waker>),
    Filled(T),
    Taken,
}

impl<T> Slot<T> {
    /// An empty slot for a task of this thread's runtime, if there is one. That runtime must keep
    /// running while the task waits, so this suits a server that owns its runtimes.
    pub fn here() -> Arc<Self> {
        Self::with(Mailbox::here())
    }

    /// An empty slot for a task of any executor.
    pub fn anywhere() -> Arc<Self> {
        Self::with(None)
    }

    fn with(mailbox: Option<Arc<Mailbox>>) -> Arc<Self> {
        Arc::new(Self { mailbox, state: Mutex::new(State::Waiting(None)) })
    }

    /// Stores the answer. The task wakes when `batch` is dropped.
    pub fn fill(&self, answer: T, batch: &mut WakeBatch) {
        let before = std::mem::replace(&mut *self.state.lock(), State::Filled(answer));
        if let State::Waiting(Some(waker)) = before {
            batch.add(self.mailbox.as_ref(), waker);
        }
    }
}

/// Waits for a slot's answer.
#[derive(Debug)]
pub struct Wait<T>(pub Arc<Slot<T>>);

impl<T> Future for Wait<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let mut state = self.0.state.lock();
        match std::mem::replace(&mut *state, State::Taken) {
            State::Filled(answer) => Poll::Ready(answer),
            State::Waiting(_) | State::Taken => {
                *state = State::Waiting(Some(cx.waker().clone()));
                Poll::Pending
            }
        }
    }
}

/// The wakers that wait for one runtime's dispatcher.
#[derive(Debug, Default)]
pub struct Mailbox(Mutex<Mail>);

#[derive(Debug, Default)]
struct Mail {
    wakers: Vec<Waker>,
    dispatcher: Option<Waker>,
    closed: bool,
}

thread_local! {
    static HERE: RefCell<Option<Arc<Mailbox>>> = const { RefCell::new(None) };
}

impl Mailbox {
    /// The mailbox of this thread's runtime, if there is one. Starts its dispatcher on first use.
    fn here() -> Option<Arc<Self>> {
        tokio::runtime::Handle::try_current().ok()?;
        HERE.with_borrow_mut(|here| {
            here.take_if(|mailbox| mailbox.0.lock().closed);
            Some(Arc::clone(here.get_or_insert_with(Self::start)))
        })
    }

    fn start() -> Arc<Self> {
        let mailbox = Arc::new(Self::default());
        let closing = Closing(Arc::clone(&mailbox));
        tokio::spawn(async move {
            let closing = closing;
            let mut wakers = Vec::new();
            poll_fn(|cx| closing.0.dispatch(cx, &mut wakers)).await;
        });
        mailbox
    }

    /// `wakers` is an empty buffer, which changes places with the mailbox's.
    fn dispatch(&self, cx: &Context<'_>, wakers: &mut Vec<Waker>) -> Poll<()> {
        let mut mail = self.0.lock();
        mail.dispatcher = Some(cx.waker().clone());
        std::mem::swap(&mut mail.wakers, wakers);
        drop(mail);
        wakers.drain(..).for_each(Waker::wake);
        Poll::Pending
    }

    fn post(&self, waker: Waker) {
        let mut mail = self.0.lock();
        if !mail.closed {
            mail.wakers.push(waker);
        }
    }

    /// Wakes the dispatcher, unless it is woken already.
    fn ring(&self) {
        let dispatcher = self.0.lock().dispatcher.take();
        if let Some(dispatcher) = dispatcher {
            dispatcher.wake();
        }
    }
}

/// Closes the mailbox when the runtime drops the dispatcher.
struct Closing(Arc<Mailbox>);

impl Drop for Closing {
    fn drop(&mut self) {
        let mut mail = self.0.0.lock();
        mail.closed = true;
        mail.wakers.clear();
    }
}

/// Wake-ups gathered by a server thread, delivered when dropped: one system call for each runtime.
#[derive(Debug, Default)]
pub struct WakeBatch(Mailboxes);

#[derive(Debug, Default)]
struct Mailboxes {
    /// The first mailbox with new wakers, apart so that a batch for one runtime allocates nothing.
    first: Option<Arc<Mailbox>>,
    others: Vec<Arc<Mailbox>>,
}

impl WakeBatch {
    fn add(&mut self, mailbox: Option<&Arc<Mailbox>>, waker: Waker) {
        let Some(mailbox) = mailbox else { return waker.wake() };
        mailbox.post(waker);
        let Mailboxes { first, others } = &mut self.0;
        let first = &*first.get_or_insert_with(|| Arc::clone(mailbox));
        if !others.iter().chain([first]).any(|known| Arc::ptr_eq(known, mailbox)) {
            others.push(Arc::clone(mailbox));
        }
    }
}

impl Drop for WakeBatch {
    fn drop(&mut self) {
        self.0.first.iter().chain(&self.0.others).for_each(|mailbox| mailbox.ring());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_answers_from_another_thread_arrive() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let sum = runtime.block_on(async {
            let slots: Vec<_> = (0..100_u64).map(|_| Slot::here()).collect();
            let filled = slots.clone();
            let waits: Vec<_> = slots.into_iter().map(|slot| tokio::spawn(Wait(slot))).collect();
            let thread = std::thread::spawn(move || {
                let mut batch = WakeBatch::default();
                for (number, slot) in (0..).zip(&filled) {
                    slot.fill(number, &mut batch);
                }
            });
            let mut sum = 0;
            for wait in waits {
                sum += wait.await.unwrap();
            }
            thread.join().unwrap();
            sum
        });
        assert_eq!(sum, 4950);
    }

    #[test]
    fn a_second_runtime_on_the_same_thread_gets_a_mailbox_of_its_own() {
        for _ in 0..2 {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let answer = runtime.block_on(async {
                let slot = Slot::here();
                let filled = Arc::clone(&slot);
                let thread = std::thread::spawn(move || filled.fill(7, &mut WakeBatch::default()));
                let answer = Wait(slot).await;
                thread.join().unwrap();
                answer
            });
            assert_eq!(answer, 7);
        }
    }
}
