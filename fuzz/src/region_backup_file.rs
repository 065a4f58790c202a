//! Whatever a backup of regions holds, also behind valid checksums, its reader never panics.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    quorate_tikv_backup::fuzz::region_backup_file(data);
});
