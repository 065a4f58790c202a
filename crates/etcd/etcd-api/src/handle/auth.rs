//! Users, roles and logging in. Changes go through the log; queries are linearizable reads.

use std::sync::Arc;

use bytes::Bytes;
use quorate_etcd_kv::auth::{AUTH_BYTES_MAX, AuthChange, AuthError, Caller, Privilege};
use quorate_etcd_proto::{authpb::User, etcdserverpb as pb};

use crate::{
    auth::{random, tokens},
    backend::ServerError,
    front::{Front, passwords},
};

/// Every change is answered with a header alone, so one message stands for all of their responses.
pub type Changed = pb::AuthEnableResponse;

/// Changes users or roles.
///
/// # Errors
/// Those of a proposal; a joined store has not confirmed the change.
pub async fn change(front: &Front, change: AuthChange) -> Result<Changed, ServerError> {
    front.audit(format_args!("{change:?}"));
    // A member that lags behind a raise of the feature level would choose the earlier form.
    let is_reserved = |role: &str| Privilege::of_role(role).is_some();
    let has_later_form = matches!(change, AuthChange::UserDelete(_))
        || matches!(&change, AuthChange::UserGrantRole(it) if is_reserved(&it.role))
        || matches!(&change, AuthChange::RoleAdd(name) if is_reserved(name));
    if has_later_form && !front.backend.reader().auth().tenants().is_in_force() {
        front.read_barrier().await?;
    }
    if change == AuthChange::Enable(true) {
        Box::pin(super::tikv_auth::set_before_auth_enable(front)).await?;
    }
    let auth = Arc::clone(front.backend.reader().auth());
    if matches!(&change, AuthChange::RoleAdd(name) if auth.is_built_in(name)) {
        return Err(AuthError::RoleExists.into());
    }
    check_memory(front, &change)?;
    front.propose_auth_change(auth.proposed_form(change)).await?;
    Ok(Changed { header: Some(front.header()) })
}

/// Refuses an addition beyond this member's memory limit. The state machine has only the fixed
/// limit, since every member must apply an entry in the same way.
fn check_memory(front: &Front, change: &AuthChange) -> Result<(), ServerError> {
    let bytes_max = front.settings.limits.auth_bytes_max;
    let adds = matches!(
        change,
        AuthChange::UserAdd(_)
            | AuthChange::UserGrantRole(_)
            | AuthChange::RoleAdd(_)
            | AuthChange::RoleGrantPermission(_)
    );
    let bytes = || front.backend.reader().auth().size_bytes() + change.encoded_len();
    if adds && bytes_max < AUTH_BYTES_MAX && bytes() > bytes_max {
        front.permitted(|access| access.root())?;
        return Err(ServerError::UsersBeyondMemory(bytes_max));
    }
    Ok(())
}

/// The change that adds a user, with its password hashed. `is_forced` allows a deleted user's name.
pub(crate) async fn new_user(
    front: &Front,
    request: pb::AuthUserAddRequest,
    is_forced: bool,
) -> Result<AuthChange, ServerError> {
    let options = request.options.unwrap_or_default();
    let password = if options.no_password {
        Bytes::new()
    } else {
        passwords::hash(front, request.password, &request.hashed_password).await?
    };
    if front.settings.auth.client_cert_auth && !is_forced {
        refuse_retired_name(front, &request.name).await?;
    }
    let name = request.name.into();
    let options = Some(options);
    Ok(AuthChange::UserAdd(User { name, password, options, roles: Vec::new() }))
}

/// Refuses the name of a deleted user, whose certificate would log in as the new one.
async fn refuse_retired_name(front: &Front, name: &str) -> Result<(), ServerError> {
    // A member that lags may have missed the deletion.
    front.read_barrier().await?;
    let reader = front.permitted(|access| access.root())?;
    if name.is_empty() || !reader.auth().is_retired(name) {
        return Ok(());
    }
    let refusal = if reader.auth().tenants().retired_names().is_some() {
        "a user of this name was deleted, and its certificate would log in as the new user: choose \
         another name, or revoke that certificate or rotate the CA and then run `quorate ctl user \
         add NAME --force`"
    } else {
        "too many users were deleted to record their names, and a former user's certificate would \
         log in as a new user of its name: make sure that no valid certificate has this name, and \
         then run `quorate ctl user add NAME --force`"
    };
    Err(ServerError::Refused(refusal.to_owned()))
}

/// The change that sets a user's password. As in etcd, an empty password disables logins.
pub(crate) async fn new_password(
    front: &Front,
    request: pb::AuthUserChangePasswordRequest,
) -> Result<AuthChange, ServerError> {
    let password = if request.password.is_empty() && request.hashed_password.is_empty() {
        Bytes::new()
    } else {
        passwords::hash(front, request.password, &request.hashed_password).await?
    };
    Ok(AuthChange::UserChangePassword(User {
        name: request.name.into(),
        password,
        ..User::default()
    }))
}

/// Issues a token for a password. A concurrent password change invalidates the token, which carries
/// the revision of the hash that was compared.
///
/// # Errors
/// The password is wrong; too many password checks are queued; those of a read.
pub async fn authenticate(
    front: &Front,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, ServerError> {
    let password = passwords::significant(request.password);
    await_users(front).await?;
    // A standby that awaits its source's users must not say that authentication is off: Go clients
    // would drop their token, and then count as their certificate's user at every endpoint.
    if let Some(layers) = front.backend.layers()
        && !front.backend.reader().auth().is_enabled()
    {
        layers.admit_read(true)?;
    }
    let (hash, revision) = stored_hash(front, &request.name)?;
    let mut user = request.name;
    if hash.is_none() {
        // Truncate an unknown name, so that an unauthenticated client cannot queue long strings.
        user = user.chars().take(UNKNOWN_NAME_CHARS_MAX).collect();
    }
    let is_correct = passwords::verify_password(front, &user, password, hash).await;
    if matches!(is_correct, Ok(false) | Err(ServerError::TooManyRequests)) {
        front.audit(format_args!("log in as {}", user.escape_debug()));
    }
    if !is_correct? {
        return Err(AuthError::Failed.into());
    }
    front.note_user(&user, front.principal_of(&user));
    let settings = &front.settings.auth;
    let mut reader = front.backend.reader();
    // A rise of the feature level may discard the key that the first round has found or made.
    for _ in 0..2 {
        if tokens::lacks_key(settings, &reader) {
            let key = AuthChange::TokenKey(random::<32>()?.to_vec().into());
            front.acting_as_root().propose(key.into()).await?;
            reader = front.backend.reader();
        }
    }
    let token = tokens::issue(settings, &reader, &Caller { user, revision }, tokens::now())?;
    Ok(pb::AuthenticateResponse { header: Some(front.header()), token })
}

/// Resolves once this member has all changes of users and roles that were acknowledged.
async fn await_users(front: &Front) -> Result<(), ServerError> {
    if front.backend.consult_peer().await?.is_none() {
        front.wait_until_readable(false).await?;
    }
    Ok(())
}

/// The length to which an unknown user name is truncated for the audit log.
const UNKNOWN_NAME_CHARS_MAX: usize = 64;

/// The hash of a user's password if the user exists, and the auth revision at which it was read.
fn stored_hash(front: &Front, name: &str) -> Result<(Option<Bytes>, u64), AuthError> {
    let reader = front.backend.reader();
    let user = reader.auth().user(name);
    if !reader.auth().is_enabled() {
        return Err(AuthError::NotEnabled);
    }
    if user.and_then(|user| user.options).is_some_and(|options| options.no_password) {
        return Err(AuthError::NoPasswordUser);
    }
    Ok((user.map(|user| user.password.clone()), reader.auth().revision()))
}

/// Whether authentication is on.
pub(crate) async fn status(
    front: &Front,
    _: pb::AuthStatusRequest,
) -> Result<pb::AuthStatusResponse, ServerError> {
    await_users(front).await?;
    let reader = front.backend.reader();
    let enabled = reader.auth().is_enabled();
    let auth_revision = reader.auth().revision();
    Ok(pb::AuthStatusResponse { header: Some(front.header()), enabled, auth_revision })
}

/// A user's roles.
pub(crate) async fn user(
    front: &Front,
    request: pb::AuthUserGetRequest,
) -> Result<pb::AuthUserGetResponse, ServerError> {
    await_users(front).await?;
    let reader = front.permitted(|access| access.user(&request.name))?;
    let roles = reader.auth().user(&request.name).ok_or(AuthError::UserNotFound)?.roles.clone();
    Ok(pb::AuthUserGetResponse { header: Some(front.header()), roles })
}

/// A role's permissions.
pub(crate) async fn role(
    front: &Front,
    request: pb::AuthRoleGetRequest,
) -> Result<pb::AuthRoleGetResponse, ServerError> {
    await_users(front).await?;
    let reader = front.permitted(|access| access.role(&request.role))?;
    let perm = reader.auth().permissions(&request.role).ok_or(AuthError::RoleNotFound)?;
    Ok(pb::AuthRoleGetResponse { header: Some(front.header()), perm })
}

/// The names of all users.
pub(crate) async fn users(
    front: &Front,
    _: pb::AuthUserListRequest,
) -> Result<pb::AuthUserListResponse, ServerError> {
    await_users(front).await?;
    let users = front.permitted(|access| access.root())?.auth().user_names();
    Ok(pb::AuthUserListResponse { header: Some(front.header()), users })
}

/// The names of all roles.
pub(crate) async fn roles(
    front: &Front,
    _: pb::AuthRoleListRequest,
) -> Result<pb::AuthRoleListResponse, ServerError> {
    await_users(front).await?;
    let roles = front.permitted(|access| access.root())?.auth().role_names();
    Ok(pb::AuthRoleListResponse { header: Some(front.header()), roles })
}
