//! Parsers of single flag values.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    num::{IntErrorKind, ParseIntError},
    str::FromStr,
    time::Duration,
};

use quorate_net::socket_path;
use quorate_rpc::server::ListenAddress;

/// The reason that a value is invalid.
pub type ValueError = String;

/// Reads a whole number.
pub fn number<T: FromStr<Err = ParseIntError>>(text: &str) -> Result<T, ValueError> {
    text.parse().map_err(|error: ParseIntError| {
        let problem = match error.kind() {
            IntErrorKind::Empty => "a number is required",
            IntErrorKind::PosOverflow => "the number is too large",
            IntErrorKind::NegOverflow => "the number is too small",
            // `IntErrorKind` may grow.
            IntErrorKind::InvalidDigit | IntErrorKind::Zero | _ => "not a whole number",
        };
        problem.to_owned()
    })
}

/// Reads a whole number as Go's flags do: `0x1f`, `0o17`, `0b1`, `1_000`. With `has_octal`, a leading
/// zero makes it octal too.
pub fn go_integer(text: &str, has_octal: bool) -> Option<i128> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text).to_ascii_lowercase();
    if unsigned.split('_').any(str::is_empty) {
        return None;
    }
    let unsigned = unsigned.replace('_', "");
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x", digits)) => (16, digits),
        Some(("0o", digits)) => (8, digits),
        Some(("0b", digits)) => (2, digits),
        _ if has_octal && unsigned.starts_with('0') => (8, &*unsigned),
        _ => (10, &*unsigned),
    };
    if !digits.chars().all(|digit| digit.is_digit(radix)) {
        return None;
    }
    let number = i128::from_str_radix(digits, radix).ok()?;
    Some(if text.starts_with('-') { -number } else { number })
}

/// Refuses control characters, which would forge lines of logs and member lists.
pub fn printable(what: &str, text: &str) -> Result<(), ValueError> {
    match text.chars().find(|c| c.is_control()) {
        Some(control) => Err(format!("the {what} holds the control character {control:?}")),
        None => Ok(()),
    }
}

/// Reads a boolean as Go does.
pub fn boolean(text: &str) -> Result<bool, ValueError> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("neither true nor false".to_owned()),
    }
}

/// Reads a duration as Go writes it: `1h2m3.5s`, `300ms`.
pub fn duration(text: &str) -> Result<Duration, ValueError> {
    sum_of_units(text, unit_seconds)
        .ok_or_else(|| "not a duration such as 300ms, 1.5s or 2h45m".to_owned())
}

/// Adds up amounts that are each followed by a unit, whose length `seconds_of` knows.
pub(super) fn sum_of_units(text: &str, seconds_of: fn(&str) -> Option<f64>) -> Option<Duration> {
    if ["0", "+0", "-0"].contains(&text) {
        return Some(Duration::ZERO);
    }
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    let mut sum = 0.0;
    if rest.is_empty() {
        return None;
    }
    while !rest.is_empty() {
        let digits = rest.find(|c: char| c != '.' && !c.is_ascii_digit())?;
        let (amount, behind) = rest.split_at(digits);
        let letters = behind.find(|c: char| c == '.' || c.is_ascii_digit()).unwrap_or(behind.len());
        let (unit, behind) = behind.split_at(letters);
        sum += amount.parse::<f64>().ok()? * seconds_of(unit)?;
        rest = behind;
    }
    // Go's limit, 292 years. Adding much more to an instant would overflow.
    let is_in_range = |duration: &Duration| i64::try_from(duration.as_nanos()).is_ok();
    Duration::try_from_secs_f64(sum).ok().filter(is_in_range)
}

pub(super) fn unit_seconds(unit: &str) -> Option<f64> {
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

/// Reads a comma-separated list of `http://host:port`, `https://host:port`, `unix://path` or
/// `unixs://path`.
pub fn urls(text: &str) -> Result<Vec<String>, ValueError> {
    no_credentials(text)?;
    let urls = text.split(',').map(str::trim).map(url).collect::<Result<Vec<_>, _>>()?;
    if urls.is_empty() { Err("no URL".to_owned()) } else { Ok(urls) }
}

/// Checks a whole list before an error quotes a part of it: a password may contain a comma.
fn no_credentials(list: &str) -> Result<(), ValueError> {
    let is_socket = |url: &str| url.trim_start().to_ascii_lowercase().starts_with("unix");
    for part in list.split(',') {
        // A member's name may hold these characters.
        let url =
            part.split_once('=').filter(|(name, url)| !name.contains(':') && url.contains(':'));
        match url.map_or(part, |(_, url)| url) {
            url if is_socket(url) => {}
            url if url.contains('@') => return Err("URL must not contain a user".to_owned()),
            url if url.contains('?') => return Err("URL must not contain a query".to_owned()),
            _ => {}
        }
    }
    Ok(())
}

fn url(text: &str) -> Result<String, ValueError> {
    printable("URL", text)?;
    let socket = || text.split_once(':').filter(|(scheme, _)| ["unix", "unixs"].contains(scheme));
    let (scheme, rest) = text
        .split_once("://")
        .or_else(socket)
        .ok_or_else(|| format!("URL scheme must be http, https, unix, or unixs: {text}"))?;
    match scheme.to_ascii_lowercase().as_str() {
        "http" | "https" => {}
        "unix" | "unixs" if rest.is_empty() => return Err(format!("URL names no socket: {text}")),
        socket @ ("unix" | "unixs") => return Ok(format!("{socket}://{rest}")),
        _ => return Err(format!("URL scheme must be http, https, unix, or unixs: {text}")),
    }
    if rest.contains(['/', '#']) {
        return Err(format!("URL must not contain a path: {text}"));
    }
    if rest.contains(char::is_whitespace) {
        return Err(format!("URL must not contain a space: {text:?}"));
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

/// The host of a URL from [`urls`]; `localhost` if it is empty.
pub fn host_of(url: &str) -> &str {
    match quorate_net::host_of(url) {
        "" => "localhost",
        host => host,
    }
}

/// Splits `host:port`; an IPv6 host is in brackets.
fn host_port(place: &str) -> Option<(&str, u16)> {
    let (host, port) = place.rsplit_once(':')?;
    let host = match host.strip_prefix('[') {
        Some(inner) => inner.strip_suffix(']')?,
        None if host.contains(':') => return None,
        None => host,
    };
    Some((host, port.parse().ok()?))
}

/// The listen address of a URL from [`urls`]. As in etcd, the host must be an IP address or
/// `localhost`.
fn listen_address(url: &str) -> Result<SocketAddr, ValueError> {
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

/// The peer listen address of a URL from [`urls`].
pub fn peer_address(url: &str) -> Result<String, ValueError> {
    if socket_path(url).is_some() {
        Ok(url.to_owned())
    } else if is_secure(url) {
        listen_address(url).map(|it| format!("https://{it}"))
    } else {
        listen_address(url).map(|it| it.to_string())
    }
}

/// The client listen address of a URL from [`urls`].
pub fn client_address(url: &str) -> Result<ListenAddress, ValueError> {
    match (socket_path(url), is_secure(url)) {
        (Some(path), false) => Ok(ListenAddress::Unix(path.into())),
        (Some(path), true) => Ok(ListenAddress::UnixTls(path.into())),
        (None, false) => listen_address(url).map(ListenAddress::Tcp),
        (None, true) => listen_address(url).map(ListenAddress::Tls),
    }
}

/// Whether a URL from [`urls`] uses TLS.
pub fn is_secure(url: &str) -> bool {
    url.starts_with("https://") || url.starts_with("unixs://")
}

/// Reads `name=url,name=url`; a member with several URLs appears several times.
pub fn cluster(text: &str) -> Result<BTreeMap<String, Vec<String>>, ValueError> {
    no_credentials(text)?;
    let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for part in text.split(',').filter(|part| !part.trim().is_empty()) {
        let (name, address) =
            part.split_once('=').ok_or_else(|| format!("{part:?} is not name=URL"))?;
        printable("name", name)?;
        // Spaces are part of a name, as in etcd.
        members.entry(name.to_owned()).or_default().push(url(address.trim())?);
    }
    if members.is_empty() { Err("no member".to_owned()) } else { Ok(members) }
}
