//! Reads a topology file, for `demo` and `ctl place`.

use std::{fs::File, io::Read, path::Path};

use anyhow::Context;
use quorate_advice::locality::{TOPOLOGY_BYTES_MAX, Topology};

/// Reads and checks the file.
///
/// # Errors
/// The file is unreadable or invalid. The error names it, and the line if it could be read.
pub fn read(path: &Path) -> anyhow::Result<Topology> {
    let mut bytes = Vec::new();
    let name = || format!("topology {}", path.display());
    let file = File::open(path).with_context(name)?;
    file.take(TOPOLOGY_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).with_context(name)?;
    // The parser refuses a file that is too large.
    if bytes.len() <= TOPOLOGY_BYTES_MAX {
        bytes = quorate_text::decode(&bytes).with_context(name)?.into();
    }
    Topology::parse(&bytes).with_context(name)
}
