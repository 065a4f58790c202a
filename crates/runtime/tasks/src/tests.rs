//! Tasks on threads and in steps.

use std::{
    future::pending,
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use tokio::sync::oneshot;

use super::*;

#[test]
fn stepped_task_follows_its_clock_until_it_is_dropped() {
    let mut tasks = SteppedTasks::default();
    let clock = Arc::new(AtomicU64::new(0));
    let runtime = tasks.runtime(Arc::clone(&clock), 7000, 1);
    let (sender, times) = std::sync::mpsc::channel();
    let own = runtime.clone();
    let report = move || sender.send(own.wall_ms()).unwrap();
    let mut task = runtime.repeat("report", Duration::from_millis(2), report).ok();
    for ms in 0..10 {
        task = task.filter(|_| ms < 6);
        clock.store(ms * 1_000_000, SeqCst);
        tasks.step();
    }
    assert_eq!(times.try_iter().collect::<Vec<_>>(), [7002, 7004]);
}

#[test]
fn rest_lasts_longer_in_an_idle_process_and_ends_with_work() {
    let mut tasks = SteppedTasks::default();
    let clock = Arc::new(AtomicU64::new(0));
    let runtime = tasks.runtime(Arc::clone(&clock), 0, 1);
    let idleness = Arc::<Idleness>::default();
    runtime.rest_with(Arc::clone(&idleness));
    let mut rest = |pause, longest, work_at| {
        (0..2).for_each(|_| idleness.observe(runtime.clock().now(), Duration::ZERO));
        let own = runtime.clone();
        let begun = runtime.wall_ms();
        let [pause, longest] = [pause, longest].map(Duration::from_secs);
        let job = runtime.thread("rest").unwrap();
        let job = job.spawn(async move { own.rest_at_most(pause, longest).await });
        for second in 0..20 {
            if Some(second) == work_at {
                runtime.note_work();
            }
            tasks.step();
            if job.is_finished() {
                break;
            }
            clock.fetch_add(1_000_000_000, SeqCst);
        }
        (runtime.wall_ms() - begun) / 1000
    };
    assert_eq!(rest(1, 60, None), quorate_host::IDLE_PAUSE.as_secs());
    assert_eq!(rest(1, 3, None), 3);
    assert_eq!(rest(1, 60, Some(2)), 2);
    assert_eq!(rest(1, 60, Some(0)), 1, "a busy process pauses as usual");
    assert_eq!([rest(2, 0, None), rest(2, 2, Some(1)), rest(9, 60, Some(1))], [2, 2, 9]);
}

#[test]
fn crash_frees_tasks_that_hold_their_runtime() {
    let tasks = SteppedTasks::default();
    let clock = Arc::default();
    let runtime = tasks.runtime(Arc::clone(&clock), 0, 1);
    let _task = runtime.repeat("idle", Duration::MAX, || {}).unwrap();
    drop((tasks, runtime));
    assert_eq!(Arc::strong_count(&clock), 1);
}

#[test]
fn task_runs_on_a_named_thread_until_it_is_dropped() {
    let (named, name) = oneshot::channel();
    let (held, released) = oneshot::channel::<()>();
    let task = Runtime::system().spawn("sample", async move {
        named.send(std::thread::current().name().map(str::to_owned)).unwrap();
        pending::<()>().await;
        drop(held);
    });
    assert_eq!(name.blocking_recv().unwrap().unwrap(), "sample");
    drop(task);
    assert!(released.blocking_recv().is_err());
}

#[test]
fn panic_and_timeout_are_reported() {
    let runtime = Runtime::system();
    let task = runtime.spawn("broken", async { panic!("on purpose") }).unwrap();
    assert!(!block_on(task.join()).unwrap());
    let late = runtime.timeout(Duration::from_millis(1), pending::<()>());
    assert_eq!(block_on(late).unwrap(), Err(TimedOut));
}
