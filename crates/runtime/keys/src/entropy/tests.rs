//! Sources that are good, stuck, biased, short and silent.

use std::{io::Write, net::TcpListener, os::unix::net::UnixListener};

use quorate_random::SplitMix64;
use quorate_test_support::PATIENCE;
use tempfile::NamedTempFile;

use crate::entropy::{EntropyPool, EntropyStatus, MinEntropy, pool::ENTROPY_BLOCKS_MAX};

fn noise(count: usize) -> Vec<u8> {
    let mut random = SplitMix64::new(1);
    (0..count).map(|_| random.draw().to_le_bytes()[0]).collect()
}

fn pool(source: &str) -> EntropyPool {
    EntropyPool::start(source.parse().unwrap(), MinEntropy::default()).unwrap()
}

fn outcome(samples: &[u8]) -> EntropyStatus {
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(samples).unwrap();
    pool(file.path().to_str().unwrap()).wait_for(ENTROPY_BLOCKS_MAX, PATIENCE)
}

#[test]
fn cutoffs_are_those_of_the_standard() {
    // SP 800-90B, table 2 and the example of section 4.4.1, both for 2^-20.
    let claim = |bits: &str| bits.parse::<MinEntropy>().unwrap();
    assert_eq!(["1", "2", "4", "8"].map(|it| claim(it).proportion_cutoff(20)), [311, 177, 62, 13]);
    assert_eq!(1 + claim("2").samples_for(20), 11);
    assert!(["0", "8.1", "NaN", ""].iter().all(|it| it.parse::<MinEntropy>().is_err()));
}

#[test]
fn entropy_pool_stops_at_its_limit() {
    let status = outcome(&noise(1 << 16));
    assert_eq!((status.blocks, status.dropped), (ENTROPY_BLOCKS_MAX, None));
}

#[test]
fn stuck_source_is_dropped_with_what_it_gave() {
    let status = outcome(&[noise(6000), vec![7; 600]].concat());
    assert_eq!((status.blocks, status.warning()), (0, Some("its entropy source was dropped")));
    assert!(status.dropped.unwrap().starts_with("it is stuck: one value came 11 times"));
}

#[test]
fn biased_source_is_dropped() {
    let mut samples = noise(1 << 16);
    samples.iter_mut().step_by(4).for_each(|sample| *sample = 0);
    assert!(outcome(&samples).dropped.unwrap().starts_with("it is biased"));
}

#[test]
fn ended_source_keeps_its_tested_blocks() {
    let status = outcome(&noise(4096 + 512 + 100));
    assert_eq!((status.blocks, status.dropped.as_deref()), (6, Some("it has ended")));
}

#[test]
fn draws_do_not_wait_for_a_silent_socket_and_use_it_once_it_speaks() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let pool = pool(&format!("tcp://{}", listener.local_addr().unwrap()));
    let mut draws = [[1; 64]; 3];
    pool.mix(&mut draws[0]);
    assert_eq!(draws[0], [1; 64]);
    assert!(pool.status().warning().unwrap().contains("silent"));
    let mut socket = listener.accept().unwrap().0;
    socket.write_all(&noise(5000)).unwrap();
    assert_eq!(pool.wait_for(2, PATIENCE).warning(), None);
    pool.mix(&mut draws[1]);
    pool.mix(&mut draws[2]);
    assert!(draws[1] != draws[0] && draws[1] != draws[2] && draws[1][..32] != draws[1][32..]);
    let status = pool.status();
    assert_eq!((status.mixed_draws, status.unmixed_draws), (2, 1));
}

#[test]
fn known_source_does_not_replace_the_systems_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("noise");
    let listener = UnixListener::bind(&path).unwrap();
    let mixed = [0, 0xff].map(|system| {
        let pool = pool(&format!("unix://{}", path.display()));
        let mut bytes = [system; 32];
        listener.accept().unwrap().0.write_all(&noise(5000)).unwrap();
        assert!(pool.wait_for(1, PATIENCE).blocks > 0);
        pool.mix(&mut bytes);
        bytes
    });
    assert_eq!(mixed[0].map(|byte| !byte), mixed[1]);
}
