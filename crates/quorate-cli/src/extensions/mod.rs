//! The lists of extensions. No other crate knows which ones exist.

mod servers;
pub(crate) mod tools;

/// Installs this build's extensions. It must precede every command.
pub(crate) fn install() {
    servers::install();
    tools::install();
}
