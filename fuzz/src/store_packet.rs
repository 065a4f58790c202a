//! A store decodes or refuses any packet, and never panics on one.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    // With the format byte in front, every input reaches the decoder.
    let packet = [&[1], data].concat();
    if quorate_tikv_store::is_packet(&packet) {
        assert!(quorate_tikv_store::describe_packet(&packet).starts_with('['));
        assert!(
            !quorate_tikv_store::is_packet(&packet[..packet.len() - 1]),
            "a cut packet is refused"
        );
    }
});
