//! The allocations of a small call.

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    runtime::Builder,
};

use super::{
    MOMENT, Served, pass,
    wire::{call, greeting},
};
use crate::TransportLimits;

const CALLS: u32 = 100;

#[test]
fn small_call_allocates_only_its_handler_and_its_reply() {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let (_served, mut pipe) =
        runtime.block_on(async { Served::start(TransportLimits::default(), 1 << 20) });
    let calls = |first| (first..first + CALLS).flat_map(|nth| call(2 * nth + 1, "One"));
    let mut heard = vec![0; 1 << 20];
    let mut exchange = |said: &[u8]| {
        runtime.block_on(async {
            pipe.write_all(said).await.unwrap();
            pass(MOMENT).await;
            // A response has three frames.
            assert!(pipe.read(&mut heard).await.unwrap() > 27 * CALLS as usize);
        });
    };
    exchange(&greeting().into_iter().chain(calls(0)).collect::<Vec<_>>());
    let said: Vec<_> = calls(CALLS).collect();
    let count = allocation_counter::measure(|| exchange(&said)).count_total;
    assert!(count <= u64::from(2 * CALLS + 15), "{count} for {CALLS} calls");
}
