//! The size of seeded campaigns and exhaustive sweeps: a few cases by default, and all of them
//! under `cargo xtask test --campaigns`.

use std::{env, panic::Location};

/// Holds `PART/PARTS`, the share of the campaigns that run in full. `0/1` is all of them.
const SHARE_VARIABLE: &str = "QUORATE_CAMPAIGNS";

/// Returns `all` if the calling campaign runs in full, and otherwise `few`.
///
/// # Panics
/// `QUORATE_CAMPAIGNS` is malformed.
#[track_caller]
pub fn cases<T>(few: T, all: T) -> T {
    let Some(share) = env::var_os(SHARE_VARIABLE) else { return few };
    // The calling line identifies a campaign, so there is no list of them to keep.
    let campaign = Location::caller().line().into();
    let is_full = share.to_str().and_then(|share| is_in_share(campaign, share));
    if is_full.expect("QUORATE_CAMPAIGNS is PART/PARTS, such as 0/1") { all } else { few }
}

/// Yields all `points` if the calling campaign runs in full, and otherwise one in `stride`.
/// A prime stride avoids falling in step with the sizes of records and pages.
#[track_caller]
pub fn sweep<I: IntoIterator>(points: I, stride: usize) -> impl Iterator<Item = I::Item> {
    points.into_iter().step_by(cases(stride, 1))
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
    fn malformed_shares_are_refused() {
        assert_eq!(["", "1", "1/0", "a/2"].map(|share| is_in_share(1, share)), [None; 4]);
    }
}
