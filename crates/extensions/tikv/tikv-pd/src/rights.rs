//! What one client may do on TiKV's and PD's APIs, and the port through which the services ask.

use std::{collections::BTreeSet, fmt::Debug, ops::ControlFlow, sync::Arc};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_rpc::{ClientInfo, Status};
use quorate_sorted::SharedSort;
use quorate_tikv_proto::PERMISSION_DENIED;
use quorate_tikv_txn::memcomparable;

use crate::PdAgent;

/// The text that refuses a call above its user's rate.
pub const ABOVE_RATE: &str =
    "this user is above its rate: slow down, or see `quorate ctl quota rate`";

/// The most regions into which a user with a rate may split its keys. Each region takes memory and
/// time on its stores, however little data it has. Regions still split by size beyond this.
const TENANT_REGIONS_MAX: usize = 1_024;
/// The most bytes of a key that a refusal or an audit line shows.
const SHOWN_KEY_BYTES_MAX: usize = 128;

/// The source of clients' rights.
pub trait StoreAccess: Debug + Send + Sync {
    /// The client's rights now; `None` if it has all.
    ///
    /// # Errors
    /// The client is not served.
    fn rights(&self, client: &ClientInfo) -> Result<Option<Arc<ClientRights>>, Status>;

    /// Whether the client is a member of the cluster, which has all rights whatever its name. It
    /// may ask the members, so only a call that would be refused waits for it.
    fn is_member<'a>(&'a self, client: &'a ClientInfo) -> BoxFuture<'a, bool>;
}

/// A user's rate.
pub trait RateLimit: Debug + Send + Sync {
    /// Counts a request, with its bytes if it stores data. Returns whether it is within the rate.
    fn admit(&self, written_bytes: Option<u64>) -> bool;

    /// The same for the bytes of a request that enters the log and stores no data.
    fn admit_logged(&self, bytes: u64) -> bool;

    /// The same for work of placement that is worth this many requests. It has an allowance of its
    /// own, so a large split never shuts out the user's reads and writes.
    fn admit_placement(&self, requests: u64) -> bool;
}

/// A kind of access to keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyRight {
    /// Reading them.
    Read,
    /// Changing, locking or deleting them.
    Write,
}

/// Work that concerns all tenants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// Reading the load, the plans and the lists of regions.
    Monitoring,
    /// Collecting garbage, and splitting or scattering any region.
    Maintenance,
    /// Reading every key and the feed of changes, and holding the safe points of backups.
    Backup,
}

/// Ranges of keys, ascending and apart. An empty end is no end.
#[derive(Debug, Default)]
pub struct KeyRanges(Vec<(Bytes, Bytes)>);

impl FromIterator<(Bytes, Bytes)> for KeyRanges {
    fn from_iter<I: IntoIterator<Item = (Bytes, Bytes)>>(ranges: I) -> Self {
        let mut ranges = Vec::from_iter(ranges);
        ranges.shared_sort();
        let mut merged = Vec::<(Bytes, Bytes)>::new();
        for (start, end) in ranges {
            match merged.last_mut() {
                Some((_, last)) if last.is_empty() => break,
                Some((_, last)) if start <= *last => {
                    if end.is_empty() || end > *last {
                        *last = end;
                    }
                }
                Some(_) | None => merged.push((start, end)),
            }
        }
        Self(merged)
    }
}

impl KeyRanges {
    /// The end of the range that has `key`.
    fn end_behind(&self, key: &[u8]) -> Option<&[u8]> {
        let behind = self.0.partition_point(|(start, _)| **start <= *key);
        let (_, end) = self.0.get(behind.checked_sub(1)?)?;
        (end.is_empty() || *key < **end).then_some(end)
    }
}

/// The keys that one role permits, as clients send them.
#[derive(Debug, Default)]
pub struct RoleGrants {
    /// For [`KeyRight::Read`].
    pub readable: KeyRanges,
    /// For [`KeyRight::Write`].
    pub writable: KeyRanges,
}

/// The rights of a client that is neither root nor a member.
#[derive(Debug, Default)]
pub struct ClientRights {
    /// The grants of its roles; `None` if it may read and write all keys.
    pub grants: Option<Vec<Arc<RoleGrants>>>,
    /// The work for all tenants that it may do.
    pub duties: Vec<Duty>,
    /// Its rate, if it has one.
    pub rate: Option<Box<dyn RateLimit>>,
}

impl ClientRights {
    /// Whether it may do this work.
    pub fn has(&self, duty: Duty) -> bool {
        self.duties.contains(&duty)
    }

    /// Requires a duty.
    ///
    /// # Errors
    /// The refusal's text.
    pub fn require(&self, duty: Duty) -> Result<(), String> {
        let role = match duty {
            Duty::Monitoring => "builtin:monitoring",
            Duty::Maintenance => "builtin:maintenance",
            Duty::Backup => "builtin:backup",
        };
        if self.has(duty) {
            return Ok(());
        }
        Err(format!(
            "{PERMISSION_DENIED}: this concerns all tenants, so the user that the certificate \
             names needs `quorate ctl user grant-role USER {role}`"
        ))
    }

    /// Whether it has `right` for this key.
    pub fn covers_key(&self, right: KeyRight, key: &[u8]) -> bool {
        self.reach(right, key).is_some()
    }

    /// Whether it has `right` from `start` up to `end`, which is empty for no bound. Several roles
    /// may cover the range together. A range that ends before it begins has no keys.
    pub fn covers(&self, right: KeyRight, start: &[u8], end: &[u8]) -> bool {
        let mut next = start;
        while end.is_empty() || next < end {
            match self.reach(right, next) {
                None => return false,
                Some([]) => break,
                Some(behind) => next = behind,
            }
        }
        true
    }

    /// Whether it may make or move a region with this bound, which is a plain or an encoded key.
    pub fn owns_bound(&self, bound: &[u8]) -> bool {
        let is_own = |key: &[u8]| self.covers_key(KeyRight::Write, key);
        self.has(Duty::Maintenance)
            || is_own(bound)
            || memcomparable::decode(bound).is_some_and(|key| is_own(&key))
    }

    /// Counts work of placement, such as new regions, against its rate.
    ///
    /// # Errors
    /// The refusal's text.
    pub fn charge_placement(&self, requests: usize) -> Result<(), String> {
        let is_refused = |rate: &dyn RateLimit| !rate.admit_placement(requests as u64);
        if requests > 0 && self.rate.as_deref().is_some_and(is_refused) {
            return Err(ABOVE_RATE.to_owned());
        }
        Ok(())
    }

    /// Requires the right to split at these bounds, and room for the new regions.
    ///
    /// # Errors
    /// The refusal's text.
    pub fn require_split(&self, agent: &PdAgent, bounds: &[Bytes]) -> Result<(), String> {
        if let Some(bound) = bounds.iter().find(|bound| !self.owns_bound(bound)) {
            let key = memcomparable::decode(bound).map_or_else(|| bound.clone(), Bytes::from);
            return Err(key_refusal(KeyRight::Write, &shown_key(&key)));
        }
        if self.rate.is_none() || self.has(Duty::Maintenance) {
            return Ok(());
        }
        let mut own: BTreeSet<_> = bounds.iter().cloned().collect();
        agent.walk_regions(&[], |found| {
            own.extend(Some(found.region.start.clone()).filter(|start| self.owns_bound(start)));
            ControlFlow::Continue(())
        });
        if own.len() > TENANT_REGIONS_MAX {
            return Err(format!(
                "{PERMISSION_DENIED}: a user with a rate may split its keys into at most \
                 {TENANT_REGIONS_MAX} regions: leave the splits to the cluster, or run `quorate ctl \
                 region split` as root"
            ));
        }
        Ok(())
    }

    /// The end of some permitted range that has `key`.
    fn reach(&self, right: KeyRight, key: &[u8]) -> Option<&[u8]> {
        let reads_all = right == KeyRight::Read && self.has(Duty::Backup);
        let Some(grants) = self.grants.as_ref().filter(|_| !reads_all) else { return Some(&[]) };
        grants.iter().find_map(|role| match right {
            KeyRight::Read => role.readable.end_behind(key),
            KeyRight::Write => role.writable.end_behind(key),
        })
    }
}

/// A key in quotes, cut to a length that fits a line.
pub fn shown_key(key: &[u8]) -> String {
    format!("\"{}\"", key.get(..SHOWN_KEY_BYTES_MAX).unwrap_or(key).escape_ascii())
}

/// The text that refuses an access to `keys`.
pub fn key_refusal(right: KeyRight, keys: &str) -> String {
    let verb = if right == KeyRight::Read { "read" } else { "write" };
    format!(
        "{PERMISSION_DENIED}: this user may not {verb} {keys}: stay within its grants, or run \
         `quorate ctl role grant-permission --tikv ROLE {verb} KEY END`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(roles: &[&[(&'static str, &'static str)]]) -> ClientRights {
        let role = |ranges: &&[(&'static str, &'static str)]| {
            let readable = ranges.iter().map(|&(start, end)| (start.into(), end.into())).collect();
            Arc::new(RoleGrants { readable, ..RoleGrants::default() })
        };
        ClientRights { grants: Some(roles.iter().map(role).collect()), ..ClientRights::default() }
    }

    #[test]
    fn roles_cover_a_range_together_and_no_gap() {
        let rights = reader(&[&[("c", "d"), ("b", "e"), ("x", ""), ("y", "z")], &[("e", "g")]]);
        let reads = |(start, end): (&str, &str)| {
            rights.covers(KeyRight::Read, start.as_bytes(), end.as_bytes())
        };
        assert_eq!([("b", "g"), ("x", ""), ("z", "zz"), ("q", "q")].map(reads), [true; 4]);
        assert_eq!([("b", "g\0"), ("a", "c"), ("b", ""), ("", "")].map(reads), [false; 4]);
        let keys =
            ["a", "b", "f", "g"].map(|key| rights.covers_key(KeyRight::Read, key.as_bytes()));
        assert_eq!(keys, [false, true, true, false]);
        assert!(!rights.covers_key(KeyRight::Write, b"b"));
    }

    #[test]
    fn long_key_is_cut_in_a_refusal() {
        assert_eq!(shown_key(&[b'k'; 2 * SHOWN_KEY_BYTES_MAX]).len(), SHOWN_KEY_BYTES_MAX + 2);
    }

    #[test]
    fn backup_reads_all_keys_and_writes_none() {
        let rights = ClientRights { duties: vec![Duty::Backup], ..reader(&[]) };
        assert!(rights.covers(KeyRight::Read, b"", b"") && !rights.owns_bound(b"a"));
    }
}
