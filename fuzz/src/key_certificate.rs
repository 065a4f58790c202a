//! Any bytes are read as a key certificate or refused.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let _ = quorate_keys::signing::KeyCertificate::from_bytes(data);
});
