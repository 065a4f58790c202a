//! Seeded tests of the rules, against models of the stores.

mod oracle;
mod regions;
mod scheduler;
mod state;
mod table;
