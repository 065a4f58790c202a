//! Resolves a member argument: a hexadecimal id, as in etcdctl, or a name.

use quorate_cli_common::CliError;
use quorate_etcd_proto::etcdserverpb::{Member, MemberListRequest};
use quorate_sorted::SharedSort;

use crate::{
    args::{bad_arguments, no_number},
    client::session::Session,
};

/// Shorter hexadecimal texts, such as `a` or `db1`, are more likely names than ids.
const ID_DIGITS_MIN: usize = 12;

/// Resolves `text` to an id. A full id needs no call, so it works as in etcdctl.
pub(crate) async fn resolve(session: &Session, text: &str) -> Result<u64, CliError> {
    if let Some(id) = hexadecimal(text).filter(|_| text.len() >= ID_DIGITS_MIN) {
        return Ok(id);
    }
    // A stale list could name a member that was replaced since.
    let listed = session.unary(&MemberListRequest { linearizable: true }).await?;
    find(&listed.members, text).map_err(bad_arguments)
}

/// Resolves `text` with a serializable member list, which needs no leader.
pub async fn listed(session: &Session, text: &str) -> Result<u64, CliError> {
    let listed = session.unary(&MemberListRequest { linearizable: false }).await?;
    find_listed(&listed.members, text).map_err(bad_arguments)
}

fn find_listed(members: &[Member], text: &str) -> Result<u64, String> {
    if members.iter().any(|it| means(text, it)) {
        return find(members, text);
    }
    let shown = |it: &Member| match it.name.as_str() {
        "" => format!("{:x}", it.id),
        name => name.escape_debug().to_string(),
    };
    let mut names: Vec<_> = members.iter().map(shown).collect();
    names.shared_sort();
    Err(format!("no member has the name or ID {text:?}: there are {}", names.join(", ")))
}

fn means(text: &str, member: &Member) -> bool {
    Some(member.id) == hexadecimal(text) || (!text.is_empty() && member.name == text)
}

fn hexadecimal(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

fn find(members: &[Member], text: &str) -> Result<u64, String> {
    match members.iter().filter(|it| means(text, it)).collect::<Vec<_>>()[..] {
        [member] => Ok(member.id),
        [] => hexadecimal(text).ok_or_else(|| {
            let why = no_number("ParseUint", text, "a hexadecimal number of 64 bits");
            format!("bad member ID arg ({why}), expecting ID in Hex or the name of a member")
        }),
        ref several => {
            let ids: Vec<_> = several.iter().map(|it| format!("{:016x}", it.id)).collect();
            Err(format!("bad member ID arg: {text:?} can mean {}; give the ID", ids.join(" or ")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_taken_only_if_it_means_one_member() {
        let members = [(1, "db1"), (2, "twin"), (3, "twin"), (4, "1"), (5, "")]
            .map(|(id, name)| Member { id, name: name.into(), ..Member::default() });
        assert_eq!(["db1", "2", "77"].map(|it| find(&members, it)), [Ok(1), Ok(2), Ok(0x77)]);
        for unclear in ["twin", "1"] {
            assert!(find(&members, unclear).unwrap_err().contains("give the ID"));
        }
        assert!(find(&members, "").is_err() && find(&members, "nobody").is_err());
        assert_eq!(find_listed(&members, "db1"), Ok(1));
        let unknown = r#"no member has the name or ID "77": there are 1, 5, db1, twin, twin"#;
        assert_eq!(find_listed(&members, "77").unwrap_err(), unknown);
    }
}
