//! Whatever the engine's manifest or a table file holds, also behind valid checksums, it never panics.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| quorate_lsm::fuzz::lsm_file(data));
