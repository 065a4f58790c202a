//! The program's version, for users and for programs that expect etcd.

use std::{fs::File, io::Read};

/// The version of this program.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The suffix that marks a test build, which must not hold real data.
#[cfg(feature = "mutants")]
pub(crate) const BUILD: &str = ", breakable: a build for tests, which can break its promises";
/// No suffix for a normal build.
#[cfg(not(feature = "mutants"))]
pub(crate) const BUILD: &str = "";

/// The line that `quorate version` prints.
pub fn own() -> String {
    format!("quorate {VERSION}{BUILD}")
}

/// The four lines of `etcd --version`. Programs parse the first; the others describe this build.
pub(crate) fn as_etcd(reported: &str) -> String {
    let system = std::env::consts::OS;
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!(
        "etcd Version: {reported}\nGit SHA: none\nGo Version: none (quorate {VERSION}, Rust{BUILD})\nGo OS/Arch: {system}/{architecture}"
    )
}

/// Linkers put notes into the first page of a program, so that core dumps have them.
const FIRST_PAGE_BYTES: u64 = 4096;

/// The version, and the first eight digits of the linker's build id if there is one:
/// `0.6.0+3fa9c2d1`.
pub(crate) fn build() -> String {
    let mut page = Vec::new();
    let read = File::open("/proc/self/exe")
        .and_then(|file| file.take(FIRST_PAGE_BYTES).read_to_end(&mut page));
    let id = read.ok().and_then(|_| build_id(&page));
    id.map_or_else(|| VERSION.to_owned(), |id| format!("{VERSION}+{id:08x}"))
}

/// The first bytes of the ELF note with type `NT_GNU_BUILD_ID` and owner `GNU`. Source: elf(5).
fn build_id(page: &[u8]) -> Option<u32> {
    let mark = [3_u32.to_ne_bytes(), *b"GNU\0"];
    let (words, _) = page.as_chunks();
    words
        .windows(3)
        .find_map(|note| note.strip_prefix(&mark)?.first().copied())
        .map(u32::from_be_bytes)
}
