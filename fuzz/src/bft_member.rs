//! Whatever a lying member puts into a block or a snapshot, no member stops, and all stay alike.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| quorate_etcd_bft_server::fuzz::bft_member(data).unwrap());
