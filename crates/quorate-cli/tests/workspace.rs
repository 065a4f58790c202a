//! The closing note of plain `cargo test` in the repository's root, which tests only this package:
//! the root's default member is the program, so that `cargo run` there starts it.

#![allow(clippy::print_stdout, reason = "it is here to say something")]

/// Set by `cargo xtask test`.
const PACKAGES: &str = "QUORATE_TEST_PACKAGES";

fn main() {
    let is_listing = std::env::args().any(|argument| argument == "--list");
    if !is_listing && std::env::var_os(PACKAGES).is_none() {
        println!(
            "\nnote: these were the tests of the program; `cargo xtask test` runs all of the workspace\n"
        );
    }
}
