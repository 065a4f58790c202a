//! The protections that a process's flags or its backup ask for, beside those that hold.

use std::collections::BTreeMap;

use quorate_cli_common::flags::values;
use quorate_duties::{HealthFinding, Severity::Warning, codes::process::PROTECTION_OFF};
use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::Reader;
use quorate_raft::NodeId;

use crate::{
    consensus::ConsensusMode,
    flags::{
        Settings,
        table::{self, Flag, Kind},
    },
};

/// The flags in which this process should equal the others.
pub(super) fn uniform_flags(settings: &Settings) -> BTreeMap<String, String> {
    let is_member = settings.join_urls.is_empty();
    let mut flags = BTreeMap::new();
    for setting in &settings.effective {
        if let Some(flag) = table::find(setting.name).filter(|it| it.is_uniform(is_member)) {
            flags.insert(flag.name.to_owned(), comparable(flag, setting.value.as_deref()));
        }
    }
    if is_member {
        let server = &settings.server;
        flags.insert("max-request-bytes".to_owned(), server.max_request_bytes.to_string());
        flags.insert("max-txn-ops".to_owned(), server.max_txn_ops.to_string());
        flags.insert("protect-retention".to_owned(), server.protects_retention.to_string());
    }
    flags
}

/// A value in one spelling. Paths and names differ between hosts, and any user may read the report,
/// so it only says whether they are set.
fn comparable(flag: &Flag, value: Option<&str>) -> String {
    let Some(value) = value else { return "set".to_owned() };
    let default = flag.default.trim_matches('\'');
    match flag.kind {
        Kind::Bool => (values::boolean(value) == Ok(true)).to_string(),
        Kind::Duration => format!("{:?}", values::duration(value).unwrap_or_default()),
        Kind::Text if matches!(default, "" | "*") => {
            if value.is_empty() || value == default { "not set" } else { "set" }.to_owned()
        }
        Kind::Text => value.to_owned(),
    }
}

/// The protections of a restored backup that only another mode of consensus enforces.
pub(super) fn of_other_modes(state: &Reader, mode: ConsensusMode) -> Vec<HealthFinding> {
    let has_registry = state.inherited_registry().is_ok_and(|it| it.is_some());
    // The key registry is one row, and every other is of the Byzantine-safe mode.
    let rows = state.protections().unwrap_or_default();
    let has_others = rows.keys().any(|key| !key.starts_with(b"protection/meta/"));
    let inherited = [
        (has_registry, ConsensusMode::Accountable, "accountable", "signed or certified commits"),
        (has_others, ConsensusMode::Bft, "bft", "required signatures or revoked keys"),
    ];
    let idle = inherited.into_iter().filter(|it| it.0 && it.1 != mode);
    idle.map(|(_, _, name, protections)| {
        let what = format!(
            "The cluster was restored from a backup with {protections}, which only --consensus \
             {name} enforces."
        );
        PROTECTION_OFF.finding(Warning, what).with_remedy(format!(
            "Save a backup, and restore it for --consensus {name}, or else with --drop-protections."
        ))
    })
    .collect()
}

/// The finding of a member with `--initial-auth` that serves without authentication.
pub(super) fn of_initial_auth(backend: &impl Backend) -> Option<HealthFinding> {
    let serves =
        backend.catching_up().is_none() && !NodeId(backend.identity().member_id).is_witness();
    (serves && !backend.reader().auth().is_enabled()).then(|| {
        PROTECTION_OFF
            .finding(Warning, "Authentication is off in spite of --initial-auth.")
            .with_remedy("Run `quorate ctl auth enable`, or remove the flag.")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_compared_without_spellings_and_paths() {
        for (name, value, expected) in [
            ("client-cert-auth", "1", "true"),
            ("client-crl-file", "/etc/m1.crl", "set"),
            ("cors", "*", "set"),
            ("host-whitelist", "*", "not set"),
            ("host-whitelist", "", "not set"),
            ("tls-min-version", "TLS1.3", "TLS1.3"),
        ] {
            assert_eq!(comparable(table::find(name).unwrap(), Some(value)), expected);
        }
    }
}
