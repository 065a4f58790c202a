//! The static files. They are embedded in the binary, and the same for every user.

use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode, header, request::Parts};

/// The content security policy: no inline code, no other origins, no framing, and no parsing of
/// strings as markup.
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! embedded {
    ($($name:literal,)*) => { &[$(($name, include_str!(concat!("../assets/", $name))),)*] };
}

const FILES: &[(&str, &str)] = embedded![
    "api.js",
    "app.js",
    "banner.js",
    "bundle.js",
    "bytes.js",
    "dom.js",
    "events.js",
    "format.js",
    "icon.svg",
    "index.html",
    "keys/bulk.js",
    "keys/deleted.js",
    "keys/detail.js",
    "keys/diff.js",
    "keys/edit.js",
    "keys/formats.js",
    "keys/history.js",
    "keys/importfile.js",
    "keys/kubernetes.js",
    "keys/past.js",
    "keys/rights.js",
    "keys/selection.js",
    "keys/store.js",
    "keys/transfer.js",
    "keys/treemap.js",
    "keys/undo.js",
    "menu.js",
    "overview/answers.js",
    "overview/drawing.css",
    "overview/drawing.js",
    "overview/figures.js",
    "overview/parts.js",
    "overview/plots.js",
    "pages.css",
    "pages/advice.js",
    "pages/alarms.js",
    "pages/clients.js",
    "pages/cluster.js",
    "pages/consensus.js",
    "pages/events.js",
    "pages/flight.js",
    "pages/groups.js",
    "pages/heatmap.js",
    "pages/invariants.js",
    "pages/keys.js",
    "pages/leases.js",
    "pages/load.js",
    "pages/locks.js",
    "pages/login.js",
    "pages/maintenance.js",
    "pages/members.js",
    "pages/network.js",
    "pages/plans.js",
    "pages/regions.js",
    "pages/settings.js",
    "pages/sites.js",
    "pages/space.js",
    "pages/stores.js",
    "pages/tenants.js",
    "pages/transactions.js",
    "pages/users.js",
    "pages/watch.js",
    "pages/workload.js",
    "plot.js",
    "regions/names.js",
    "regions/shared.js",
    "samples.js",
    "state.js",
    "story.css",
    "story.js",
    "style.css",
    "troubles.js",
    "widgets.js",
];

pub(crate) fn serve(name: &str, request: &Parts) -> Response<Bytes> {
    let name = if name.is_empty() { "index.html" } else { name };
    let is_read = request.method == Method::GET || request.method == Method::HEAD;
    let Some((_, text)) = FILES.iter().find(|(known, _)| is_read && *known == name) else {
        return response(StatusCode::NOT_FOUND, "text/plain", "404 page not found\n");
    };
    let tag = HeaderValue::try_from(format!("\"{:x}\"", crc32c::crc32c(text.as_bytes()))).ok();
    let mut response = if request.headers.get(header::IF_NONE_MATCH) == tag.as_ref() {
        response(StatusCode::NOT_MODIFIED, content_type(name), "")
    } else {
        response(StatusCode::OK, content_type(name), text)
    };
    response.headers_mut().extend(tag.map(|tag| (header::ETAG, tag)));
    response
}

fn response(status: StatusCode, content_type: &'static str, text: &'static str) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(text));
    *response.status_mut() = status;
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
        (header::REFERRER_POLICY, "same-origin"),
        // The browser revalidates its copy each time, so an upgrade takes effect at once.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    response
        .headers_mut()
        .extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_files_together_are_under_375_kb() {
        assert!(FILES.iter().map(|(_, text)| text.len()).sum::<usize>() < 375_000);
    }

    #[test]
    fn a_file_that_the_browser_has_is_not_sent_again() {
        let (mut request, ()) = http::Request::new(()).into_parts();
        let tag = serve("", &request).headers()[header::ETAG].clone();
        request.headers.insert(header::IF_NONE_MATCH, tag);
        assert_eq!(serve("", &request).status(), StatusCode::NOT_MODIFIED);
        assert_eq!(serve("app.js", &request).status(), StatusCode::OK);
        assert_eq!(serve("../Cargo.toml", &request).status(), StatusCode::NOT_FOUND);
    }
}
