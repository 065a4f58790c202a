//! The tools of the Byzantine-safe mode: signed requests, `auth require-signatures` and
//! `revoke-key`, `get --verify`, the members' settings, and their directories in restores and
//! exports.

mod auth;
pub mod directory;
mod settings;
mod signed;
mod verified;

use quorate_ctl::{
    Extension,
    extension::{BftDirectories, CtlVerbs, Hook, MemberSettings, Place},
};

/// The mode's verbs of `ctl auth`, and its hooks.
pub static EXTENSION: Extension = Extension {
    verbs: &[CtlVerbs::of::<auth::AuthVerb>(Place::Below("auth"), |line| {
        line.run(|session, verb| Box::pin(auth::run(session, verb)))
    })],
    hooks: &[
        Hook::Signer(signed::open),
        Hook::VerifiedRange(|session, request| Box::pin(verified::range(session, request))),
        Hook::MemberSettings(MemberSettings {
            warn_of_differences: |session| {
                Box::pin(async {
                    settings::warn_of_differences(session).await;
                    Ok(())
                })
            },
            change: |session, flag, text, is_forced| {
                Box::pin(settings::change(session, flag, text, is_forced))
            },
            raise_level: |session, level| Box::pin(auth::raise_level(session, level)),
        }),
        Hook::BftDirectories(BftDirectories {
            restore: directory::restore,
            export: directory::export,
        }),
    ],
    ..Extension::EMPTY
};
