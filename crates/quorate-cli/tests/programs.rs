//! The programs as users start them: real processes on loopback ports.
//!
//! An extension's tests stand in its folder, and run here because they need the binary.

#[cfg(test)]
#[path = "../../extensions/accountable/accountable-daemon/tests/programs/accountable.rs"]
mod accountable;
#[cfg(test)]
#[path = "../../extensions/accountable/accountable-daemon/tests/programs/accountable_members.rs"]
mod accountable_members;
#[cfg(test)]
#[path = "../../extensions/advice/advice-daemon/tests/programs/advice.rs"]
mod advice;
#[cfg(test)]
#[path = "../../extensions/backups/backups-daemon/tests/programs/backup_save.rs"]
mod backup_save;
#[cfg(test)]
#[path = "../../extensions/bench/bench/tests/programs/bench.rs"]
mod bench;
#[cfg(test)]
#[path = "../../extensions/bft/bft-daemon/tests/programs/bft_recovery.rs"]
mod bft_recovery;
#[cfg(test)]
#[path = "programs/call_rules.rs"]
mod call_rules;
#[cfg(test)]
#[path = "programs/chart.rs"]
mod chart;
#[cfg(test)]
#[path = "programs/clients.rs"]
mod clients;
#[cfg(test)]
#[path = "programs/command_line.rs"]
mod command_line;
#[cfg(test)]
#[path = "programs/ctl.rs"]
mod ctl;
#[cfg(test)]
#[path = "programs/ctl_limits.rs"]
mod ctl_limits;
#[cfg(test)]
#[path = "programs/damaged_files.rs"]
mod damaged_files;
#[cfg(test)]
#[path = "programs/demo.rs"]
mod demo;
#[cfg(test)]
#[path = "programs/disk.rs"]
mod disk;
#[cfg(test)]
#[path = "programs/doctor.rs"]
mod doctor;
#[cfg(test)]
#[path = "programs/erasure.rs"]
mod erasure;
#[cfg(test)]
#[path = "programs/error_codes.rs"]
mod error_codes;
#[cfg(test)]
#[path = "programs/fake_etcd.rs"]
mod fake_etcd;
#[cfg(test)]
#[path = "programs/features.rs"]
mod features;
#[cfg(test)]
#[path = "programs/history.rs"]
mod history;
#[cfg(test)]
#[path = "../../extensions/setup/setup/tests/programs/init.rs"]
mod init;
#[cfg(test)]
#[path = "programs/invariants.rs"]
mod invariants;
#[cfg(test)]
#[path = "../../extensions/tikv/tikv-daemon/tests/programs/joined_stores.rs"]
mod joined_stores;
#[cfg(test)]
#[path = "../../extensions/accountable/accountable-daemon/tests/programs/liar/mod.rs"]
mod liar;
#[cfg(test)]
#[path = "programs/listeners.rs"]
mod listeners;
#[cfg(test)]
#[path = "programs/locks.rs"]
mod locks;
#[cfg(test)]
#[path = "programs/log_lines.rs"]
mod log_lines;
#[cfg(test)]
#[path = "programs/members.rs"]
mod members;
#[cfg(test)]
#[path = "programs/process.rs"]
mod process;
#[cfg(test)]
#[path = "../../extensions/qkd/qkd-daemon/tests/programs/quantum.rs"]
mod quantum;
#[cfg(test)]
#[path = "../../extensions/backups/backups-daemon/tests/programs/region_backup/mod.rs"]
mod region_backup;
#[cfg(test)]
#[path = "programs/release_modes.rs"]
mod release_modes;
#[cfg(test)]
#[path = "programs/releases.rs"]
mod releases;
#[cfg(test)]
#[path = "programs/restore_flags.rs"]
mod restore_flags;
#[cfg(test)]
#[path = "programs/root_password.rs"]
mod root_password;
#[cfg(test)]
#[path = "programs/runbooks.rs"]
mod runbooks;
#[cfg(test)]
#[path = "programs/saved_files.rs"]
mod saved_files;
#[cfg(test)]
#[path = "programs/server.rs"]
mod server;
#[cfg(test)]
#[path = "programs/settings.rs"]
mod settings;
#[cfg(test)]
#[path = "../../extensions/sites/sites-daemon/tests/programs/sites.rs"]
mod sites;
#[cfg(test)]
#[path = "../../extensions/sites/sites-daemon/tests/programs/fleet.rs"]
mod sites_fleet;
#[cfg(test)]
#[path = "../../extensions/stories/stories/tests/programs/stories.rs"]
mod stories;
#[cfg(test)]
#[path = "programs/tenants.rs"]
mod tenants;
#[cfg(test)]
#[path = "programs/terminal.rs"]
mod terminal;
#[cfg(test)]
#[path = "../../extensions/tikv/tikv-daemon/tests/programs/tikv.rs"]
mod tikv;
#[cfg(test)]
#[path = "../../extensions/tikv/tikv-daemon/tests/programs/tikv_gate.rs"]
mod tikv_gate;
#[cfg(test)]
#[path = "../../extensions/backups/backups-daemon/tests/programs/timelines.rs"]
mod timelines;
#[path = "../../extensions/backups/backups-daemon/tests/programs/twins.rs"]
mod twins;
#[cfg(test)]
#[path = "programs/undo.rs"]
mod undo;
#[cfg(test)]
#[path = "programs/undo_api_server.rs"]
mod undo_api_server;
#[cfg(test)]
#[path = "programs/undo_completeness.rs"]
mod undo_completeness;
#[cfg(test)]
#[path = "programs/undo_control_plane.rs"]
mod undo_control_plane;
#[cfg(test)]
#[path = "programs/undo_dependents.rs"]
mod undo_dependents;
#[path = "programs/undo_erasure.rs"]
mod undo_erasure;
#[cfg(test)]
#[path = "programs/watchers.rs"]
mod watchers;
