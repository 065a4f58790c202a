//! The size of seeded campaigns and exhaustive sweeps: a few cases by default, and all of them
//! under `cargo xtask test --campaigns`.

use std::{env, panic::Location, thread};

/// Holds `PART/PARTS`, the share of the campaigns that run in full. `0/1` is all of them.
const SHARE_VARIABLE: &str = "QUORATE_CAMPAIGNS";

/// Returns `all` if the calling campaign runs in full, and otherwise `few`.
///
/// A campaign is known by its test's name, so there is no list of them to keep, and all calls of
/// one test agree. A thread that the test has spawned does not have that name: call this before
/// spawning it, or its calls are a campaign of their own.
///
/// # Panics
/// `QUORATE_CAMPAIGNS` is malformed.
#[track_caller]
pub fn cases<T>(few: T, all: T) -> T {
    let Some(share) = env::var_os(SHARE_VARIABLE) else { return few };
    let campaign = calling_campaign();
    let is_full = share.to_str().and_then(|share| is_in_share(campaign, share));
    if is_full.expect("QUORATE_CAMPAIGNS is PART/PARTS, such as 0/1") { all } else { few }
}

/// Yields all `points` if the calling campaign runs in full, and otherwise one in `stride`.
/// A prime stride avoids falling in step with the sizes of records and pages.
#[track_caller]
pub fn sweep<I: IntoIterator>(points: I, stride: usize) -> impl Iterator<Item = I::Item> {
    points.into_iter().step_by(cases(stride, 1))
}

/// The test harness names each test's thread after the test. On a thread without a name, the
/// calling file stands for the test.
#[track_caller]
fn calling_campaign() -> u64 {
    hash(thread::current().name().unwrap_or(Location::caller().file()))
}

/// The upper half of FNV-1a. Unlike the standard hash, it is the same with every compiler.
fn hash(name: &str) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    name.bytes().fold(0xcbf2_9ce4_8422_2325, step) >> 32
}

fn is_in_share(campaign: u64, share: &str) -> Option<bool> {
    let (part, parts) = share.split_once('/')?;
    let parts = parts.parse().ok()?;
    Some(campaign.checked_rem(parts)? == part.parse::<u64>().ok()? % parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_campaign_is_in_exactly_one_share() {
        for campaign in 0..10 {
            let shares = ["7/3", "8/3", "9/3"].map(|share| is_in_share(campaign, share).unwrap());
            assert_eq!(shares.iter().filter(|is_in| **is_in).count(), 1);
            assert_eq!(is_in_share(campaign, "0/1"), Some(true));
        }
    }

    #[test]
    fn campaign_is_known_by_its_test() {
        assert_eq!(calling_campaign(), hash("campaign::tests::campaign_is_known_by_its_test"));
        assert_eq!(hash("foobar"), 0x8594_4171);
    }

    #[test]
    fn campaign_on_an_unnamed_thread_is_known_by_its_file() {
        let is_by_file = thread::spawn(|| calling_campaign() == hash(file!()));
        assert!(is_by_file.join().unwrap());
    }

    #[test]
    fn malformed_shares_are_refused() {
        assert_eq!(["", "1", "1/0", "a/2"].map(|share| is_in_share(1, share)), [None; 4]);
    }
}
