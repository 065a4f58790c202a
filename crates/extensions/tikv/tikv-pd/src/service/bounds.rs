//! Two views of the regions' bounds, so that raw keys of API V1 split anywhere.
//!
//! Raw clients of API V1 compare their keys with the bounds as they are. All other clients decode
//! the bounds, and fail on a plain one. They are shown it rounded up to the next encoded key, which
//! divides their keys in the same place, and are not shown the regions that can hold none of them.
//!
//! A lookup does not name its kind of client, so the view follows from what the connection has sent.
//! Safety does not rest on that: the peers of a rounded region are marked, requests repeat their
//! peer, and a store refuses a raw request with the mark.
//!
//! No view suits a connection that both kinds share, so one that is noticed stops the scheduler
//! from making plain bounds. That concerns all tenants, so the connection of a user whose roles are
//! enforced is only reported.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_rpc::{ClientConnection, admission::ClientId};
use quorate_tikv_proto::{EXACT_BOUNDS_SENDER, metapb, pdpb::RequestHeader};
use quorate_tikv_region::{RegionId, ReplicaId};
use quorate_tikv_txn::memcomparable;

use crate::{
    StoreAccess,
    agent::{Core, Lookup, Route},
};

/// The bit that marks the peer ids of a region whose bounds were rounded.
pub const ROUNDED_PEER: u64 = 1 << 62;

/// A client of unknown kind that gets the same rounded answer so often, and for so long, is being
/// refused by the store. The Rust client gives up after ten attempts and 1.5 s.
const STUCK_AFTER: (u32, Duration) = (8, Duration::from_millis(900));
/// A longer pause ends a series of repeated lookups.
const REPEAT_PAUSE: Duration = Duration::from_secs(2);
/// The most such series that are followed for one connection.
const REPEATED_LOOKUPS_MAX: usize = 16;

fn is_plain(key: &[u8]) -> bool {
    !key.is_empty() && memcomparable::decode(key).is_none()
}

/// A region's bound for a client that decodes it.
pub fn round_bound(bound: &Bytes) -> Bytes {
    if is_plain(bound) { memcomparable::ceiling(bound).into() } else { bound.clone() }
}

/// Whether no encoded key is in this range.
fn is_raw_only(start: &[u8], end: &[u8]) -> bool {
    (is_plain(start) || is_plain(end)) && !end.is_empty() && *memcomparable::ceiling(start) >= *end
}

/// `region` for a client that decodes bounds; `None` if it can hold none of that client's keys.
pub fn rounded_region(mut region: metapb::Region) -> Option<metapb::Region> {
    let start = &region.start_key;
    let end = &region.end_key;
    if is_raw_only(start, end) {
        return None;
    }
    if is_plain(start) || is_plain(end) {
        (region.start_key, region.end_key) = (round_bound(start), round_bound(end));
        for peer in &mut region.peers {
            peer.id |= ROUNDED_PEER;
        }
    }
    Some(region)
}

impl Route {
    pub(super) fn has_plain_bound(&self) -> bool {
        is_plain(&self.region.start) || is_plain(&self.region.end)
    }

    pub(super) fn is_raw_only(&self) -> bool {
        is_raw_only(&self.region.start, &self.region.end)
    }
}

/// The strongest sign of its kind that a client has given, from weak to strong.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    #[default]
    None,
    /// Most clients that encode keys encode the empty one too.
    EmptyKey,
    /// Raw clients need no timestamps.
    Timestamp,
    PlainKey,
    /// Both of the last two.
    Shared,
}

/// A region, its version and its leader.
type Answer = (RegionId, u64, ReplicaId);

#[derive(Debug)]
struct Repeats {
    count: u32,
    first: Duration,
    last: Duration,
}

/// The view of one connection.
#[derive(Debug, Default)]
pub(crate) struct ClientView {
    evidence: Mutex<Evidence>,
    repeats: Mutex<BTreeMap<Answer, Repeats>>,
    connection: Weak<ClientConnection>,
    /// `None` if the client has all rights.
    access: Option<Arc<dyn StoreAccess>>,
}

impl ClientView {
    pub(crate) fn new(connection: &Arc<ClientConnection>, access: &Arc<dyn StoreAccess>) -> Self {
        let connection = Arc::downgrade(connection);
        Self { connection, access: Some(Arc::clone(access)), ..Self::default() }
    }

    /// Whether the client's behaviour may change a setting. Its rights are those of this moment,
    /// since `tikv-auth` may have been turned on after it connected.
    fn is_trusted(&self) -> bool {
        let Some(access) = &self.access else { return true };
        let rights = self.connection.upgrade().and_then(|it| access.rights(&it.info).ok());
        rights.is_some_and(|rights| rights.is_none_or(|it| it.grants.is_none()))
    }

    pub(crate) fn note_timestamp(&self, core: &Core) {
        self.note(core, Evidence::Timestamp);
    }

    fn note(&self, core: &Core, new: Evidence) -> Evidence {
        let mut evidence = self.evidence.lock();
        *evidence = match (new.min(*evidence), new.max(*evidence)) {
            (Evidence::Timestamp, Evidence::PlainKey) => {
                if self.is_trusted() {
                    core.note_shared_connection();
                } else {
                    core.note_shared_connection_of_tenant(Weak::clone(&self.connection));
                }
                Evidence::Shared
            }
            (_, stronger) => stronger,
        };
        *evidence
    }

    /// Whether the answer to `lookup`, which has found `routes`, must be rounded.
    pub(super) fn rounds(
        &self,
        core: &Core,
        header: Option<&RequestHeader>,
        lookup: Lookup<'_>,
        routes: &[Route],
    ) -> bool {
        if header.is_some_and(|it| it.sender_id == EXACT_BOUNDS_SENDER) {
            return false;
        }
        let key = match lookup {
            Lookup::Key(key) | Lookup::Before(key) | Lookup::Ranges(&[(key, _), ..], _) => {
                Some(key)
            }
            Lookup::Ranges(..) | Lookup::Id(_) => None,
        };
        let sign = match key {
            Some([]) => Evidence::EmptyKey,
            Some(key) if is_plain(key) => Evidence::PlainKey,
            Some(_) | None => Evidence::None,
        };
        let evidence = self.note(core, sign);
        let Some(Route { region, leader, .. }) = routes.iter().find(|it| it.has_plain_bound())
        else {
            return false;
        };
        match evidence {
            Evidence::EmptyKey | Evidence::PlainKey => false,
            Evidence::Timestamp => true,
            // A raw scan asks for the encoded bounds that it passes. In doubt the answer is exact:
            // a client that decodes it fails, but not every raw one recovers from a rounded one.
            Evidence::Shared => key.zip(routes.first()).is_some_and(|(key, first)| {
                sign == Evidence::None && first.region.start != key && first.region.end != key
            }),
            Evidence::None => !leader.is_some_and(|leader| {
                self.is_stuck((region.id, region.epoch.version, leader), core.now())
            }),
        }
    }

    /// A raw client that has reconnected amid a scan may ask only for an encoded bound.
    fn is_stuck(&self, answer: Answer, now: Duration) -> bool {
        let mut all = self.repeats.lock();
        all.retain(|_, it| now <= it.last + REPEAT_PAUSE);
        if all.len() >= REPEATED_LOOKUPS_MAX && !all.contains_key(&answer) {
            return false;
        }
        let repeats = all.entry(answer).or_insert(Repeats { count: 0, first: now, last: now });
        (repeats.count, repeats.last) = (repeats.count.saturating_add(1), now);
        let is_stuck = repeats.count >= STUCK_AFTER.0 && now >= repeats.first + STUCK_AFTER.1;
        // One exact answer is enough for a raw client, and another kind must not keep getting it.
        if is_stuck {
            all.remove(&answer);
        }
        is_stuck
    }
}

/// The views of the open connections, and of at most as many closed ones.
#[derive(Debug, Default)]
pub(super) struct ClientViews {
    views: BTreeMap<ClientId, Arc<ClientView>>,
    open_at_last_sweep: usize,
}

impl ClientViews {
    pub(super) fn of(
        &mut self,
        connection: &Arc<ClientConnection>,
        access: &Arc<dyn StoreAccess>,
    ) -> Arc<ClientView> {
        if self.views.len() > 2 * self.open_at_last_sweep {
            self.views.retain(|_, view| view.connection.strong_count() > 0);
            self.open_at_last_sweep = self.views.len();
        }
        let new = || Arc::new(ClientView::new(connection, access));
        Arc::clone(self.views.entry(connection.id).or_insert_with(new))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_series_of_one_answer_counts_as_stuck() {
        let view = ClientView::default();
        let ask = |region, ms| {
            view.is_stuck((RegionId(region), 1, ReplicaId(1)), Duration::from_millis(ms))
        };
        assert!(!(0..100).any(|region| (0..100).any(|_| ask(region, 0))));
        assert_eq!(view.repeats.lock().len(), REPEATED_LOOKUPS_MAX);
        assert!(!(1..20).any(|nth| ask(1, nth * 3000)));
        assert!((0..12).filter(|nth| ask(1, 100_000 + nth * 100)).eq([9]));
    }
}
