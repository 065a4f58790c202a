//! The flag of a store that is not a member.

use quorate_cli_common::flags::values::{self, ValueError};

use super::{Flag, used::text};
use crate::flags::settings::Draft;

pub(super) const FLAGS: &[Flag] = &[text(
    "tikv-join",
    "''",
    join,
    "Run a store of regions that is not an etcd member: peer URLs of some members of its cluster.",
)];

impl Draft {
    /// Turns the store on for `--tikv-join`, and refuses the flags that make a member.
    pub(in crate::flags) fn check_join(&mut self) -> Result<(), String> {
        if self.join_urls.is_empty() {
            return Ok(());
        }
        self.tikv.is_enabled = true;
        // Packaged configuration files have this key.
        if !std::mem::take(&mut self.initial_cluster).is_empty() {
            self.warnings.push("--initial-cluster: not used with --tikv-join".to_owned());
        }
        let of_members = [
            ("force-new-cluster", self.forces_new_cluster),
            ("discovery-srv", !self.discovery.domain.is_empty()),
            ("discovery-endpoints", !self.discovery.endpoints.is_empty()),
            ("backup-dir", self.backups.dir.is_some()),
        ];
        match of_members.into_iter().find(|(_, is_given)| *is_given) {
            Some((flag, _)) => Err(format!("--{flag} is for members, and --tikv-join starts none")),
            None => Ok(()),
        }
    }
}

fn join(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.join_urls = if text.is_empty() { Vec::new() } else { values::urls(text)? };
    Ok(())
}
