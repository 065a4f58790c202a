//! `user add delete get list passwd grant-role revoke-role`.

use clap::{Args, Subcommand};
use prost::Message;
use quorate_cli_common::{CliError, output, terminal};
use quorate_etcd_proto::{
    authpb::UserAddOptions,
    etcdserverpb::{
        AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest,
        AuthUserDeleteRequest, AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest,
        AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    },
};
use serde::Serialize;

use super::role;
use crate::{
    args::{bad_arguments, exactly},
    client::{
        credentials::{ask_password, input_line},
        rpc::Call,
        session::Session,
    },
    print::{Answer, Done, Lines, json},
};

/// `user`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum UserVerb {
    /// Add a user
    Add(AddArgs),
    /// Delete a user
    Delete {
        /// Name of the user
        arguments: Vec<String>,
    },
    /// Show a user's roles
    Get {
        /// Name of the user
        arguments: Vec<String>,
        /// Also show each role's permissions
        #[arg(long)]
        detail: bool,
    },
    /// List all users
    List,
    /// Change a user's password
    Passwd {
        /// Name of the user
        arguments: Vec<String>,
        #[command(flatten)]
        input: PasswordInput,
    },
    /// Grant a role to a user
    GrantRole {
        /// USER ROLE
        arguments: Vec<String>,
    },
    /// Revoke a role from a user
    RevokeRole {
        /// USER ROLE
        arguments: Vec<String>,
    },
}

/// `user add`
#[derive(Clone, Debug, Args)]
pub(crate) struct AddArgs {
    /// NAME, or NAME:PASSWORD
    arguments: Vec<String>,
    #[command(flatten)]
    input: PasswordInput,
    /// Password; with this flag, the name may contain colons
    #[arg(long, default_value = "")]
    new_user_password: String,
    /// Create the user without a password, for client certificate authentication only
    #[arg(long)]
    no_password: bool,
    /// Reuse a deleted user's name; its certificates log in again unless they are revoked
    #[arg(long)]
    force: bool,
}

/// The source of a new password.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct PasswordInput {
    /// Prompt for the password twice; if false, read the first word of standard input
    #[arg(long, default_value_t = true)]
    interactive: bool,
}

impl PasswordInput {
    fn read(self, name: &str) -> Result<String, CliError> {
        if !self.interactive {
            let line = input_line()?;
            let mut words = line.split_whitespace();
            let password = words.next().unwrap_or_default().to_owned();
            if password.is_empty() && !terminal::stands_in_for_etcd() {
                return Err(bad_arguments(
                    "empty password: give it on the first line of the input",
                ));
            }
            if words.next().is_some() && !terminal::stands_in_for_etcd() {
                output::complain("Warning: the password ends at its first space, as in etcdctl");
            }
            return Ok(password);
        }
        let password = ask_password(&format!("Password of {name}: "))?;
        if password.is_empty() {
            return Err(bad_arguments("empty password"));
        }
        if password != ask_password(&format!("Type password of {name} again for confirmation: "))? {
            return Err(bad_arguments("given passwords are different"));
        }
        Ok(password)
    }
}

/// Runs a verb of `user`.
pub(crate) async fn run(session: &Session, verb: UserVerb) -> Result<(), CliError> {
    match verb {
        UserVerb::Add(args) => add(session, args).await,
        UserVerb::Delete { arguments } => delete(session, name("delete", arguments)?).await,
        UserVerb::Get { arguments, detail } => get(session, name("get", arguments)?, detail).await,
        UserVerb::List => list(session).await,
        UserVerb::Passwd { arguments, input } => {
            change_password(session, name("passwd", arguments)?, input).await
        }
        UserVerb::GrantRole { arguments } => grant_role(session, arguments).await,
        UserVerb::RevokeRole { arguments } => revoke_role(session, arguments).await,
    }
}

fn name(verb: &str, arguments: Vec<String>) -> Result<String, CliError> {
    let wrong = format!("user {verb} command requires user name as its argument");
    exactly(arguments, &wrong).map(|[name]| name)
}

async fn add(session: &Session, args: AddArgs) -> Result<(), CliError> {
    let given = name("add", args.arguments)?;
    let (name, password) = match given.split_once(':') {
        _ if args.no_password => (&*given, String::new()),
        _ if !args.new_user_password.is_empty() => (&*given, args.new_user_password),
        Some(("", _)) => return Err(bad_arguments("empty user name is not allowed")),
        // A script's unset variable would otherwise make a user that any client can log in as.
        Some((_, "")) if !terminal::stands_in_for_etcd() => {
            return Err(bad_arguments(
                "empty password: give it after the colon, or use --no-password for a user that \
                 has only a certificate",
            ));
        }
        Some((name, password)) => (name, password.to_owned()),
        None => (&*given, args.input.read(&given)?),
    };
    let options = Some(UserAddOptions { no_password: args.no_password });
    let request = AuthUserAddRequest { name: name.into(), password, options, ..Default::default() };
    let added: AuthUserAddResponse = session.start(Call::of(&request).forced(args.force)).await?;
    session.show(&Done { text: format!("User {name} created"), header: added.header })
}

async fn delete(session: &Session, name: String) -> Result<(), CliError> {
    let text = format!("User {name} deleted");
    let header = session.unary(&AuthUserDeleteRequest { name }).await?.header;
    session.show(&Done { text, header })
}

async fn get(session: &Session, name: String, detail: bool) -> Result<(), CliError> {
    let answer = session.unary(&AuthUserGetRequest { name: name.clone() }).await?;
    if !detail {
        return session.show(&User { name, answer });
    }
    output::line(format_args!("User: {name}"))?;
    for role in answer.roles {
        output::line("")?;
        role::get(session, role).await?;
    }
    Ok(())
}

async fn list(session: &Session) -> Result<(), CliError> {
    session.show(&session.unary(&AuthUserListRequest {}).await?)
}

async fn change_password(
    session: &Session,
    name: String,
    input: PasswordInput,
) -> Result<(), CliError> {
    let password = input.read(&name)?;
    let request = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    let header = session.unary(&request).await?.header;
    session.show(&Done { text: "Password updated".into(), header })
}

async fn grant_role(session: &Session, arguments: Vec<String>) -> Result<(), CliError> {
    let wrong = "user grant command requires user name and role name as its argument";
    let [user, role] = exactly(arguments, wrong)?;
    let text = format!("Role {role} is granted to user {user}");
    let request = AuthUserGrantRoleRequest { user, role };
    let header = session.unary(&request).await?.header;
    session.show(&Done { text, header })
}

async fn revoke_role(session: &Session, arguments: Vec<String>) -> Result<(), CliError> {
    let wrong = "user revoke-role requires user name and role name as its argument";
    let [name, role] = exactly(arguments, wrong)?;
    let text = format!("Role {role} is revoked from user {name}");
    let request = AuthUserRevokeRoleRequest { name, role };
    let header = session.unary(&request).await?.header;
    session.show(&Done { text, header })
}

struct User {
    name: String,
    answer: AuthUserGetResponse,
}

impl Answer for User {
    fn simple(&self, out: &mut Lines) {
        out.line(format_args!("User: {}", self.name));
        out.line(self.answer.roles.iter().fold("Roles:".to_owned(), |all, role| all + " " + role));
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.answer.header.as_ref());
        out.names("Roles", &self.answer.roles);
    }

    fn json(&self) -> impl Serialize {
        json::message("etcdserverpb.AuthUserGetResponse", &self.answer)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.answer.encode_to_vec())
    }
}

impl Answer for AuthUserListResponse {
    fn simple(&self, out: &mut Lines) {
        self.users.iter().for_each(|user| out.line(user));
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.header.as_ref());
        out.names("Users", &self.users);
    }

    fn json(&self) -> impl Serialize {
        json::message("etcdserverpb.AuthUserListResponse", self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_json_lists_roles() {
        let answer = AuthUserGetResponse { header: None, roles: vec!["r".to_owned()] };
        let text = serde_json::to_string(&User { name: "u".to_owned(), answer }.json()).unwrap();
        assert_eq!(text, r#"{"roles":["r"]}"#);
    }
}
