//! The watchers of each user. As with leases, a tenant may hold only as many as are still free, so
//! that it never takes the last ones.

use std::collections::BTreeMap;

use parking_lot::Mutex;

#[derive(Debug)]
pub(crate) struct Holdings {
    watchers_max: usize,
    by_user: Mutex<BTreeMap<String, usize>>,
}

impl Holdings {
    pub(super) fn new(watchers_max: usize) -> Self {
        Self { watchers_max, by_user: Mutex::default() }
    }

    /// Records that one stream of `user` has gone from `counted` watchers to `now`.
    pub(crate) fn update(&self, user: &str, counted: &mut usize, now: usize) {
        let before = std::mem::replace(counted, now);
        if before == now || user.is_empty() {
            return;
        }
        let mut by_user = self.by_user.lock();
        let held = by_user.remove(user).unwrap_or(0) + now - before;
        by_user.extend((held > 0).then(|| (user.to_owned(), held)));
    }

    /// Whether `user` has used up its share of a member that has `watchers` in all.
    pub(crate) fn is_at_share(&self, user: &str, watchers: usize) -> bool {
        let free = self.watchers_max.saturating_sub(watchers);
        self.by_user.lock().get(user).is_some_and(|held| *held >= free)
    }
}
