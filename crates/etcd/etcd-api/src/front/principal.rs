//! Finds the principal that a call and its connection are charged to.

use http::HeaderMap;
use quorate_etcd_kv::auth::{Caller, ROOT};
use quorate_rpc::admission::{Claimant, Principal};

use super::{Front, gate::Credentials};
use crate::auth::tokens;

impl Front {
    /// The principal of the user `name`, who has been authenticated.
    pub(crate) fn principal_of(&self, name: &str) -> Principal {
        tokens::principal(&self.backend.reader(), &Caller::certified(name))
            .unwrap_or_else(|| Principal::user(name, false))
    }

    /// Records whether the user of the connection's certificate is root now.
    pub(super) fn note_certificate(&self) {
        if let Some(name) = self.certified_name(&self.connection.info) {
            self.connection.owner.note_certificate(self.principal_of(&name));
        }
    }

    /// Whether this front is charged as root, although its caller has lost that role.
    pub(super) fn has_lost_root(&self) -> bool {
        self.client.principal.is_root() && self.permitted(|access| access.root()).is_err()
    }

    /// A front for the calls that present only the certificate of `name`.
    pub(super) fn for_certificate(&self, name: &str) -> Self {
        let front = self.for_caller(Some(Caller::certified(name)));
        self.connection.owner.note_certificate(front.client.principal);
        front
    }

    /// A front that acts as root on behalf of this call, and is still charged to its principal.
    pub(crate) fn acting_as_root(&self) -> Self {
        let caller = Some(Caller::certified(ROOT));
        Self { caller, client: self.client, ..self.for_caller(None) }
    }

    /// The caller of `token`, and the claimant of its call. A token that has ended is charged as no
    /// token is, and not to its former user.
    pub(super) fn identify_token(&self, token: &str) -> (Caller, Claimant) {
        let tokens = &self.authenticator.tokens;
        let known =
            tokens.identify(&self.settings.auth, &self.backend.reader(), token, tokens::now());
        let (caller, principal) = known.unwrap_or_default();
        if let Some(principal) = principal {
            self.note_user(&caller.user, principal);
        } else {
            self.connection.owner.note_token(None);
            self.note_certificate();
        }
        let principal = principal.unwrap_or_else(|| self.connection.owner.without_token());
        (caller, Claimant { principal, ..self.client })
    }

    /// Records the user whom a call of this connection has proved to be.
    pub(crate) fn note_user(&self, name: &str, principal: Principal) {
        self.connection.owner.note_token(Some(principal));
        self.connection.activity.note_user(name, principal);
    }

    /// The claimant of an HTTP request that holds resources before its caller is checked.
    pub(crate) fn claimant_of(&self, headers: &HeaderMap) -> Claimant {
        match Credentials::of(headers, None) {
            Some(Credentials::Token(token)) => self.identify_token(&token).1,
            Some(Credentials::Certificate(_)) | None => self.client,
        }
    }

    /// Whether the cluster has a quota or a rate.
    pub(crate) fn is_divided(&self) -> bool {
        self.connection.transport.division().is_divided()
    }
}
