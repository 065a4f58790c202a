//! `role add delete get list grant-permission revoke-permission`.

use std::ffi::{OsStr, OsString};

use bytes::Bytes;
use clap::{Args, Subcommand};
use prost::Message;
use quorate_cli_common::{CliError, terminal};
use quorate_etcd_kv::auth::{ROOT, TikvGrant};
use quorate_etcd_proto::{
    authpb::{Permission, permission::Type},
    etcdserverpb::{
        AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGetResponse,
        AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleListResponse,
        AuthRoleRevokePermissionRequest,
    },
};
use serde::Serialize;

use super::tikv_keys::{self, TikvKeys};
use crate::{
    args::{bad_arguments, bytes, exactly, no_end, prefix_end},
    client::session::Session,
    print::{Answer, Done, Lines, json},
};

/// `role`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum RoleVerb {
    /// Add a role
    Add(NameArgs),
    /// Delete a role
    Delete(NameArgs),
    /// Show a role's permissions
    Get(NameArgs),
    /// List all roles
    List,
    /// Grant a role read or write access to keys
    GrantPermission {
        /// ROLE read|write|readwrite KEY, and optionally a range end
        arguments: Vec<OsString>,
        #[command(flatten)]
        extent: Extent,
        #[command(flatten)]
        tikv: TikvKeys,
    },
    /// Revoke a permission from a role
    RevokePermission {
        /// ROLE KEY, and optionally a range end
        arguments: Vec<OsString>,
        #[command(flatten)]
        extent: Extent,
        #[command(flatten)]
        tikv: TikvKeys,
    },
}

/// One role.
#[derive(Clone, Debug, Args)]
pub(crate) struct NameArgs {
    /// Name of the role
    arguments: Vec<String>,
}

impl NameArgs {
    fn name(self, verb: &str) -> Result<String, CliError> {
        let wrong = format!("role {verb} command requires role name as its argument");
        exactly(self.arguments, &wrong).map(|[name]| name)
    }
}

/// The flags that extend a permission from one key to a range.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Extent {
    /// Apply to all keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// Apply to all keys greater than or equal to this key
    #[arg(long)]
    from_key: bool,
}

impl Extent {
    fn range(self, key: &OsString, rest: &[OsString]) -> Result<(Bytes, Bytes), CliError> {
        // etcdctl ignores the surplus, and reads two words of an unquoted key as a range.
        if rest.len() > 1 && !terminal::stands_in_for_etcd() {
            return Err(bad_arguments("too many arguments: put a key that has spaces in quotes"));
        }
        let key = bytes(key.clone());
        let unexpected =
            |flag| bad_arguments(format!("unexpected endkey argument with {flag} flag"));
        let end = match (rest.first(), self.prefix, self.from_key) {
            (Some(_), true, _) => return Err(unexpected("--prefix")),
            (Some(_), _, true) => return Err(unexpected("--from-key")),
            (None, true, true) => {
                return Err(bad_arguments("--from-key and --prefix flags are mutually exclusive"));
            }
            (None, true, false) => prefix_end(&key),
            (None, false, true) => no_end(),
            // etcdctl ignores the end after an empty key, and the same command must not grant more
            // here.
            (Some(end), false, false) if !key.is_empty() => bytes(end.clone()),
            (_, false, false) => Bytes::new(),
        };
        Ok((if key.is_empty() { no_end() } else { key }, end))
    }
}

/// Runs a verb of `role`.
pub(crate) async fn run(session: &Session, verb: RoleVerb) -> Result<(), CliError> {
    match verb {
        RoleVerb::Add(args) => add(session, args.name("add")?).await,
        RoleVerb::Delete(args) => delete(session, args.name("delete")?).await,
        RoleVerb::Get(args) => get(session, args.name("get")?).await,
        RoleVerb::List => list(session).await,
        RoleVerb::GrantPermission { arguments, extent, tikv } if tikv.is_chosen() => {
            grant_tikv(session, &arguments, extent, &tikv).await
        }
        RoleVerb::RevokePermission { arguments, extent, tikv } if tikv.is_chosen() => {
            revoke_tikv(session, &arguments, extent, &tikv).await
        }
        RoleVerb::GrantPermission { arguments, extent, .. } => {
            grant(session, &arguments, extent).await
        }
        RoleVerb::RevokePermission { arguments, extent, .. } => {
            revoke(session, &arguments, extent).await
        }
    }
}

async fn add(session: &Session, name: String) -> Result<(), CliError> {
    let text = format!("Role {name} created");
    let header = session.unary(&AuthRoleAddRequest { name }).await?.header;
    session.show(&Done { text, header })
}

async fn delete(session: &Session, role: String) -> Result<(), CliError> {
    let text = format!("Role {role} deleted");
    let header = session.unary(&AuthRoleDeleteRequest { role }).await?.header;
    session.show(&Done { text, header })
}

/// Shows a role's permissions.
pub(crate) async fn get(session: &Session, name: String) -> Result<(), CliError> {
    let answer = session.unary(&AuthRoleGetRequest { role: name.clone() }).await?;
    session.show(&Role { name, answer })
}

async fn list(session: &Session) -> Result<(), CliError> {
    session.show(&session.unary(&AuthRoleListRequest {}).await?)
}

async fn grant(session: &Session, arguments: &[OsString], extent: Extent) -> Result<(), CliError> {
    let [name, kind, key, end @ ..] = arguments else {
        return Err(bad_arguments(
            "role grant command requires role name, permission type, and key [endkey] as its argument",
        ));
    };
    let name = role_name(name)?;
    let kind = permission_type(kind)?;
    let (key, range_end) = extent.range(key, end)?;
    let text = format!("Role {name} updated");
    let perm = Some(Permission { perm_type: kind.into(), key, range_end });
    let request = AuthRoleGrantPermissionRequest { name, perm };
    let header = session.unary(&request).await?.header;
    session.show(&Done { text, header })
}

async fn revoke(session: &Session, arguments: &[OsString], extent: Extent) -> Result<(), CliError> {
    let [role, given, end @ ..] = arguments else {
        return Err(bad_arguments(
            "role revoke-permission command requires role name and key [endkey] as its argument",
        ));
    };
    let role = role_name(role)?;
    let (key, range_end) = extent.range(given, end)?;
    let what = if range_end.is_empty() { "key" } else { "range" };
    let keys = keys(given.as_encoded_bytes(), &range_end);
    let text = format!("Permission of {what} {keys} is revoked from role {role}");
    let request = AuthRoleRevokePermissionRequest { role, key, range_end };
    let header = session.unary(&request).await?.header;
    session.show(&Done { text, header })
}

async fn grant_tikv(
    session: &Session,
    arguments: &[OsString],
    extent: Extent,
    tikv: &TikvKeys,
) -> Result<(), CliError> {
    let [name, kind, keys @ ..] = arguments else {
        return Err(bad_arguments("role grant command requires role name and permission type"));
    };
    let name = role_name(name)?;
    let kind = permission_type(kind)?;
    let mut header = None;
    for grant in tikv.grants(session, kind, keys, [extent.prefix, extent.from_key]).await? {
        let perm = Some(grant.to_permission());
        let request = AuthRoleGrantPermissionRequest { name: name.clone(), perm };
        header = session.unary(&request).await?.header;
    }
    session.show(&Done { text: format!("Role {name} updated"), header })
}

async fn revoke_tikv(
    session: &Session,
    arguments: &[OsString],
    extent: Extent,
    tikv: &TikvKeys,
) -> Result<(), CliError> {
    let [role, keys @ ..] = arguments else {
        return Err(bad_arguments("role revoke-permission command requires role name"));
    };
    let role = role_name(role)?;
    let grants = tikv.grants(session, Type::Read, keys, [extent.prefix, extent.from_key]).await?;
    // A keyspace has two grants. An interrupted command may have left only one of them.
    let held = session.unary(&AuthRoleGetRequest { role: role.clone() }).await?.perm;
    let held: Vec<_> = held.iter().filter_map(TikvGrant::of).collect();
    let is_held =
        |grant: &TikvGrant| held.iter().any(|it| it.start == grant.start && it.end == grant.end);
    let holds_any = grants.iter().any(is_held);
    let mut header = None;
    let mut revoked = Vec::new();
    for grant in grants.iter().filter(|grant| !holds_any || is_held(grant)) {
        let Permission { key, range_end, .. } = grant.to_permission();
        let request = AuthRoleRevokePermissionRequest { role: role.clone(), key, range_end };
        header = session.unary(&request).await?.header;
        revoked.push(tikv_keys::described(grant));
    }
    let keys = revoked.join(" and ");
    let text = format!("Permission of TiKV's keys {keys} is revoked from role {role}");
    session.show(&Done { text, header })
}

fn permission_type(argument: &OsStr) -> Result<Type, CliError> {
    let kind = argument.display().to_string();
    Type::from_str_name(&kind.to_uppercase())
        .ok_or_else(|| bad_arguments(format!("invalid permission type: {kind}")))
}

fn role_name(argument: &OsStr) -> Result<String, CliError> {
    argument
        .to_str()
        .map(str::to_owned)
        .ok_or_else(|| bad_arguments("the role's name is not UTF-8"))
}

/// Formats a key or a range.
fn keys(key: &[u8], end: &[u8]) -> String {
    let key = String::from_utf8_lossy(key);
    match end {
        [] => key.into_owned(),
        [0] => format!("[{key}, <open ended>"),
        end => format!("[{key}, {})", String::from_utf8_lossy(end)),
    }
}

fn described(Permission { key, range_end, .. }: &Permission) -> String {
    let keys = keys(key, range_end);
    if key.is_empty() || prefix_end(key) != range_end {
        return keys;
    }
    format!("{keys} (prefix {})", String::from_utf8_lossy(key))
}

struct Role {
    name: String,
    answer: AuthRoleGetResponse,
}

impl Answer for Role {
    fn simple(&self, out: &mut Lines) {
        out.line(format_args!("Role {}", self.name));
        for (title, kind) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
            out.line(title);
            if self.name == ROOT && self.answer.perm.is_empty() {
                out.line(format_args!("\t{}", keys(b"", &no_end())));
            }
            for permission in self.answer.perm.iter().filter(|it| TikvGrant::of(it).is_none()) {
                if [kind, Type::Readwrite].contains(&permission.perm_type()) {
                    out.line(format_args!("\t{}", described(permission)));
                }
            }
        }
        let grants: Vec<_> = self.answer.perm.iter().filter_map(TikvGrant::of).collect();
        if grants.is_empty() {
            return;
        }
        for (title, kind) in [("TiKV Read:", Type::Read), ("TiKV Write:", Type::Write)] {
            out.line(title);
            for grant in grants.iter().filter(|it| [kind, Type::Readwrite].contains(&it.kind)) {
                out.line(format_args!("\t{}", tikv_keys::described(grant)));
            }
        }
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.answer.header.as_ref());
        for permission in &self.answer.perm {
            if let Some(TikvGrant { kind, start, end }) = TikvGrant::of(permission) {
                out.field("PermType", format_args!(" TIKV_{}", kind.as_str_name()));
                out.quoted("Key", &start);
                out.quoted("RangeEnd", &end);
                continue;
            }
            // etcdctl prints a second space here.
            out.field("PermType", format_args!(" {}", permission.perm_type().as_str_name()));
            out.quoted("Key", &permission.key);
            out.quoted("RangeEnd", &permission.range_end);
        }
    }

    fn json(&self) -> impl Serialize {
        json::message("etcdserverpb.AuthRoleGetResponse", &self.answer)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.answer.encode_to_vec())
    }
}

impl Answer for AuthRoleListResponse {
    fn simple(&self, out: &mut Lines) {
        self.roles.iter().for_each(|role| out.line(role));
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.header.as_ref());
        out.names("Roles", &self.roles);
    }

    fn json(&self) -> impl Serialize {
        json::message("etcdserverpb.AuthRoleListResponse", self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_json_leaves_out_the_type_read() {
        let on_a = |kind: Type| Permission {
            perm_type: kind.into(),
            key: "a".into(),
            range_end: "b".into(),
        };
        let answer =
            AuthRoleGetResponse { header: None, perm: vec![on_a(Type::Read), on_a(Type::Write)] };
        assert_eq!(
            serde_json::to_string(&Role { name: "r".to_owned(), answer }.json()).unwrap(),
            r#"{"perm":[{"key":"YQ==","range_end":"Yg=="},{"permType":1,"key":"YQ==","range_end":"Yg=="}]}"#
        );
    }
}
