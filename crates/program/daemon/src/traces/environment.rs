//! The `OTEL_*` variables. They apply only while tracing is on, and a flag overrides its variable.
//!
//! Platforms set these variables for every process, so an unsupported value gives a warning and
//! never stops the start. Warnings show no values: headers and URLs may hold credentials.

use std::{collections::BTreeMap, ffi::OsString, time::Duration};

use percent_encoding::percent_decode_str;
use quorate_etcd_api::trace::TraceSettings;
use tonic::codegen::http::{HeaderMap, HeaderName, HeaderValue, Uri};

/// The default timeout of one export attempt, including the connection.
pub(super) const EXPORT_TIME_DEFAULT: Duration = Duration::from_secs(5);
/// The longest timeout that the variable may set.
pub(super) const EXPORT_TIME_MAX: Duration = Duration::from_mins(1);

/// The exporter's settings that have no flag.
#[derive(Clone, Debug)]
pub(crate) struct ExportOptions {
    /// Metadata of each export. The values are marked as sensitive, so `Debug` hides them.
    pub(super) headers: HeaderMap,
    pub(super) timeout: Duration,
    /// Attributes of the resource, besides the service's name, instance and version.
    pub(super) attributes: BTreeMap<String, String>,
}

impl Default for ExportOptions {
    fn default() -> Self {
        Self {
            headers: HeaderMap::new(),
            timeout: EXPORT_TIME_DEFAULT,
            attributes: BTreeMap::new(),
        }
    }
}

/// The `OTEL_*` variables that are set, not empty and not read yet.
#[derive(Debug, Default)]
pub(crate) struct OtelVariables {
    unread: BTreeMap<String, String>,
    warnings: Vec<String>,
}

impl OtelVariables {
    pub(crate) fn of(environment: &[(OsString, OsString)]) -> Self {
        let set = environment.iter().filter(|(_, value)| !value.is_empty());
        let text = |(name, value): &(OsString, OsString)| {
            let name = name.to_str().filter(|name| name.starts_with("OTEL_"))?;
            Some((name.to_owned(), value.to_string_lossy().into_owned()))
        };
        Self { unread: set.filter_map(text).collect(), warnings: Vec::new() }
    }

    /// Fills in the `settings` whose flags, such as `distributed-tracing-address`, were not given
    /// according to `has_flag`. Adds a warning for each variable that has no effect.
    pub(crate) fn apply(
        mut self,
        settings: &mut TraceSettings,
        has_flag: impl Fn(&str) -> bool,
        warnings: &mut Vec<String>,
    ) -> ExportOptions {
        if !settings.is_enabled {
            return ExportOptions::default();
        }
        let (address, headers) = self.collector();
        if let Some(address) = address.filter(|_| !has_flag("distributed-tracing-address")) {
            settings.address = address;
        }
        let mut attributes = self.read("OTEL_RESOURCE_ATTRIBUTES", pairs).unwrap_or_default();
        let service = self.unread.remove("OTEL_SERVICE_NAME").or(attributes.remove("service.name"));
        if let Some(service) = service.filter(|_| !has_flag("distributed-tracing-service-name")) {
            settings.service_name = service;
        }
        let instance = attributes.remove("service.instance.id");
        if let Some(instance) = instance.filter(|_| settings.instance_id.is_empty()) {
            settings.instance_id = instance;
        }
        attributes.remove("service.version");
        let name = self.exporter_variable("TIMEOUT");
        let timeout = self.read(&name, timeout).unwrap_or(EXPORT_TIME_DEFAULT);
        warnings.append(&mut self.warnings);
        warnings.extend(self.unread.keys().map(|name| format!("{name}: not used")));
        ExportOptions { headers, timeout, attributes }
    }

    /// The collector's address and headers. Both are left unread if the variables describe a
    /// collector that this exporter cannot reach: its credentials must not go to another one, or
    /// travel without TLS.
    fn collector(&mut self) -> (Option<String>, HeaderMap) {
        let [protocol, endpoint, headers] =
            ["PROTOCOL", "ENDPOINT", "HEADERS"].map(|option| self.exporter_variable(option));
        if self.unread.contains_key(&protocol) && self.read(&protocol, grpc).is_none() {
            return (None, HeaderMap::new());
        }
        let has_endpoint = self.unread.contains_key(&endpoint);
        let address = self.read(&endpoint, address);
        if has_endpoint && address.is_none() {
            return (None, HeaderMap::new());
        }
        (address, self.read(&headers, metadata).unwrap_or_default())
    }

    /// The variable that applies to an exporter `option`: the one for traces, or the general one.
    fn exporter_variable(&mut self, option: &str) -> String {
        let general = format!("OTEL_EXPORTER_OTLP_{option}");
        let specific = format!("OTEL_EXPORTER_OTLP_TRACES_{option}");
        if !self.unread.contains_key(&specific) {
            return general;
        }
        self.unread.remove(&general);
        specific
    }

    /// The value of the variable `name`, if it is set and valid.
    fn read<T>(&mut self, name: &str, parse: fn(&str) -> Result<T, &'static str>) -> Option<T> {
        let parsed = parse(self.unread.remove(name)?.trim());
        parsed.map_err(|why| self.warnings.push(format!("{name}: not used, {why}"))).ok()
    }
}

fn grpc(protocol: &str) -> Result<(), &'static str> {
    if protocol == "grpc" { Ok(()) } else { Err("only grpc is supported") }
}

/// `host:port` of an `http://` URL.
fn address(url: &str) -> Result<String, &'static str> {
    let url = url.parse::<Uri>().ok().filter(|url| url.scheme_str() == Some("http"));
    let authority = url.as_ref().and_then(Uri::authority);
    let plain = authority.filter(|it| it.port().is_some() && !it.as_str().contains('@'));
    plain.map(ToString::to_string).ok_or("expected http://host:port, since there is no TLS")
}

fn timeout(milliseconds: &str) -> Result<Duration, &'static str> {
    let timeout = milliseconds.parse().ok().map(Duration::from_millis);
    timeout
        .filter(|timeout| !timeout.is_zero() && *timeout <= EXPORT_TIME_MAX)
        .ok_or("expected milliseconds from 1 to 60000")
}

/// Reads `key=value,key=value`, where the values are percent-encoded.
fn pairs(list: &str) -> Result<BTreeMap<String, String>, &'static str> {
    let pair = |item: &str| {
        let (key, value) = item.split_once('=').filter(|(key, _)| !key.trim().is_empty())?;
        let value = percent_decode_str(value.trim()).decode_utf8().ok()?;
        Some((key.trim().to_owned(), value.into_owned()))
    };
    let items = list.split(',').filter(|item| !item.trim().is_empty());
    items.map(pair).collect::<Option<_>>().ok_or("expected key=value,key=value")
}

fn metadata(list: &str) -> Result<HeaderMap, &'static str> {
    let header = |(name, value): (String, String)| {
        let mut value = HeaderValue::try_from(value).ok()?;
        value.set_sensitive(true);
        Some((HeaderName::try_from(name).ok()?, value))
    };
    let mut headers = HeaderMap::new();
    for pair in pairs(list)? {
        let (name, value) = header(pair).ok_or("an entry is not a valid HTTP header")?;
        headers.try_insert(name, value).map_err(|_| "there are too many headers")?;
    }
    Ok(headers)
}
