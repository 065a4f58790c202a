//! The code that the server process (`quorate-daemon`) and the command-line tools (`quorate-ctl`)
//! share.
//!
//! Those two crates do not depend on each other, so they compile in parallel. Code belongs here
//! only if both need it, and gRPC clients and command grammars stay out: both wait for this crate.
//!
//! | Module | Holds |
//! |---|---|
//! | [`configured_member`] | the member that a configuration file describes, for a restore |
//! | [`datadir`] | the layout of a data directory, and the import of etcd's |
//! | [`discovery`], [`dns`] | the client interface of a discovery service; SRV lookups |
//! | [`flags`] | flag values in Go's syntax, and which of them are secret |
//! | [`hangup`] | whether `SIGHUP` may be caught |
//! | [`logging`] | the log in etcd's format |
//! | [`output`], [`terminal`], [`progress`], [`go`], [`help`] | printing |
//! | [`error_code`] | error codes and their pages |

pub mod configured_member;
pub mod datadir;
pub mod discovery;
pub mod dns;
mod error;
pub mod error_code;
pub mod flags;
pub mod go;
pub mod hangup;
pub mod help;
pub mod logging;
pub mod output;
pub mod progress;
pub mod terminal;

pub use error::{CliError, lacks};
