//! Agents on real stores, with disks in memory and a network and clocks that the test drives.

mod agent;
mod bounds;
mod cluster;
mod duties;
mod newer_calls;
mod plans;
mod recovery;
mod service;
mod tenants;
mod tools;
