//! Authenticates a request's caller from its metadata, and authorizes the call.

use std::sync::Arc;

use http::HeaderMap;
use quorate_calls::{Permission, Rules, Witness};
use quorate_etcd_common::{methods::Method, pages::Page};
use quorate_etcd_kv::{
    ReadError, Reader,
    auth::{Access, Caller, Privilege},
};
use quorate_rpc::{ClientInfo, grpc::metadata_value};

use crate::{
    auth::tokens,
    backend::{ServerError, layers::LayerFuture},
    console::ConsoleVisitor,
    front::Front,
    tikv::{CallUser, Users},
};

/// A check of permissions for `S`.
type Check<S> = fn(Access<'_>, &S) -> Result<(), ReadError>;

/// The credentials that a request presents.
pub(crate) enum Credentials {
    Token(String),
    /// The common name in the verified certificate of a gRPC client. Requests of the gateway and
    /// the console never have one, since a browser shows its certificate for whichever page asks.
    Certificate(Arc<str>),
}

impl Credentials {
    /// A token takes precedence over a certificate.
    pub(crate) fn of(headers: &HeaderMap, common_name: Option<Arc<str>>) -> Option<Self> {
        let names = ["token", "authorization"];
        let Some(token) = names.into_iter().find_map(|name| metadata_value(headers, name)) else {
            return common_name.map(Self::Certificate);
        };
        let token = token.to_str().unwrap_or_default();
        Some(Self::Token(token.strip_prefix("Bearer ").unwrap_or(token).to_owned()))
    }
}

impl Front {
    /// What [`Front::for_call`] gives for a certificate, if all such calls of the connection can
    /// share it.
    pub(crate) fn shared_by_calls(
        &self,
        method: Method,
        credentials: Option<&Credentials>,
    ) -> Option<&Arc<Self>> {
        let Credentials::Certificate(name) = credentials? else { return None };
        let has_own_state = method.is_audited() || self.trace.is_some() || self.levels.is_some();
        if has_own_state || method.rules().permission == Permission::Anybody {
            return None;
        }
        let begin = || Arc::new(self.for_certificate(name));
        let front = self.certified.get_or_init(begin);
        let is_same = front.caller.as_ref().is_some_and(|caller| caller.user == **name);
        (is_same && !front.has_lost_root()).then_some(front)
    }

    /// A front for one call, with its caller.
    pub(crate) fn for_call(
        &self,
        method: Method,
        credentials: Option<Credentials>,
    ) -> impl Future<Output = Self> {
        let credentials = credentials.filter(|_| method.rules().permission != Permission::Anybody);
        self.for_credentials(credentials, method.is_request_stream())
    }

    /// The same for any request. With `is_stream`, each of its messages is a use of its token.
    pub(crate) async fn for_credentials(
        &self,
        credentials: Option<Credentials>,
        is_stream: bool,
    ) -> Self {
        let mut front = self.for_caller(None);
        match credentials {
            None => {}
            Some(Credentials::Certificate(name)) => front = self.for_certificate(&name),
            Some(Credentials::Token(token)) => {
                if self.authenticator.tokens.is_ahead(
                    &self.settings.auth,
                    &self.backend.reader(),
                    &token,
                ) && self.backend.leaderless_for().is_none()
                {
                    // Without a quorum, the local key is used.
                    let _ = self.read_barrier().await;
                }
                let (caller, claimant) = self.identify_token(&token);
                front.caller = Some(caller);
                front.client = claimant;
                front.token = Some(token);
                front.reuses_token = is_stream;
            }
        }
        front
    }

    /// Checks the caller against the permission of `method`.
    pub(crate) fn enter(&self, method: Method) -> impl Future<Output = Result<(), ServerError>> {
        self.require(method.rules().permission)
    }

    async fn require(&self, permission: Permission) -> Result<(), ServerError> {
        if matches!(permission, Permission::Anybody | Permission::ByRequest) {
            return Ok(());
        }
        self.permit(|access| match permission {
            Permission::Anybody | Permission::ByRequest | Permission::User => Ok(()),
            Permission::Backup => access.privilege(Privilege::Backup),
            Permission::Maintenance => access.privilege(Privilege::Maintenance),
            Permission::Monitoring => access.privilege(Privilege::Monitoring),
            // Only a store's gate admits TiKV's clients.
            Permission::Root
            | Permission::StoreClient
            | Permission::StoreLookup
            | Permission::StoreMonitor
            | Permission::StoreByRequest
            | Permission::StoreMaintenance
            | Permission::StoreBackup => access.root(),
        })
        .await
    }

    /// Refuses a call that a witness does not serve, if this member is one.
    pub(crate) fn check_witness(&self, rules: &Rules) -> Result<(), ServerError> {
        if rules.witness == Witness::Refuses && self.backend.is_witness() {
            return Err(ServerError::Witness);
        }
        Ok(())
    }

    /// Checks an HTTP request against the rules of `page`.
    pub(crate) async fn enter_page(
        &self,
        page: Page,
        headers: &HeaderMap,
    ) -> Result<(), ServerError> {
        let rules = page.rules();
        self.check_witness(&rules)?;
        let credentials = Credentials::of(headers, None);
        let credentials = credentials.filter(|_| rules.permission != Permission::Anybody);
        self.for_credentials(credentials, false).await.require(rules.permission).await
    }

    /// The user that the connection's certificate names.
    pub(crate) fn certified_name(&self, client: &ClientInfo) -> Option<Arc<str>> {
        client.common_name.as_ref().filter(|_| self.settings.auth.client_cert_auth).cloned()
    }

    /// Repeats that check for a call whose message came later than its headers.
    pub(crate) async fn enter_again(&self, method: Method) -> Result<(), ServerError> {
        // A token that still resolves to the same caller is checked at the same point as without a
        // wait, so that the error of a request with several faults does not depend on how its
        // frames arrive.
        let owner = self.token.as_ref().map(|token| self.owner(&self.backend.reader(), token));
        if owner.is_some() && owner != self.caller {
            self.check_token()?;
        }
        self.enter(method).await
    }

    /// Requires the role `root` now, for work that this member does alone. See
    /// [`Backend::confirm_root`](crate::backend::Backend::confirm_root).
    pub(crate) async fn confirm_root(&self) -> Result<(), ServerError> {
        self.backend.confirm_root(self.caller.as_ref()).await?;
        self.check_token()
    }

    /// The same for work that a built-in role allows too.
    pub(crate) async fn confirm(&self, privilege: Privilege) -> Result<(), ServerError> {
        self.backend.confirm(self.caller.as_ref(), privilege).await?;
        self.check_token()
    }

    /// Refuses a caller that has ceased to be a user while its call waited.
    pub(crate) fn check_user(&self) -> Result<(), ServerError> {
        self.permitted(|_| Ok(()))?;
        Ok(())
    }

    /// Refuses a token that has expired since the call began.
    pub(crate) fn check_token(&self) -> Result<(), ServerError> {
        let reader = self.backend.reader();
        if let Some(token) = self.token.as_ref().filter(|_| reader.auth().is_enabled()) {
            reader.access(Some(&self.owner(&reader, token)))?;
        }
        Ok(())
    }

    /// Returns the newest local state, if the caller passes the check `wanted` in it, and is no
    /// deleted user. Each request on a stream is a use of its token.
    pub(crate) fn permitted(
        &self,
        wanted: impl Fn(Access<'_>) -> Result<(), ReadError>,
    ) -> Result<Reader, ReadError> {
        let reader = self.backend.reader();
        if reader.auth().is_enabled() && !self.is_for_probe {
            let token = self.token.as_ref().filter(|_| self.reuses_token);
            let anew = token.map(|token| self.owner(&reader, token));
            let access = reader.access(anew.as_ref().or(self.caller.as_ref()))?;
            wanted(access)?;
            access.not_retired(self.user())?;
        }
        Ok(reader)
    }

    /// The same, but retries after a read barrier, so that a caller is not refused because this
    /// member has not yet applied a grant.
    pub(crate) async fn permit(
        &self,
        wanted: impl Fn(Access<'_>) -> Result<(), ReadError>,
    ) -> Result<(), ServerError> {
        if self.permitted(&wanted).is_err() {
            self.read_barrier().await?;
            self.permitted(&wanted)?;
        }
        Ok(())
    }

    /// [`Front::permit`] for a check that may read the state: the keys of a lease.
    pub(crate) async fn permit_stored<S>(
        &self,
        subject: &S,
        wanted: Check<S>,
    ) -> Result<(), ServerError>
    where
        S: ToOwned<Owned: Send + 'static> + ?Sized + 'static,
    {
        if let Some(Ok(_)) = self.in_memory(|| self.permitted(|access| wanted(access, subject))) {
            return Ok(());
        }
        Box::pin(async move {
            if self.permitted_stored(subject, wanted).await.is_ok() {
                return Ok(());
            }
            self.read_barrier().await?;
            self.permitted_stored(subject, wanted).await
        })
        .await
    }

    /// [`Front::permitted`] for such a check.
    pub(crate) async fn permitted_stored<S>(
        &self,
        subject: &S,
        wanted: Check<S>,
    ) -> Result<(), ServerError>
    where
        S: ToOwned<Owned: Send + 'static> + ?Sized + 'static,
    {
        let check =
            move |front: &Self, subject: &S| front.permitted(|it| wanted(it, subject)).map(drop);
        Ok(self.look_up(subject, check).await??)
    }

    fn owner(&self, reader: &Reader, token: &str) -> Caller {
        let known = &self.authenticator.tokens;
        known.caller(&self.settings.auth, reader, token, tokens::now()).unwrap_or_default()
    }

    /// This call's caller, if it may use the console.
    pub(crate) async fn visitor(&self) -> Result<ConsoleVisitor, ServerError> {
        let rules = Page::ConsoleCall.rules();
        self.check_witness(&rules)?;
        self.require(rules.permission).await?;
        let is_root = self.permitted(|access| access.root()).is_ok();
        let caller = self.caller.as_ref().filter(|_| self.backend.reader().auth().is_enabled());
        let user = caller.map(|caller| caller.user.clone());
        Ok(ConsoleVisitor {
            user,
            remote: self.connection.info.remote,
            is_root,
            caller: self.caller.clone(),
        })
    }
}

impl Users for Front {
    fn identify<'a>(
        &'a self,
        client: &ClientInfo,
        headers: &HeaderMap,
    ) -> LayerFuture<'a, Box<dyn CallUser>> {
        let credentials = Credentials::of(headers, self.certified_name(client));
        Box::pin(async move {
            self.read_barrier().await?;
            Ok(Box::new(self.for_credentials(credentials, false).await) as Box<dyn CallUser>)
        })
    }
}

impl CallUser for Front {
    fn name(&self) -> &str {
        self.user()
    }

    fn check_root(&self) -> Result<(), ServerError> {
        self.permitted(|access| access.root())?;
        self.check_token()
    }

    fn check_privilege(&self, privilege: Privilege) -> Result<(), ServerError> {
        self.permitted(|access| access.privilege(privilege))?;
        self.check_token()
    }
}
