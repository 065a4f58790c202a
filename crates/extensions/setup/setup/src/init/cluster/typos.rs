//! Entries of a description that are valid, but look mistyped.
//!
//! A prefix such as `/tenant=red/` may be meant, so these entries get a warning. Only one that has
//! swallowed an existing user is refused, because the steps would take that user's rights away.

use std::net::IpAddr;

use super::description::{Description, User};

const COMMA: &str = "separate users with a plain comma, as in a=/a/,b=/b/";

/// The warnings about the entries of `wanted`. The users in `known` have had theirs.
pub(super) fn warnings(wanted: &Description, known: &[User]) -> Vec<String> {
    let users = wanted.users.iter().filter(|it| !known.contains(it)).filter_map(|user| {
        let unusual = unusual_character(user)?;
        Some(format!(
            "the user {:?} has {unusual:?}, which is taken as it is. If you meant more, {COMMA}",
            user.text()
        ))
    });
    let hosts = wanted.shared_hosts.iter().filter(|it| is_malformed_address(it)).map(|host| {
        format!("shared-hosts: {host:?} is no IP address, so the certificates have it as a name")
    });
    users.chain(hosts).collect()
}

/// Refuses a new entry that is a user of `known` and another user, without the comma between them.
pub(super) fn check_commas(wanted: &[User], known: &[User]) -> Result<(), String> {
    let is_separator =
        |c: char| c.is_whitespace() || ",;|".contains(c) || !(c.is_ascii() || c.is_alphanumeric());
    let dropped: Vec<_> = known.iter().filter(|it| !wanted.contains(it)).map(User::text).collect();
    for entry in wanted.iter().filter(|it| !known.contains(it)).map(User::text) {
        if let Some(user) = dropped.iter().find(|it| entry.split(is_separator).any(|p| p == *it)) {
            return Err(format!(
                "the entry {entry:?} contains the user {user:?}, which would lose rights: {COMMA}"
            ));
        }
    }
    Ok(())
}

/// A character that suggests two entries which have run together, or a pattern.
fn unusual_character(user: &User) -> Option<char> {
    let fits_name = |c: char| c.is_alphanumeric() || "._-@:+".contains(c);
    let fits_prefix =
        |c: char| c.is_alphanumeric() || (c.is_ascii_graphic() && !"=,;|*'\"".contains(c));
    let in_prefix = user.prefix.iter().flat_map(|it| it.chars()).find(|c| !fits_prefix(*c));
    user.name.chars().find(|c| !fits_name(*c)).or(in_prefix)
}

fn is_malformed_address(host: &str) -> bool {
    host.chars().all(|c| c.is_ascii_digit() || "*.".contains(c)) && host.parse::<IpAddr>().is_err()
}
