//! A member that has itself replaced, since its files of etcd's key space are damaged.
//!
//! The leader decides about the members, and hands the store over first.

use std::time::Duration;

/// The shortest time for which a disk must keep its data.
const KEEPS_AT_LEAST: Duration = Duration::from_hours(24);

/// Whether a disk whose member was last replaced so long ago may be given all data once more.
/// A wrong clock only makes that sooner or later: no copy depends on it.
pub fn may_replace_again(last_replaced: Option<Duration>) -> bool {
    last_replaced.is_none_or(|age| age >= KEEPS_AT_LEAST)
}

/// Whether the replaced member's files, of `bytes`, are kept until its successor has caught up.
/// They give way only on a disk that could not hold both, where keeping them would leave the
/// cluster a voter short for good. The leader has seen a majority with every committed entry.
pub fn keeps_replaced_files(bytes: u64, free_bytes: Option<u64>) -> bool {
    free_bytes.is_none_or(|free| free / 2 >= bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_is_replaced_once_a_day() {
        assert!(may_replace_again(None) && may_replace_again(Some(KEEPS_AT_LEAST)));
        assert!(!may_replace_again(Some(Duration::from_hours(23))));
    }

    #[test]
    fn replaced_files_give_way_only_to_a_successor_without_room() {
        assert!(keeps_replaced_files(100, None) && keeps_replaced_files(100, Some(200)));
        assert!(!keeps_replaced_files(100, Some(199)));
    }
}
