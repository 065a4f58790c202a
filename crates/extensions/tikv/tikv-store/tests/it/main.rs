//! Tests of the store: seeds of the simulator, scripted clusters, and real threads.

#![cfg(test)]

mod brief;
mod congestion;
mod crossings;
mod damage;
mod directories;
mod full_disks;
mod ill_peers;
mod late;
mod limits;
mod packets;
mod pressure;
mod recordings;
mod recovery;
mod rig;
mod scarcity;
mod seeds;
mod threads;
mod upkeep;
mod workers;
