//! This package exists for its manifest. Cargo demands a target, and nothing builds this one.

fn main() {}
