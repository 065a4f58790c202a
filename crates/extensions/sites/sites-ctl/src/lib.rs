//! The tools of sites: `ctl site` and `ctl device`, the consistency levels of all verbs, and the
//! sites' commands in a stopped member's log.

mod consistency;
pub mod site;

use clap::Subcommand;
use prost::Message;
use quorate_ctl::{
    Extension, Work,
    client::session::Session,
    extension::{Consistency, CtlVerbs, Hook, Place},
};
use quorate_sites::SiteCommand;

/// The sites' verbs of `ctl`, and their hooks.
pub static EXTENSION: Extension = Extension {
    verbs: &[CtlVerbs::of::<Verb>(Place::Before("settings"), |line| line.run(dispatch))],
    hooks: &[
        Hook::Consistency(Consistency {
            parse: consistency::levels,
            add_headers: consistency::add_headers,
            handle_reply: consistency::handle_reply,
        }),
        Hook::SiteRules(quorate_sites::RULES),
        Hook::SiteCommands(describe),
    ],
    ..Extension::EMPTY
};

#[derive(Debug, Subcommand)]
enum Verb {
    /// Manage sites and the prefixes that they own and cache
    #[command(subcommand)]
    Site(site::SiteVerb),
    /// Use a local cache and outbox on a device that is often offline
    Device(site::device::DeviceArgs),
}

fn dispatch(session: &Session, verb: Verb) -> Work<'_> {
    match verb {
        Verb::Site(verb) => Box::pin(site::run(session, verb)),
        Verb::Device(args) => Box::pin(site::device::run(session, args)),
    }
}

fn describe(content: &[u8]) -> Option<String> {
    match SiteCommand::decode(content) {
        Ok(SiteCommand { change, .. }) => change.map(|it| format!("{it:?}")),
        Err(error) => Some(error.to_string()),
    }
}
