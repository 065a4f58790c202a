//! Compares the simulation with theory.

use super::*;

fn link(channel: OpticalChannel, seed: u64) -> Bb84Link {
    Bb84Link::new(channel, 1 << 16, seed).unwrap()
}

fn misaligned(misalignment: f64) -> OpticalChannel {
    OpticalChannel { misalignment, ..OpticalChannel::default() }
}

#[test]
fn both_sides_get_one_key_that_the_seed_determines() {
    let key = |seed| {
        let mut link = link(misaligned(0.02), seed);
        let keys = link.reconcile().outcome.unwrap();
        let [alice, bob] = link.amplify(&keys).unwrap();
        assert_eq!(alice, bob);
        alice
    };
    let first = key(1);
    assert!((4500..5400).contains(&first.len()), "{}", first.len());
    assert!(first == key(1) && first != key(2));
}

#[test]
fn eavesdropper_on_every_photon_aborts_every_run() {
    for seed in 0..20 {
        let run = link(OpticalChannel { intercepted: 1.0, ..misaligned(0.0) }, seed).reconcile();
        assert!((run.sampled_error_rate - 0.25).abs() < 0.03);
        assert_eq!(run.outcome.unwrap_err(), Bb84Abort::ErrorRate);
    }
}

#[test]
fn cascade_is_within_a_quarter_of_the_shannon_limit() {
    for percent in (1..=10_u8).step_by(quorate_test_support::cases(3, 1)) {
        let run = link(misaligned(f64::from(percent) / 100.0), 3).reconcile();
        let efficiency = run.outcome.unwrap().efficiency;
        assert!((1.0..=1.25).contains(&efficiency), "{percent}: {efficiency}");
    }
}

#[test]
fn loss_costs_pulses_and_lets_dark_counts_weigh() {
    let channel = OpticalChannel { loss_db: 40.0, dark_count: 5e-6, ..misaligned(0.0) };
    let run = link(channel, 4).reconcile();
    let clicks = 1e-4 + 1e-5;
    assert!((run.pulses as f64 * clicks / 2.0 / 65_536.0 - 1.0).abs() < 0.02);
    assert!((run.outcome.unwrap().error_rate - 5e-6 / clicks).abs() < 0.004);
}

#[test]
fn key_ends_below_the_error_rate_of_theory() {
    assert!((error_rate_of_zero_key(1.0) - 0.11).abs() < 0.0001);
    assert!((error_rate_of_zero_key(1.16) - 0.098).abs() < 0.0005);
    let mut link = link(misaligned(0.103), 5);
    let keys = link.reconcile().outcome.unwrap();
    assert_eq!(link.amplify(&keys), Err(Bb84Abort::NothingSecret));
}

#[test]
fn toeplitz_hash_is_the_product_with_its_matrix() {
    let mut chance = Chance::new(6);
    let bits: Vec<_> = (0..333).map(|_| chance.coin()).collect();
    let diagonals: Vec<_> = (0..10).map(|_| chance.word()).collect();
    let hash = toeplitz::hash(&diagonals, &bits, 21);
    for row in 0..21 * 8 {
        let entry = |column| {
            let at: usize = row + bits.len() - 1 - column;
            diagonals[at / 64] >> (at % 64) & 1 == 1
        };
        let sum = (0..bits.len()).filter(|column| bits[*column] && entry(*column)).count();
        assert_eq!(usize::from(hash[row / 8] >> (row % 8) & 1), sum % 2, "{row}");
    }
}

#[test]
fn bb84_settings_out_of_range_are_refused() {
    assert!(Bb84Link::new(misaligned(0.0), SIFTED_BITS_MAX, 0).is_ok());
    assert!(Bb84Link::new(misaligned(0.0), SIFTED_BITS_MAX + 1, 0).is_err());
    assert!(Bb84Link::new(misaligned(f64::NAN), 4096, 0).is_err());
}
