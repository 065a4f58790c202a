//! Stores that are not members. Such a store is never retired for its directory's sake: another
//! directory at its address is another store, and its own may come back at any time.

use quorate_etcd_kv::{JOINED_STORES_MAX, JoinedStore, StoreChange, StoreStart, StoreTable};
use quorate_tikv_region::StoreId;

use crate::{FoundStore, StoreClaim};

/// A joined store's description of itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct JoinRequest<'a> {
    /// The id of its data directory.
    pub directory: u64,
    /// The nonce of the table that gave it its id.
    pub nonce: u64,
    /// Its id; 0 while it has none.
    pub store: u32,
    /// The store's peer URL.
    pub peer_url: &'a str,
    /// Its process has had no answer yet. Only then may it change the store's URL.
    pub is_starting: bool,
    /// Its files are complete.
    pub is_created: bool,
    /// The number that its process has given this start; 0 if none.
    pub start: u64,
}

/// A member's decision on a [`JoinRequest`].
#[derive(Debug, PartialEq, Eq)]
pub enum JoinDecision {
    /// Change the table, and decide again.
    Change(StoreChange),
    /// Send the cluster's state to the store.
    Admit,
    /// End the store's process, for this reason.
    Refuse(String),
    /// The store belongs to another cluster.
    Foreign,
    /// The store has left the table.
    Retired,
}

/// A member's decision, from a table that is not older than the request.
pub fn decide_join(table: &StoreTable, request: &JoinRequest<'_>) -> JoinDecision {
    let JoinRequest { directory, store, peer_url, .. } = *request;
    if store != 0 && (request.nonce != table.nonce || store > table.last_id) {
        return JoinDecision::Foreign;
    }
    let join = StoreChange::Join(JoinedStore { id: 0, directory, peer_url: peer_url.to_owned() });
    let refusal = match table.of_directory(directory) {
        None if store != 0 && table.store(store).is_none() => return JoinDecision::Retired,
        known if store != 0 && known.is_none_or(|known| known.id != store) => {
            format!("store {store} belongs to another data directory")
        }
        None if table.joined.len() >= JOINED_STORES_MAX => {
            format!("the cluster has {JOINED_STORES_MAX} joined stores, which is the limit")
        }
        None if !StoreId(table.last_id.saturating_add(1)).is_valid() => {
            "the cluster has used up its store ids".to_owned()
        }
        None => return JoinDecision::Change(join),
        Some(known) if known.peer_url != peer_url => {
            if request.is_starting {
                return JoinDecision::Change(join);
            }
            let JoinedStore { id, peer_url, .. } = known;
            format!("store {id} was started at {peer_url}, from a copy of its files")
        }
        Some(_) if request.is_created && table.store(store).is_some_and(|it| !it.is_created) => {
            return JoinDecision::Change(StoreChange::Created(store));
        }
        Some(_) if store != 0 && request.start > table.last_start(store) => {
            let start = StoreStart { store, number: request.start };
            return JoinDecision::Change(StoreChange::Started(start));
        }
        Some(_) => return JoinDecision::Admit,
    };
    JoinDecision::Refuse(refusal)
}

/// A joined store's action on its directory, once a member has admitted it.
#[derive(Debug, PartialEq, Eq)]
pub enum JoinedStart {
    /// Claim the directory, and make the files. This is its first start.
    Create,
    /// Open the files, and give the start this number.
    Open(u64),
    /// End, since the store has run and its files are not here.
    Missing,
    /// End, since the store has run from newer files.
    OldCopy,
}

/// The start of the joined store that the table knows as `claim`.
pub fn joined_start(
    table: &StoreTable,
    claim: StoreClaim,
    found: Option<FoundStore>,
) -> JoinedStart {
    match found {
        None if table.store(claim.store).is_some_and(|row| row.is_created) => JoinedStart::Missing,
        None => JoinedStart::Create,
        Some(found) if found.is_old_copy(table) => JoinedStart::OldCopy,
        Some(found) => JoinedStart::Open(found.next_start(table)),
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_kv::StoreRow;

    use super::{JoinDecision::*, *};

    const URL: &str = "http://a:1";

    /// Directory 20 has store 2, and store 3 is retired.
    fn table() -> StoreTable {
        let row = |id, member| StoreRow { id, member, is_created: member != 0 };
        StoreTable {
            nonce: 6,
            last_id: 3,
            stores: vec![row(1, 10), row(2, 0)],
            joined: vec![JoinedStore { id: 2, directory: 20, peer_url: URL.into() }],
            ..StoreTable::default()
        }
    }

    fn request(directory: u64, store: u32) -> JoinRequest<'static> {
        JoinRequest { directory, nonce: 6, store, peer_url: URL, ..JoinRequest::default() }
    }

    fn is_refused(table: &StoreTable, request: &JoinRequest<'_>, words: &str) -> bool {
        matches!(decide_join(table, request), Refuse(reason) if reason.contains(words))
    }

    #[test]
    fn store_joins_once_and_moves_only_at_its_start() {
        let joins = |it| matches!(decide_join(&table(), &it), Change(StoreChange::Join(_)));
        assert!(joins(request(21, 0)));
        assert_eq!(decide_join(&table(), &request(20, 0)), Admit);
        let created = JoinRequest { is_created: true, ..request(20, 2) };
        assert_eq!(decide_join(&table(), &created), Change(StoreChange::Created(2)));
        let moved = JoinRequest { peer_url: "http://b:1", ..request(20, 2) };
        assert!(is_refused(&table(), &moved, "from a copy"));
        assert!(joins(JoinRequest { is_starting: true, ..moved }));
    }

    #[test]
    fn retired_and_foreign_stores_are_refused() {
        assert_eq!(decide_join(&table(), &request(30, 3)), Retired);
        assert!(is_refused(&table(), &request(20, 1), "another data directory"));
        assert!(is_refused(&table(), &request(21, 2), "another data directory"));
        for foreign in [JoinRequest { nonce: 7, ..request(20, 2) }, request(20, 4)] {
            assert_eq!(decide_join(&table(), &foreign), Foreign);
        }
    }

    #[test]
    fn joining_is_limited() {
        let full =
            StoreTable { joined: vec![JoinedStore::default(); JOINED_STORES_MAX], ..table() };
        assert!(is_refused(&full, &request(21, 0), "the limit"));
        assert!(is_refused(&StoreTable { last_id: u32::MAX, ..table() }, &request(21, 0), "ids"));
    }

    #[test]
    fn joined_store_opens_only_its_newest_files() {
        let mut table = table();
        let claim = StoreClaim { nonce: 6, store: 2 };
        assert_eq!(joined_start(&table, claim, None), JoinedStart::Create);
        table.stores[1].is_created = true;
        assert_eq!(joined_start(&table, claim, None), JoinedStart::Missing);
        let started = StoreStart { store: 2, number: 2 };
        let decision = decide_join(&table, &JoinRequest { start: 2, ..request(20, 2) });
        assert_eq!(decision, Change(StoreChange::Started(started)));
        table.starts.push(started);
        let found = |start| Some(FoundStore { claim, start, is_forced: false });
        assert_eq!(joined_start(&table, claim, found(1)), JoinedStart::OldCopy);
        assert_eq!(joined_start(&table, claim, found(2)), JoinedStart::Open(3));
    }
}
