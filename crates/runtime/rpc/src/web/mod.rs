//! Keeps web pages of other origins away from every HTTP route (CVE-2018-1098, CVE-2018-1099).
//!
//! A browser posts forms and opens websockets for any page without a preflight, so such a request
//! is refused: hiding its response would not undo a write. A page can also point its own host name
//! at the server (DNS rebinding), and then counts as the server's own. So a browser is answered
//! only under a name that the operator has given. Other programs may use any name.

#[cfg(test)]
mod tests;

use std::net::IpAddr;

use http::{
    HeaderMap, HeaderValue, Method, Response, StatusCode, Uri,
    header::{
        ACCEPT_LANGUAGE, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
        ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_TYPE, HOST, ORIGIN, UPGRADE, VARY,
        X_CONTENT_TYPE_OPTIONS,
    },
    request::Parts,
    uri::Authority,
};

use crate::{ClientInfo, ListenerRole, ReplyBody};

/// The web pages and host names that a server answers. By default, those are its own pages under
/// an IP address or `localhost`, and other programs under any name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WebAccess {
    /// Further origins whose pages may send requests; `*` stands for all (etcd: `--cors`).
    pub origins: Vec<String>,
    /// The only host names that are answered without TLS, unless it is empty or holds `*` (etcd:
    /// `--host-whitelist`). A browser may use the names in it.
    pub hosts: Vec<String>,
    /// The URLs that the server advertises. A browser may use their names.
    pub own_urls: Vec<String>,
}

/// The reason why a request is not served.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WebRefusal {
    /// [`WebAccess::hosts`] lacks this host.
    #[error("the Host header was unrecognized: {0:?} is not in --host-whitelist")]
    Unlisted(String),
    /// A browser uses this name, which may be another site's.
    #[error(
        "a browser may not use the host name {0:?}, which could be another site's: open an IP \
         address or localhost, or add the page's origin to the member's --cors, or the name to \
         its --host-whitelist"
    )]
    UnknownName(String),
    /// The request comes from a page of this other origin.
    #[error(
        "origin {0:?} is not in --cors: add it to the member's --cors if its pages may use the \
         cluster, or if it is a proxy for the console"
    )]
    ForeignOrigin(String),
}

impl WebAccess {
    /// Whether every web page is answered, as by etcd.
    pub fn allows_all_origins(&self) -> bool {
        self.origins.iter().any(|it| it == "*")
    }

    /// Checks a request that has arrived from `client`.
    pub fn check(&self, request: &Parts, client: &ClientInfo) -> Result<(), WebRefusal> {
        let headers = &request.headers;
        let header = || Authority::try_from(headers.get(HOST)?.as_bytes()).ok();
        let host = request.uri.authority().cloned().or_else(header);
        let name = host.as_ref().map_or("", name_of);
        // Under TLS a browser checks the name against the certificate.
        let is_restricted = !client.is_secure
            && client.role != ListenerRole::Metrics
            && !self.hosts.is_empty()
            && !self.hosts.iter().any(|it| it == "*");
        if is_restricted && !self.lists_host(name) {
            return Err(WebRefusal::Unlisted(name.to_owned()));
        }
        if self.allows_all_origins() {
            return Ok(());
        }
        let Some(origin) = headers.get(ORIGIN) else {
            // A GET of a page's own origin does not name it.
            let is_allowed = client.is_secure || !is_browser(headers) || self.knows(name);
            return if is_allowed { Ok(()) } else { Err(WebRefusal::UnknownName(name.to_owned())) };
        };
        if self.lists_origin(origin) {
            return Ok(());
        }
        let foreign =
            || WebRefusal::ForeignOrigin(String::from_utf8_lossy(origin.as_bytes()).into_owned());
        // The origin `null`, of a file or a sandboxed frame, has no scheme.
        let url = Uri::try_from(origin.as_bytes()).ok().filter(|it| it.scheme().is_some());
        let url = url.ok_or_else(foreign)?;
        let (page, host) = url.authority().zip(host.as_ref()).ok_or_else(foreign)?;
        let page_name = name_of(page);
        let has_same_name = page_name.eq_ignore_ascii_case(name);
        // Libraries for websockets make up an origin from the URL that they dial, some without its
        // port. No page can hide its browser in such a handshake.
        let is_websocket = request.method == Method::GET && headers.contains_key(UPGRADE);
        let is_dialled = has_same_name && (page.port().is_none() || page == host);
        if is_websocket && is_dialled && !is_browser(headers) {
            return Ok(());
        }
        let is_direct = page == host && (!client.is_secure || url.scheme_str() == Some("https"));
        // A proxy may replace the host, or drop its port. No other origin can set these headers.
        let is_proxied = text(headers, "sec-fetch-site") == "same-origin"
            || page.as_str().eq_ignore_ascii_case(text(headers, "x-forwarded-host"))
            || (has_same_name && host.port().is_none() && self.lists_host(name));
        if !is_direct && !is_proxied {
            Err(foreign())
        } else if (is_direct && client.is_secure) || self.knows(page_name) {
            Ok(())
        } else {
            Err(WebRefusal::UnknownName(page_name.to_owned()))
        }
    }

    /// Adds the CORS headers that let a page read the response, if its origin is listed.
    pub fn add_cors_headers(&self, request: &Parts, response: &mut HeaderMap) {
        if self.origins.is_empty() {
            return;
        }
        let origin = if self.allows_all_origins() {
            Some(HeaderValue::from_static("*"))
        } else {
            response.append(VARY, ORIGIN.into());
            request.headers.get(ORIGIN).filter(|it| self.lists_origin(it)).cloned()
        };
        let Some(origin) = origin else { return };
        let headers = HeaderValue::from_static("accept, content-type, authorization");
        let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
        response.insert(ACCESS_CONTROL_ALLOW_HEADERS, headers);
        response.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
        response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    }

    fn lists_origin(&self, origin: &HeaderValue) -> bool {
        let mut listed = self.origins.iter().map(|it| it.trim_end_matches('/').as_bytes());
        listed.any(|it| it.eq_ignore_ascii_case(origin.as_bytes()))
    }

    fn lists_host(&self, name: &str) -> bool {
        self.hosts.iter().any(|it| it != "*" && it.eq_ignore_ascii_case(name))
    }

    /// Whether no other site can have this host name.
    fn knows(&self, name: &str) -> bool {
        let has_name = |url: &String| {
            let url = url.parse::<Uri>().unwrap_or_default();
            url.authority().is_some_and(|it| name_of(it).eq_ignore_ascii_case(name))
        };
        name.parse::<IpAddr>().is_ok()
            || name.eq_ignore_ascii_case("localhost")
            || self.lists_host(name)
            || self.own_urls.iter().chain(&self.origins).any(has_name)
    }
}

impl WebRefusal {
    /// The status of the response.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::Unlisted(_) | Self::UnknownName(_) => StatusCode::MISDIRECTED_REQUEST,
            Self::ForeignOrigin(_) => StatusCode::FORBIDDEN,
        }
    }

    pub(crate) fn response(&self, method: &Method) -> Response<ReplyBody> {
        let text = ReplyBody::Plain(format!("{self}\n").into());
        let mut response =
            Response::new(if method == Method::HEAD { ReplyBody::Empty } else { text });
        *response.status_mut() = self.status();
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        response
    }
}

/// Whether a web page may have sent a request, for a port that serves no page at all.
pub fn is_from_page(headers: &HeaderMap) -> bool {
    headers.contains_key(ORIGIN) || is_browser(headers)
}

/// Whether a browser has sent these headers.
///
/// A browser sends `Sec-Fetch-*` only under TLS and to loopback names, and some let a page replace
/// `User-Agent`. A page can replace `Accept-Language` too, but cannot remove it. Node's `fetch`
/// sends that as well, with a lone `Sec-Fetch-Mode`, which a page cannot set.
fn is_browser(headers: &HeaderMap) -> bool {
    let agent = text(headers, "user-agent");
    headers.contains_key("sec-fetch-site")
        || (headers.contains_key(ACCEPT_LANGUAGE) && !headers.contains_key("sec-fetch-mode"))
        || (agent.starts_with("Mozilla/") && !agent.contains("PowerShell/"))
}

/// The value of a header; empty if it has none in ASCII.
fn text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default()
}

fn name_of(authority: &Authority) -> &str {
    authority.host().trim_matches(['[', ']'])
}
