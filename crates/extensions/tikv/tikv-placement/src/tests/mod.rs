//! Seeded tests of the rules, against models of the stores.

mod clock;
mod copies;
mod load;
mod oracle;
mod plans;
mod regions;
mod scheduler;
mod state;
mod table;
mod world;
mod zones;
