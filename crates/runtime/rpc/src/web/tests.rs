use http::Request;

use super::*;

const BROWSER: &str = "user-agent: Mozilla/5.0 (X11)";
const WEBSOCKET: &str = "upgrade: websocket";

fn access(origins: &[&str], hosts: &[&str]) -> WebAccess {
    let owned = |list: &[&str]| list.iter().map(ToString::to_string).collect();
    WebAccess { origins: owned(origins), hosts: owned(hosts), own_urls: owned(&["http://db1:1"]) }
}

fn request(host: &str, headers: &[&str]) -> Parts {
    let mut request = Request::get("/").header(HOST, host);
    for (name, value) in headers.iter().map(|it| it.split_once(": ").unwrap()) {
        request = request.header(name, value);
    }
    request.body(()).unwrap().into_parts().0
}

fn status_at(access: &WebAccess, client: &ClientInfo, host: &str, headers: &[&str]) -> u16 {
    access.check(&request(host, headers), client).map_or_else(|it| it.status().as_u16(), |()| 200)
}

fn status(access: &WebAccess, host: &str, headers: &[&str]) -> u16 {
    status_at(access, &ClientInfo::default(), host, headers)
}

#[test]
fn page_of_another_origin_is_refused() {
    let access = access(&["https://app"], &[]);
    for origin in ["http://ads", "null", "http://127.0.0.1:2", "http://127.0.0.1", "127.0.0.1:1"] {
        let origin = format!("origin: {origin}");
        assert_eq!(status(&access, "127.0.0.1:1", &[&origin]), 403, "{origin}");
        assert_eq!(status(&access, "127.0.0.1:1", &[&origin, WEBSOCKET, BROWSER]), 403, "{origin}");
    }
    assert_eq!(status(&access, "127.0.0.1:1", &["origin: https://app"]), 200);
}

#[test]
fn rebound_page_is_refused_with_or_without_an_origin() {
    for access in [access(&[], &[]), access(&[], &["*"]), access(&["https://app"], &[])] {
        for headers in [
            &["origin: http://ads:1"][..],
            &["origin: http://ads:1", "sec-fetch-site: same-origin", "x-forwarded-host: ads:1"],
            &["origin: http://ads:1", WEBSOCKET, BROWSER],
            &[BROWSER],
            &["user-agent: node", "accept-language: *"],
            &["sec-fetch-site: same-origin", "sec-fetch-mode: cors"],
        ] {
            assert_eq!(status(&access, "ads:1", headers), 421, "{headers:?}");
            let metrics = ClientInfo::plain(ListenerRole::Metrics, None);
            assert_eq!(status_at(&access, &metrics, "ads:1", headers), 421, "{headers:?}");
        }
    }
}

#[test]
fn programs_use_any_host_name() {
    let access = WebAccess::default();
    for headers in [
        &["user-agent: curl/8"][..],
        &["user-agent: node", "accept-language: *", "sec-fetch-mode: cors"],
        &["user-agent: Mozilla/5.0 (Windows NT 10.0) WindowsPowerShell/5.1"],
        &[WEBSOCKET, "origin: http://any:1"],
        &[WEBSOCKET, "origin: ws://any/v3/watch"],
    ] {
        assert_eq!(status(&access, "any:1", headers), 200, "{headers:?}");
    }
    for origin in ["origin: http://other:1", "origin: http://any:2"] {
        assert_eq!(status(&access, "any:1", &[WEBSOCKET, origin]), 403, "{origin}");
    }
}

#[test]
fn own_page_is_served_under_known_names() {
    let open = |access: &WebAccess, host: &str| {
        let origin = format!("origin: http://{host}");
        [status(access, host, &[BROWSER]), status(access, host, &[BROWSER, &origin])]
    };
    for host in ["localhost:9", "10.0.0.1:9", "[::1]:9", "DB1:9"] {
        assert_eq!(open(&access(&[], &[]), host), [200; 2], "{host}");
    }
    assert_eq!(open(&access(&[], &[]), "proxy:9"), [421; 2]);
    assert_eq!(open(&access(&["http://proxy:9/"], &[]), "proxy:9"), [200; 2]);
    assert_eq!(open(&access(&[], &["proxy"]), "proxy:9"), [200; 2]);
    assert_eq!(open(&access(&["*"], &[]), "proxy:9"), [200; 2]);
}

#[test]
fn listed_proxy_may_change_the_host() {
    let listed = access(&[], &["proxy", "10.0.0.1"]);
    let origin = "origin: https://proxy:9";
    for (host, sign) in [
        ("proxy", BROWSER),
        ("10.0.0.1:1", "sec-fetch-site: same-origin"),
        ("10.0.0.1:1", "x-forwarded-host: proxy:9"),
    ] {
        assert_eq!(status(&listed, host, &[origin, sign]), 200, "{sign}");
        assert_ne!(status(&access(&[], &[]), host, &[origin, sign]), 200, "{sign}");
    }
    assert_eq!(status(&listed, "proxy:1", &[origin, BROWSER]), 403);
}

#[test]
fn certificate_vouches_for_the_name_but_not_for_a_plain_page() {
    let secure = ClientInfo { is_secure: true, ..ClientInfo::default() };
    let status = |headers: &[&str]| status_at(&access(&[], &["other"]), &secure, "any", headers);
    assert_eq!(status(&[BROWSER]), 200);
    assert_eq!(status(&[BROWSER, "origin: https://any"]), 200);
    assert_eq!(status(&[BROWSER, "origin: http://any"]), 403);
}

#[test]
fn only_listed_origins_may_read_a_response() {
    let allowed = |origins: &[&str]| {
        let mut response = HeaderMap::new();
        access(origins, &[]).add_cors_headers(&request("a", &["origin: http://b"]), &mut response);
        text(&response, ACCESS_CONTROL_ALLOW_ORIGIN.as_str()).to_owned()
    };
    let lists = [&[][..], &["http://c"], &["http://b"], &["*"]];
    assert_eq!(lists.map(allowed), ["", "", "http://b", "*"]);
}

#[test]
fn list_of_hosts_binds_programs_too_except_on_the_port_for_metrics() {
    let access = access(&["*"], &["listed"]);
    assert_eq!(status(&access, "listed:1", &[]), 200);
    assert_eq!(status(&access, "other:1", &[]), 421);
    let metrics = ClientInfo::plain(ListenerRole::Metrics, None);
    assert_eq!(status_at(&access, &metrics, "other:1", &[]), 200);
}

#[test]
fn origin_or_browser_alone_marks_a_page() {
    let signs = ["origin: http://b", BROWSER, "user-agent: curl/8"];
    assert_eq!(signs.map(|it| is_from_page(&request("a", &[it]).headers)), [true, true, false]);
}
