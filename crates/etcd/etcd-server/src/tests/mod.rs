//! A few whole members, driven by hand: what must hold between their sides.

mod auth;
mod backups;
mod callers;
mod directories;
mod features;
mod flight;
mod hand_over;
mod held;
mod install;
mod install_crashes;
mod leases;
mod limits;
mod log_side;
mod members;
mod migration;
mod older_copy;
mod power_cuts;
mod purge;
mod quota;
mod raft_side;
mod releases;
mod start;
mod state_file;
mod trough;
mod upgrade;
mod upkeep;
