//! Short tasks that can't wait for a tick. They are polled on the thread that wakes them, usually
//! inside a round of the store, so that thread must hold no lock that they take.

use std::{
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
};

use futures_util::{Stream, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;

/// The most tasks at a time. More are dropped.
const PROMPT_TASKS_MAX: usize = 16_384;

#[derive(Default)]
pub(crate) struct PromptTasks(Mutex<State>);

#[derive(Default)]
struct State {
    /// `None` without tasks, and while a thread polls them.
    running: Option<FuturesUnordered<BoxFuture<'static, ()>>>,
    arrived: Vec<BoxFuture<'static, ()>>,
    phase: Phase,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    Polling,
    /// The thread that is polling has to do so again.
    Woken,
    Stopped,
}

impl PromptTasks {
    pub(crate) fn spawn(self: &Arc<Self>, task: impl Future<Output = ()> + Send + 'static) {
        let mut state = self.0.lock();
        if state.phase != Phase::Stopped && state.arrived.len() < PROMPT_TASKS_MAX {
            // The waking thread may be in a task of Tokio's, whose budget is not this one's.
            state.arrived.push(Box::pin(tokio::task::coop::unconstrained(task)));
        }
        drop(state);
        self.wake_by_ref();
    }

    /// Drops all tasks, present and future.
    pub(crate) fn stop(&self) {
        let stopped = State { phase: Phase::Stopped, ..State::default() };
        let dropped = std::mem::replace(&mut *self.0.lock(), stopped);
        drop(dropped);
    }
}

impl Wake for PromptTasks {
    fn wake(self: Arc<Self>) {
        let mut state = self.0.lock();
        if state.phase == Phase::Stopped
            || std::mem::replace(&mut state.phase, Phase::Woken) != Phase::Idle
        {
            return;
        }
        let mut running = state.running.take().unwrap_or_default();
        let waker = Waker::from(Arc::clone(&self));
        while state.phase == Phase::Woken {
            state.phase = Phase::Polling;
            let arrived = std::mem::take(&mut state.arrived);
            drop(state);
            running.extend(arrived.into_iter().take(PROMPT_TASKS_MAX - running.len()));
            let mut context = Context::from_waker(&waker);
            while Pin::new(&mut running).poll_next(&mut context) == Poll::Ready(Some(())) {}
            state = self.0.lock();
        }
        if state.phase == Phase::Polling {
            // An empty set is dropped, since it holds the waker and would keep this alive.
            (state.phase, state.running) = (Phase::Idle, Some(running).filter(|it| !it.is_empty()));
        }
        drop(state);
    }
}

impl fmt::Debug for PromptTasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PromptTasks")
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn prompt_tasks_run_when_woken_and_are_bounded() {
        let tasks = Arc::<PromptTasks>::default();
        let held = Arc::new(());
        let spawn = |_| {
            let (sender, woken) = oneshot::channel::<()>();
            let held = Arc::clone(&held);
            tasks.spawn(async move { drop((woken.await, held)) });
            sender
        };
        let mut senders: Vec<_> = (0..PROMPT_TASKS_MAX + 5).map(spawn).collect();
        assert_eq!(Arc::strong_count(&held), 1 + PROMPT_TASKS_MAX);
        senders.truncate(3);
        assert_eq!(Arc::strong_count(&held), 1 + 3);
        tasks.stop();
        assert_eq!(Arc::strong_count(&held), 1);
    }
}
