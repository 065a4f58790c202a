//! Reads a configuration file for a restore.
//!
//! The checks of a start are left out. They open certificates and keys, which a new host may get
//! only after its data, and they depend on what the data directory holds.

use std::{collections::BTreeMap, path::Path};

use quorate_cli_common::configured_member::ConfiguredMember;
use quorate_keys::pki::certified_hosts;

use super::{apply_file, command_line::Given, settings::Draft};

/// The member that a server with this `--config-file` would be.
///
/// # Errors
/// The server's message for an invalid file; or the file is that of a joined store.
pub fn configured_member(path: &Path) -> Result<ConfiguredMember, String> {
    let mut draft = Draft::default();
    apply_file(&mut draft, path, &Given::default(), &BTreeMap::new())?;
    if !draft.join_urls.is_empty() {
        return Err(format!(
            "{} is of a joined store, which is not restored: restore the members, and start the \
             store with an empty directory",
            path.display()
        ));
    }
    let discovers = !draft.discovery.domain.is_empty() || !draft.discovery.endpoints.is_empty();
    Ok(ConfiguredMember {
        data_dir: draft.data_dir(),
        wal_dir: draft.upkeep.etcd_wal_dir,
        peer_urls: draft.initial_advertise_peer_urls,
        client_urls: draft.advertise_client_urls,
        initial_cluster: draft.initial_cluster,
        has_joined: draft.existing || discovers,
        initial_cluster_token: draft.initial_cluster_token,
        certified_id: certified_hosts(Path::new(&draft.peer_tls.cert_file))
            .ok()
            .and_then(|it| it.1),
        consensus: draft.consensus.mode.name(),
        has_store: draft.extensions.features().has(quorate_duties::Feature::Regions),
        quota_flag_bytes: Some(u64::try_from(draft.quota_backend_bytes).unwrap_or(u64::MAX))
            .filter(|bytes| *bytes > 0),
        backup_places: draft.extensions.backup_places(),
        name: draft.name,
    })
}
