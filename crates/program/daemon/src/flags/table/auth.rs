//! Flags for authentication tokens and passwords.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc, time::Duration};

use quorate_cli_common::flags::values::{self, ValueError};
use quorate_etcd_api::auth::{AuthSettings, Jwt, PASSWORD_BYTES_MAX};
use quorate_etcd_server::ServerConfig;

use super::{Flag, Modes, Protects, limits, switch, text};
use crate::flags::settings::Draft;

const BCRYPT_COSTS: RangeInclusive<u32> = 4..=31;

pub(super) const FLAGS: &[Flag] = &[
    switch(
        "initial-auth",
        "'false'",
        Modes::MEMBERS,
        Protects::Access,
        |draft, value| values::boolean(value).map(|is_on| draft.has_initial_auth = is_on),
        "In a new or restored cluster, add root without a password and enable authentication and \
         RBAC. Needs --client-cert-auth, since root is identified by its certificate.",
    )
    .per_member()
    .own(),
    switch(
        "initial-tikv-auth",
        "'false'",
        Modes::RAFT,
        Protects::Access,
        |draft, value| values::boolean(value).map(|is_on| draft.has_initial_tikv_auth = is_on),
        "Adds nothing to --initial-auth, which it needs.",
    )
    .per_member()
    .own(),
    text(
        "auth-token",
        "TYPE",
        "'simple'",
        Modes::MEMBERS,
        Protects::Nothing,
        token,
        "The token type: 'simple', or 'jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m'.",
    ),
    text(
        "auth-token-ttl",
        "SECONDS",
        "'300'",
        // This and the cost hold in a joined store, which makes no token and no hash.
        Modes::ALL,
        Protects::Access,
        token_ttl,
        "Time after which an unused simple token expires.",
    ),
    text(
        "bcrypt-cost",
        "N",
        "'10'",
        Modes::ALL,
        Protects::Access,
        bcrypt_cost,
        "The bcrypt cost for hashing new passwords, from 4 to 31.",
    ),
    text(
        "auth-password-min-length",
        "N",
        "'0'",
        Modes::MEMBERS,
        Protects::Access,
        password_min_length,
        "Minimum length of a new password, in characters.",
    )
    .own(),
    text(
        "max-failed-logins",
        "N",
        "no limit",
        Modes::MEMBERS,
        Protects::Access,
        |draft, value| limits::set(&mut draft.limits.failed_logins_max, value),
        "Maximum wrong passwords per minute, for one user from one address.",
    )
    .own(),
    text(
        "max-password-threads",
        "N",
        "half of the cores",
        Modes::MEMBERS,
        Protects::Nothing,
        |draft, value| limits::set(&mut draft.limits.passwords_max, value),
        "Maximum number of passwords hashed concurrently.",
    )
    .own(),
];

/// Refuses `--initial-auth`, or a variable like it, where it would be dropped or would lock
/// everybody out.
pub(in crate::flags) fn check_initial_auth(
    server: &ServerConfig,
    has_initial_tikv_auth: bool,
    mode: Modes,
) -> Result<(), String> {
    if has_initial_tikv_auth && !(server.has_initial_auth && mode == Modes::RAFT) {
        return Err(
            "--initial-tikv-auth needs --initial-auth, at a member with --consensus raft: \
                    add that, or leave it out"
                .to_owned(),
        );
    }
    let variable = server.auth.requirement.as_ref().map(|it| it.variable);
    let Some(name) = server.has_initial_auth.then_some("--initial-auth").or(variable) else {
        return Ok(());
    };
    let has_certificates = server.auth.client_cert_auth && server.requires_client_certs;
    let problem = if mode == Modes::JOINED_STORE {
        "is for members: leave it out at a joined store"
    } else if server.features().has(quorate_duties::Feature::Standby) {
        "is not for a standby, which has its source's users: leave it out"
    } else if server.has_initial_auth && !has_certificates {
        "needs client TLS with --client-cert-auth, since root is known by its certificate"
    } else {
        return Ok(());
    };
    Err(format!("{name} {problem}"))
}

fn token(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    let mut parts = value.split(',');
    draft.auth.jwt = match parts.next() {
        Some("simple" | "") if parts.all(str::is_empty) => None,
        Some("simple") => return Err("simple has no options; see --auth-token-ttl".to_owned()),
        Some("jwt") => Some(Arc::new(jwt(parts)?)),
        _ => return Err("must begin with simple or jwt".to_owned()),
    };
    Ok(())
}

fn jwt<'v>(parts: impl Iterator<Item = &'v str>) -> Result<Jwt, ValueError> {
    let mut options = BTreeMap::new();
    for part in parts {
        let (name, value) =
            part.split_once('=').ok_or_else(|| "an option is not NAME=VALUE".to_owned())?;
        if options.insert(name, value).is_some() {
            return Err("an option is given twice".to_owned());
        }
    }
    let mut file = |name| match options.remove(name) {
        None | Some("") => Ok(Vec::new()),
        // Not the path: a shared secret may stand in its place.
        Some(path) => std::fs::read(path).map_err(|error| format!("the file of {name}: {error}")),
    };
    let public = file("pub-key")?;
    let private = file("priv-key")?;
    let ttl = values::duration(options.remove("ttl").unwrap_or("5m"))?;
    let method = options.remove("sign-method").unwrap_or_default();
    if !options.is_empty() {
        return Err("its only options are sign-method, pub-key, priv-key and ttl".to_owned());
    }
    Jwt::new(method, &public, &private, ttl).map_err(|error| error.to_string())
}

/// A cost below the range only gives a warning, because the default then protects more.
fn bcrypt_cost(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    let cost = values::number(value)?;
    if BCRYPT_COSTS.contains(&cost) {
        draft.auth.bcrypt_cost = cost;
    } else if cost > *BCRYPT_COSTS.end() {
        return Err("not from 4 to 31".to_owned());
    } else {
        let kept = draft.auth.bcrypt_cost;
        draft.warnings.push(format!("--bcrypt-cost {cost} is not from 4 to 31: using {kept}"));
    }
    Ok(())
}

fn token_ttl(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.auth.token_ttl = match values::number(value)? {
        0 => AuthSettings::default().token_ttl,
        seconds => Duration::from_secs(seconds),
    };
    Ok(())
}

fn password_min_length(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    let chars: u8 = values::number(value)?;
    if usize::from(chars) > PASSWORD_BYTES_MAX {
        return Err(format!("above the maximum password length of {PASSWORD_BYTES_MAX}"));
    }
    draft.auth.password_chars_min = chars;
    Ok(())
}
