//! `--initial-cluster`, checked against `--name` and `--initial-advertise-peer-urls`. The server
//! and `snapshot restore` must derive the same members from these flags.

use std::collections::BTreeMap;

use super::{peer_urls::are_equivalent, secrets, values};
use crate::output::listed;

/// Peer URLs by member name.
pub type MemberUrls = BTreeMap<String, Vec<String>>;

/// The first members as the member `name` sees them. A data directory that `is_used` stores its
/// own membership, so the flags need not agree then.
pub fn checked(
    name: &str,
    advertised: &[String],
    initial_cluster: &MemberUrls,
    is_used: bool,
) -> Result<MemberUrls, String> {
    let alone = || BTreeMap::from([(name.to_owned(), advertised.to_vec())]);
    if initial_cluster.is_empty() {
        return Ok(alone());
    }
    let Some(own) = initial_cluster.get(name) else {
        return if is_used {
            Ok(alone())
        } else {
            Err(format!(
                "couldn't find local name {name:?} in the initial cluster configuration: --name must be one of --initial-cluster's: {}",
                listed(initial_cluster.keys())
            ))
        };
    };
    if !is_used && !quorate_etcd_disk::identity::same_urls(own, advertised, are_equivalent) {
        return Err(format!(
            "--initial-cluster has {} for {name}, but --initial-advertise-peer-urls is {}: they must be the same, or resolve to the same addresses",
            listed(own),
            listed(advertised)
        ));
    }
    Ok(initial_cluster.clone())
}

/// The members of a new cluster, from `--name`, `--initial-advertise-peer-urls` and
/// `--initial-cluster`.
///
/// # Errors
/// The flags are invalid; the message is the server's.
pub fn first_members(name: &str, own: &str, all: Option<&str>) -> Result<MemberUrls, String> {
    let own = values::urls(own).map_err(|problem| {
        let own = secrets::quoted("", own);
        format!("invalid value {own} for --initial-advertise-peer-urls: {problem}")
    })?;
    let read = |all| {
        values::cluster(all).map_err(|problem| {
            format!("invalid value {} for --initial-cluster: {problem}", secrets::quoted("", all))
        })
    };
    let initial_cluster = all.map(read).transpose()?.unwrap_or_default();
    checked(name, &own, &initial_cluster, false)
}
