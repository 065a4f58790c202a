//! PD's and TiKV's services behind the [`Gate`]. Each call is held to its declared permission, and
//! audited if it declares that.

use std::sync::{Arc, OnceLock};

use http::{HeaderMap, Method, Request, Response, StatusCode, header::ORIGIN, request::Parts};
use quorate_calls::{Audit, MethodKind, MethodSpec, Permission, Rules, store_rules};
use quorate_etcd_api::CallUser;
use quorate_rpc::{
    CallFuture, ClientConnection, ClientInfo, Code, HttpFuture, ReplyBody, RequestBody, Service,
    ServiceSpec, Status,
    activity::{AuditLine, CLIENT_GONE, RefusalKind, RequestFacts},
    grpc::{CallReply, GrpcCall},
};
use quorate_tikv_pd::{PdAccessCheck, RouteSpec, StoreAccess, TotalRecovery};
use quorate_tikv_proto::RESTORE_HEADER;

use super::gate::{Backends, Gate};

/// The characters of a user, a path, a body or an error in an audit line.
const AUDITED_CHARS_MAX: usize = 512;

const RESTORE_UNFINISHED: &str = "the restore is unfinished: TiKV's API is served once the members \
                                  have joined and the regions are loaded; see `quorate ctl doctor`";

/// PD's and TiKV's services.
pub(super) fn services(gate: &Arc<Gate>) -> Vec<Arc<dyn Service>> {
    let pd = Gated {
        gate: Arc::clone(gate),
        spec: quorate_tikv_pd::pd_service_spec(),
        pick: |backends| &backends.pd,
        route: |head| match RouteSpec::find(head) {
            Some((route, _)) => (route.name, route.rules),
            // The service only says that it has no such route.
            None if head.method == Method::GET => ("Unknown", store_rules!(StoreLookup Never)),
            None => ("Unknown", store_rules!(Root Never)),
        },
    };
    let tikv = Gated {
        gate: Arc::clone(gate),
        spec: quorate_tikv_api::tikv_service_spec(),
        pick: |backends| &backends.tikv,
        route: |_| ("StoreConfig", quorate_tikv_api::CONFIG_RULES),
    };
    vec![Arc::new(pd), Arc::new(tikv)]
}

/// One service behind the gate.
#[derive(Debug)]
struct Gated {
    gate: Arc<Gate>,
    spec: ServiceSpec,
    pick: fn(&Backends) -> &Arc<dyn Service>,
    /// Finds the name and the rules of an HTTP request's route.
    route: fn(&Parts) -> (&'static str, Rules),
}

/// Whether a call is an operator's change, which needs a role in every cluster, and takes a token.
/// A permission that TiKV's API does not know counts as the strictest.
fn is_change(rules: Rules) -> bool {
    !matches!(
        rules.permission,
        Permission::StoreClient
            | Permission::StoreLookup
            | Permission::StoreMonitor
            | Permission::StoreByRequest
            | Permission::StoreMaintenance
            | Permission::StoreBackup
    )
}

/// Whether a call is refused while a restore is unfinished. Operators still see and steer placement.
/// No timestamp is given out, since a transaction that began now would not see the restored keys.
fn awaits_restore(method: &MethodSpec) -> bool {
    let is_lookup =
        matches!(method.rules.permission, Permission::StoreLookup | Permission::StoreMonitor);
    method.path == "/pdpb.PD/Tso" || !(is_lookup || is_change(method.rules))
}

impl Gated {
    async fn checked_call(self: Arc<Self>, mut call: GrpcCall) -> Result<CallReply, Status> {
        let backends = self.gate.backends().await.map_err(Status::unavailable)?;
        let method = call.method();
        let checked = Arc::new(CheckedCall::new(
            &self.gate,
            call.connection(),
            method.log_name(),
            method.rules,
        ));
        checked.admit(&call.metadata).await?;
        let again = Arc::clone(&checked);
        call.check_each_message(move || again.check());
        let reply = Arc::clone((self.pick)(backends)).call(call).await;
        if let Some(denial) = reply.as_ref().err().filter(|it| it.code() == Code::PermissionDenied)
        {
            checked.refusal.get_or_init(|| denial.clone());
        }
        checked.end(reply.as_ref().err().map(Status::message));
        reply
    }

    async fn checked_http(
        &self,
        connection: Arc<ClientConnection>,
        request: Request<RequestBody>,
    ) -> Result<Response<ReplyBody>, Status> {
        let (mut head, body) = request.into_parts();
        // It returns as soon as the store is open, or is known to stay closed.
        let backends = self.gate.backends().await;
        let recovery =
            self.gate.loss_in_charge().and_then(|it| Some((it, TotalRecovery::of(&head)?)));
        if let (Err(why), None) = (&backends, &recovery) {
            return Err(Status::unavailable(why.clone()));
        }
        let (name, rules) = (self.route)(&head);
        let mut checked = CheckedCall::new(&self.gate, &connection, name, rules);
        checked.is_page = head.headers.contains_key(ORIGIN);
        checked.path = head.uri.path_and_query().map(|path| cut(path.as_str()));
        let checked = Arc::new(checked);
        checked.admit(&head.headers).await?;
        if let Some((loss, request)) = recovery {
            let answer = Box::pin(loss.recover(&request, || checked.check())).await;
            checked.end(answer.as_ref().err().map(Status::message));
            return Ok(Response::new(ReplyBody::Plain(format!("{}\n", answer?).into())));
        }
        let backends = backends.map_err(Status::unavailable)?;
        let again = Arc::clone(&checked);
        head.extensions.insert(PdAccessCheck(Arc::new(move |body| {
            again.body.get_or_init(|| shown_body(body));
            again.check()
        })));
        let service = Arc::clone((self.pick)(backends));
        let response = service.http(connection, Request::from_parts(head, body)).await;
        let status = response.status();
        checked.end((!status.is_success()).then(|| status.to_string()).as_deref());
        Ok(response)
    }
}

impl Service for Gated {
    fn spec(&self) -> ServiceSpec {
        self.spec.clone()
    }

    fn call(self: Arc<Self>, mut call: GrpcCall) -> CallFuture {
        let MethodSpec { rules, kind, .. } = *call.method();
        if self.gate.access.is_restoring()
            && awaits_restore(call.method())
            && !call.metadata.contains_key(RESTORE_HEADER)
        {
            return Box::pin(async { Err(Status::unavailable(RESTORE_UNFINISHED)) });
        }
        // An admitted client's usual call needs neither a user nor a future of its own.
        if let Some(backends) = self.gate.opened()
            && !is_change(rules)
            && rules.audit == Audit::Never
            && self.gate.access.check(&call.connection().info, rules.permission).is_ok()
        {
            // The service itself checks the client again when such a request is complete.
            if rules.permission != Permission::StoreByRequest || kind != MethodKind::Unary {
                let access = Arc::clone(&self.gate.access);
                let connection = Arc::clone(call.connection());
                call.check_each_message(move || access.check(&connection.info, rules.permission));
            }
            return Arc::clone((self.pick)(backends)).call(call);
        }
        Box::pin(self.checked_call(call))
    }

    fn http(
        self: Arc<Self>,
        connection: Arc<ClientConnection>,
        request: Request<RequestBody>,
    ) -> HttpFuture {
        Box::pin(async move {
            self.checked_http(connection, request).await.unwrap_or_else(|status| refusal(&status))
        })
    }
}

/// A call under its rules. It is logged when it is dropped, since a change may take effect after
/// its client has gone.
struct CheckedCall {
    gate: Arc<Gate>,
    connection: Arc<ClientConnection>,
    method: &'static str,
    rules: Rules,
    /// A browser presents its certificate on behalf of any web page, so that does not count.
    is_page: bool,
    path: Option<String>,
    body: OnceLock<String>,
    /// Set once the client is admitted.
    user: OnceLock<Option<Box<dyn CallUser>>>,
    refusal: OnceLock<Status>,
    outcome: OnceLock<Result<(), String>>,
}

impl CheckedCall {
    fn new(
        gate: &Arc<Gate>,
        connection: &Arc<ClientConnection>,
        method: &'static str,
        rules: Rules,
    ) -> Self {
        Self {
            gate: Arc::clone(gate),
            connection: Arc::clone(connection),
            method,
            rules,
            is_page: false,
            path: None,
            body: OnceLock::new(),
            user: OnceLock::new(),
            refusal: OnceLock::new(),
            outcome: OnceLock::new(),
        }
    }

    fn user(&self) -> Option<&dyn CallUser> {
        self.user.get()?.as_deref()
    }

    async fn admit(&self, headers: &HeaderMap) -> Result<(), Status> {
        let client = &self.connection.info;
        let access = &self.gate.access;
        if access.check(client, self.rules.permission).is_err() {
            access.is_member(client).await;
        }
        let mut user = None;
        if is_change(self.rules) {
            self.noting(access.check(client, self.rules.permission))?;
            user = self.noting(self.gate.identify(client, headers).await)?;
        }
        self.user.get_or_init(|| user);
        self.check()
    }

    /// Checks the permission in the newest state: at the start, and when a message is complete.
    fn check(&self) -> Result<(), Status> {
        let anonymous = ClientInfo::default();
        let client = if self.is_page { &anonymous } else { &self.connection.info };
        self.noting(self.gate.access.check(client, self.rules.permission))?;
        if is_change(self.rules) {
            self.noting(self.gate.access.check_change(client, self.user(), self.rules.permission))?;
        }
        Ok(())
    }

    fn noting<T>(&self, checked: Result<T, Status>) -> Result<T, Status> {
        checked.inspect_err(|status| _ = self.refusal.set(status.clone()))
    }

    fn end(&self, error: Option<&str>) {
        self.outcome.get_or_init(|| error.map(cut).map_or(Ok(()), Err));
    }
}

impl Drop for CheckedCall {
    fn drop(&mut self) {
        let user = &cut(self.user().map_or("", CallUser::name));
        let method = self.method;
        let request = RequestFacts { method, user, ..RequestFacts::default() };
        let refusal = self.refusal.get();
        let is_audited = match self.rules.audit {
            Audit::Never => false,
            Audit::Changes => refusal.is_some(),
            Audit::Always => true,
        };
        if let Some(denial) = refusal.filter(|it| it.code() == Code::PermissionDenied) {
            if is_audited {
                self.connection.activity.record_refusal(
                    RefusalKind::Denied,
                    request,
                    denial.message(),
                );
            } else {
                self.connection.report_refusal(RefusalKind::Denied, request, denial.message());
            }
        }
        if !is_audited {
            return;
        }
        let error = match (refusal, self.outcome.get()) {
            (Some(refusal), _) => Some(refusal.message()),
            (None, Some(outcome)) => outcome.as_ref().err().map(String::as_str),
            (None, None) => Some(CLIENT_GONE),
        };
        let body = self.body.get().map_or("", String::as_str);
        let subject = self.path.as_ref().map(|path| format!("{path} {body}"));
        let subject = subject.as_deref().map(str::trim_end);
        let is_refused = refusal.is_some() || self.user.get().is_none();
        self.connection.audit(AuditLine { method, user, subject, error, is_refused });
    }
}

/// A body without the white space that could push its content out of the line.
fn shown_body(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    cut(&text.split_whitespace().take(AUDITED_CHARS_MAX).collect::<Vec<_>>().join(" "))
}

fn cut(text: &str) -> String {
    text.chars().take(AUDITED_CHARS_MAX).collect()
}

fn refusal(status: &Status) -> Response<ReplyBody> {
    let mut response = Response::new(ReplyBody::Plain(format!("{}\n", status.message()).into()));
    *response.status_mut() = if status.code() == Code::PermissionDenied {
        StatusCode::FORBIDDEN
    } else if status.code() == Code::InvalidArgument {
        StatusCode::BAD_REQUEST
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_restore_refuses_keys_and_timestamps_but_no_lookup() {
        assert!(quorate_tikv_api::tikv_service_spec().methods.iter().all(awaits_restore));
        let pd = quorate_tikv_pd::pd_service_spec().methods;
        let awaits = |name| awaits_restore(pd.iter().find(|it| it.name() == name).unwrap());
        assert_eq!(["Tso", "GetMembers", "GetAllStores"].map(awaits), [true, false, false]);
    }

    #[test]
    fn audited_body_is_cut_and_cannot_be_padded_away() {
        let padded = format!("{}{{\n}}", " ".repeat(AUDITED_CHARS_MAX));
        assert_eq!(shown_body(padded.as_bytes()), "{ }");
        assert_eq!(shown_body(&[b'x'; 2 * AUDITED_CHARS_MAX]).len(), AUDITED_CHARS_MAX);
    }
}
