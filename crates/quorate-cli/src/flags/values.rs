//! How single values are written.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    num::{IntErrorKind, ParseIntError},
    str::FromStr,
    time::Duration,
};

use quorate_etcd::serve::ListenAddress;
use quorate_net::socket_path;

/// Why a value is not one.
pub(crate) type Problem = String;

/// Reads a whole number.
pub(super) fn number<T: FromStr<Err = ParseIntError>>(text: &str) -> Result<T, Problem> {
    text.parse().map_err(|error: ParseIntError| {
        let problem = match error.kind() {
            IntErrorKind::Empty => "there is no number",
            IntErrorKind::PosOverflow => "the number is too large",
            IntErrorKind::NegOverflow => "the number is too small",
            // `IntErrorKind` may grow.
            IntErrorKind::InvalidDigit | IntErrorKind::Zero | _ => "not a whole number",
        };
        problem.to_owned()
    })
}

/// Reads a truth value as Go does.
pub(super) fn boolean(text: &str) -> Result<bool, Problem> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("neither true nor false".to_owned()),
    }
}

/// Reads a duration as Go writes it: `1h2m3.5s`, `300ms`.
pub(crate) fn duration(text: &str) -> Result<Duration, Problem> {
    let problem = || "not a duration such as 300ms, 1.5s or 2h45m".to_owned();
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    let mut sum = 0.0;
    if rest.is_empty() {
        return Err(problem());
    }
    while !rest.is_empty() {
        let digits = rest.find(|c: char| c != '.' && !c.is_ascii_digit()).ok_or_else(problem)?;
        let (amount, behind) = rest.split_at(digits);
        let letters = behind.find(|c: char| c == '.' || c.is_ascii_digit()).unwrap_or(behind.len());
        let (unit, behind) = behind.split_at(letters);
        let amount: f64 = amount.parse().map_err(|_| problem())?;
        sum += amount * unit_seconds(unit).ok_or_else(problem)?;
        rest = behind;
    }
    Duration::try_from_secs_f64(sum).map_err(|_| problem())
}

fn unit_seconds(unit: &str) -> Option<f64> {
    Some(match unit {
        "ns" => 1e-9,
        "us" | "µs" | "μs" => 1e-6,
        "ms" => 1e-3,
        "s" => 1.0,
        "m" => 60.0,
        "h" => 3600.0,
        _ => return None,
    })
}

/// Reads a list of `http://host:port`, `https://host:port`, `unix://path` or `unixs://path`, separated by commas.
pub(super) fn urls(text: &str) -> Result<Vec<String>, Problem> {
    let urls = text.split(',').map(str::trim).map(url).collect::<Result<Vec<_>, _>>()?;
    if urls.is_empty() { Err("no URL".to_owned()) } else { Ok(urls) }
}

fn url(text: &str) -> Result<String, Problem> {
    let (scheme, rest) = text
        .split_once("://")
        .ok_or_else(|| format!("URL scheme must be http, https, unix, or unixs: {text}"))?;
    match scheme.to_ascii_lowercase().as_str() {
        "http" | "https" => {}
        "unix" | "unixs" if rest.is_empty() => return Err(format!("URL names no socket: {text}")),
        socket @ ("unix" | "unixs") => return Ok(format!("{socket}://{rest}")),
        _ => return Err(format!("URL scheme must be http, https, unix, or unixs: {text}")),
    }
    if rest.contains('@') {
        return Err(format!("URL must not contain a user: {text}"));
    }
    if rest.contains(['/', '?', '#']) {
        return Err(format!("URL must not contain a path: {text}"));
    }
    if rest.contains(char::is_whitespace) {
        return Err(format!("URL must not contain a blank: {text:?}"));
    }
    let (host, port) = host_port(rest).ok_or_else(|| {
        format!("URL address does not have the form \"host:port\", with a port up to 65535: {text}")
    })?;
    if host.is_empty() && !rest.starts_with(':') {
        return Err(format!("URL names no host: {text}"));
    }
    Ok(format!(
        "{}://{}:{port}",
        scheme.to_ascii_lowercase(),
        if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
    ))
}

/// The host in a URL that [`urls`] gave; a name that stands for all addresses is none that anybody asks for.
pub(super) fn host_of(url: &str) -> &str {
    match quorate_net::host_of(url) {
        "" => "localhost",
        host => host,
    }
}

/// Splits `host:port`; an IPv6 host stands in brackets.
fn host_port(place: &str) -> Option<(&str, u16)> {
    let (host, port) = place.rsplit_once(':')?;
    let host = match host.strip_prefix('[') {
        Some(inner) => inner.strip_suffix(']')?,
        None if host.contains(':') => return None,
        None => host,
    };
    Some((host, port.parse().ok()?))
}

/// Where to listen for a URL that [`urls`] gave: an address of this machine, not a name, as etcd demands.
fn listen_address(url: &str) -> Result<SocketAddr, Problem> {
    let place = url.split_once("://").map_or(url, |(_, place)| place);
    let (host, port) = host_port(place).ok_or_else(|| format!("no address: {url}"))?;
    let ip = match host {
        "localhost" => IpAddr::V4(Ipv4Addr::LOCALHOST),
        "" => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        _ => host.parse().map_err(|_| {
            format!("expected IP in URL for binding ({url}): 0.0.0.0 is all addresses; names belong in the advertised URLs")
        })?,
    };
    Ok(SocketAddr::new(ip, port))
}

/// Where to listen for peers, for a URL that [`urls`] gave.
pub(super) fn peer_address(url: &str) -> Result<String, Problem> {
    if socket_path(url).is_some() {
        Ok(url.to_owned())
    } else if is_secure(url) {
        listen_address(url).map(|it| format!("https://{it}"))
    } else {
        listen_address(url).map(|it| it.to_string())
    }
}

/// The same for clients.
pub(super) fn client_address(url: &str) -> Result<ListenAddress, Problem> {
    match (socket_path(url), is_secure(url)) {
        (Some(path), false) => Ok(ListenAddress::Unix(path.into())),
        (Some(path), true) => Ok(ListenAddress::UnixTls(path.into())),
        (None, false) => listen_address(url).map(ListenAddress::Tcp),
        (None, true) => listen_address(url).map(ListenAddress::Tls),
    }
}

/// Whether TLS is spoken at a URL that [`urls`] gave.
pub(super) fn is_secure(url: &str) -> bool {
    url.starts_with("https://") || url.starts_with("unixs://")
}

/// Reads `name=url,name=url`; a member with several URLs stands there several times.
pub(crate) fn cluster(text: &str) -> Result<BTreeMap<String, Vec<String>>, Problem> {
    let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for part in text.split(',').filter(|part| !part.trim().is_empty()) {
        let (name, address) =
            part.split_once('=').ok_or_else(|| format!("{part:?} is not name=URL"))?;
        // A blank belongs to a name, as in etcd.
        members.entry(name.to_owned()).or_default().push(url(address.trim())?);
    }
    if members.is_empty() { Err("no member".to_owned()) } else { Ok(members) }
}
