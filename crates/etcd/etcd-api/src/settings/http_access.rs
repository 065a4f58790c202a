//! Access control for web pages that use the HTTP endpoints: origins (CORS), and host names against
//! DNS rebinding.

use http::{
    HeaderMap, HeaderValue,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
        HOST, ORIGIN, VARY,
    },
    request::Parts,
    uri::Authority,
};

/// The plain HTTP endpoints that are served, and their allowed origins and hosts. A list that is
/// empty or holds `*` allows all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpAccess {
    /// Whether the JSON gateway is served (etcd: `--enable-grpc-gateway`).
    pub has_gateway: bool,
    /// The origins whose pages may send requests (etcd: `--cors`).
    pub origins: Vec<String>,
    /// The host names under which requests without TLS are answered (etcd: `--host-whitelist`).
    pub hosts: Vec<String>,
}

impl Default for HttpAccess {
    fn default() -> Self {
        Self { has_gateway: true, origins: Vec::new(), hosts: Vec::new() }
    }
}

impl HttpAccess {
    /// The host that a request names, if it is not allowed (CVE-2018-1099).
    pub fn foreign_host(&self, request: &Parts) -> Option<String> {
        if allows_all(&self.hosts) {
            return None;
        }
        let header = || Authority::try_from(request.headers.get(HOST)?.as_bytes()).ok();
        let authority = request.uri.authority().cloned().or_else(header);
        let host = authority.as_ref().map_or("", |it| it.host().trim_matches(['[', ']']));
        (!self.hosts.iter().any(|known| known.eq_ignore_ascii_case(host))).then(|| host.to_owned())
    }

    /// The origin of a request, if it has one that is not allowed (CVE-2018-1098).
    pub fn foreign_origin<'a>(&self, request: &'a Parts) -> Option<&'a HeaderValue> {
        let origin = request.headers.get(ORIGIN)?;
        let is_allowed = allows_all(&self.origins) || self.origins.iter().any(|it| it == origin);
        (!is_allowed).then_some(origin)
    }

    /// Adds the CORS headers that let a page read the response, if its origin is allowed.
    pub(crate) fn add_cors_headers(&self, request: &Parts, response: &mut HeaderMap) {
        let origin = if allows_all(&self.origins) {
            Some(HeaderValue::from_static("*"))
        } else {
            response.append(VARY, ORIGIN.into());
            request.headers.get(ORIGIN).filter(|_| self.foreign_origin(request).is_none()).cloned()
        };
        let Some(origin) = origin else { return };
        let headers = HeaderValue::from_static("accept, content-type, authorization");
        let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
        response.insert(ACCESS_CONTROL_ALLOW_HEADERS, headers);
        response.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
        response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    }
}

fn allows_all(list: &[String]) -> bool {
    list.is_empty() || list.iter().any(|entry| entry == "*")
}
