//! The warnings about described users that can stop or read each other.

use std::path::Path;

use quorate_cli_common::flags::sizes;
use quorate_description::{Access, Limits, resulting_setup};
use quorate_etcd_isolation::{Setup, judge};
use quorate_etcd_kv::QUOTA_SETTING;

use super::{Act, Configuration, Mode, steps::Situation};

/// Judges the cluster that the steps leave. Of the users that no description names, only the doctor
/// knows the grants.
pub(super) fn warnings(directory: &Path, situation: &Situation<'_>) -> Vec<String> {
    let Situation { next, act, seen, declared, is_drill, .. } = *situation;
    if *act != Act::Update || is_drill {
        return Vec::new();
    }
    let new = Access { limits: Some(Limits::default()), ..Access::default() };
    let access = seen.cluster.as_ref().map_or(&new, |cluster| &cluster.access);
    // A refusal has ended this run already.
    let Ok(setup) = resulting_setup(declared, access) else { return Vec::new() };
    let configured = next.wanted.hosts.iter().filter_map(|host| quota_bytes(directory, &host.name));
    let in_force = seen.cluster.as_ref().and_then(|cluster| cluster.quota_bytes);
    let setup = Setup {
        database_bytes_max: in_force.or_else(|| configured.min()).filter(|bytes| *bytes > 0),
        serves_tikv: next.wanted.mode == Mode::Tikv,
        ..setup
    };
    judge(&setup).into_iter().map(|it| format!("{} {}", it.what, it.remedy)).collect()
}

/// The cluster's quota in a host's file.
fn quota_bytes(directory: &Path, host: &str) -> Option<u64> {
    let file = Configuration::read(&directory.join("hosts").join(host).join("quorate.yaml"));
    sizes::bytes(&file.ok()?.setting(QUOTA_SETTING).ok()??).ok()
}
