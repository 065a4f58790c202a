//! `clients`: who is connected to each endpoint, watching, slow or refused.

use std::time::Duration;

use clap::{Args, ValueEnum};
use prost::Message;
use quorate_cli_common::{CliError, go, output};
use quorate_etcd_common::LISTED_CLIENTS_MAX;
use quorate_etcd_proto::inspect::{
    Client, ClientCall, ClientRefusals, ClientsRequest, ClientsResponse, WatchedRange,
    clients_request::Order,
};
use serde::Serialize;

use super::endpoint;
use crate::{
    args::bad_arguments,
    client::session::{CallError, Session},
    print::{Answer, Format, Lines, Table, json, shown_text, shown_time},
};

const HEAD: [&str; 10] =
    ["ADDRESS", "USER", "API", "AGE", "CALLS", "WATCHES", "LAG", "SLOW", "REFUSED", "AGENT"];

/// `clients`
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct ClientsArgs {
    /// Use all endpoints from the cluster member list
    #[arg(long)]
    cluster: bool,
    /// Order open connections by this column, the largest first
    #[arg(long, value_enum, default_value_t = Column::Calls)]
    sort_by: Column,
    /// Maximum number of open connections of each endpoint, and of closed ones
    #[arg(
        long,
        default_value_t = 20,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(LISTED_CLIENTS_MAX))
    )]
    limit: u32,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Column {
    Calls,
    Watches,
    Lag,
    Slow,
    Refused,
    Age,
}

/// Asks each endpoint, which needs no quorum for it. The exit code is 1 if any does not answer.
pub(crate) async fn run(session: &Session, args: ClientsArgs) -> Result<(), CliError> {
    let order = match args.sort_by {
        Column::Calls => Order::Calls,
        Column::Watches => Order::Watches,
        Column::Lag => Order::Lag,
        Column::Slow => Order::Slow,
        Column::Refused => Order::Refused,
        Column::Age => Order::Age,
    };
    let request = ClientsRequest { order: order.into(), limit: args.limit };
    let endpoints =
        if args.cluster { endpoint::members(session, false).await? } else { session.endpoints() };
    if session.format == Format::Protobuf && endpoints.len() > 1 {
        return Err(bad_arguments("-w protobuf prints one message: give one endpoint, or -w json"));
    }
    let mut lists = Lists(Vec::new());
    let mut outcome = Ok(());
    for endpoint in endpoints {
        match ask(session, &endpoint, request).await {
            // A member may have several URLs.
            Ok(list) if lists.0.iter().any(|(_, known)| member(known) == member(&list)) => {}
            Ok(list) => lists.0.push((endpoint, list)),
            Err(CallError { text, .. }) => {
                output::complain(format_args!(
                    "Failed to get the clients of endpoint {endpoint} ({text})"
                ));
                output::advise(&text);
                outcome = Err(CliError::Silent(1));
            }
        }
    }
    if !lists.0.is_empty() {
        session.show(&lists)?;
    }
    outcome
}

async fn ask(
    session: &Session,
    endpoint: &str,
    request: ClientsRequest,
) -> Result<ClientsResponse, CallError> {
    session.connect_to(endpoint).await?.unary(&request).await
}

fn member(list: &ClientsResponse) -> Option<(u64, u64)> {
    list.header.map(|header| (header.cluster_id, header.member_id))
}

/// The answer of each endpoint.
struct Lists(Vec<(String, ClientsResponse)>);

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { shown_text(text.as_bytes()) }
}

/// A server's sentence, which is quoted only if it has more than printable characters.
fn sentence(text: &str) -> String {
    let quoted = go::quoted_visibly(text.as_bytes());
    if quoted.len() == text.len() + 2 { text.to_owned() } else { quoted }
}

fn between(earlier_ms: u64, later_ms: u64) -> String {
    go::duration(Duration::from_secs(later_ms.saturating_sub(earlier_ms) / 1000))
}

fn refusals(client: &Client) -> [(&'static str, u64); 4] {
    let ClientRefusals { denied, over_quota, too_large, too_many } =
        client.refusals.unwrap_or_default();
    [
        ("denied", denied),
        ("over quota", over_quota),
        ("too large", too_large),
        ("too many", too_many),
    ]
}

fn row(client: &Client, now_ms: u64) -> Vec<String> {
    let user = match (client.user.as_str(), client.common_name.as_str()) {
        ("", "") => "(no user)".to_owned(),
        ("", name) => format!("{} (certificate)", shown_text(name.as_bytes())),
        (user, _) => shown_text(user.as_bytes()),
    };
    let age =
        between(client.opened_ms, if client.closed_ms > 0 { client.closed_ms } else { now_ms });
    let refused = refusals(client).iter().fold(0_u64, |sum, it| sum.saturating_add(it.1));
    let figures = [client.calls, client.watches, client.watch_lag, client.slow_calls, refused];
    let names = [or_dash(&client.address), user, or_dash(&client.api), age];
    let figures = figures.map(|figure| figure.to_string());
    names.into_iter().chain(figures).chain([or_dash(&client.user_agent)]).collect()
}

fn range(key: &[u8], range_end: &[u8]) -> String {
    match range_end {
        [] => shown_text(key),
        [0] => format!("{} (and all after it)", shown_text(key)),
        end => format!("[{}, {})", shown_text(key), shown_text(end)),
    }
}

fn watched(client: &Client) -> Option<String> {
    let shown = |it: &WatchedRange| match (it.is_prefix, &it.key[..]) {
        (true, []) => "(all keys)".to_owned(),
        (true, prefix) => format!("{} (prefix)", shown_text(prefix)),
        (false, key) => range(key, &it.range_end),
    };
    let ranges: Vec<_> = client.watched.iter().map(shown).collect();
    let more = client.watches.saturating_sub(ranges.len() as u64);
    let rest = if more > 0 { format!(" and {more} more") } else { String::new() };
    (!ranges.is_empty()).then(|| ranges.join(", ") + &rest)
}

fn call(call: &ClientCall, now_ms: u64) -> String {
    let mut words = vec![format!("{} ago", between(call.time_ms, now_ms)), or_dash(&call.method)];
    words.extend((!call.key.is_empty()).then(|| range(&call.key, &call.range_end)));
    words.extend((!call.user.is_empty()).then(|| format!("by {}", or_dash(&call.user))));
    let took = go::duration(Duration::from_millis(call.took_ms));
    words.extend((call.took_ms > 0).then(|| format!("took {took}")));
    let error = (!call.error.is_empty()).then(|| sentence(&call.error));
    [words.join(" ")].into_iter().chain(error).collect::<Vec<_>>().join(": ")
}

/// The lines below a connection's row.
fn details(client: &Client, now_ms: u64) -> Vec<String> {
    let slow = client.last_slow.as_ref().map(|it| format!("slow, last {}", call(it, now_ms)));
    let refused = client.last_refused.as_ref().map(|it| {
        let kinds = refusals(client).into_iter().filter(|(_, count)| *count > 0);
        let kinds: Vec<_> = kinds.map(|(kind, count)| format!("{count} {kind}")).collect();
        format!("{}, last {}", kinds.join(", "), call(it, now_ms))
    });
    let watches = watched(client).map(|ranges| format!("watches {ranges}"));
    [watches, slow, refused].into_iter().flatten().collect()
}

fn section(out: &mut Lines, title: &str, clients: &[Client], count: u64, now_ms: u64) {
    let shown = clients.len() as u64;
    let part = if shown < count { format!(", {shown} shown") } else { String::new() };
    out.line(format_args!("{title}: {count}{part}"));
    let mut lines = Table::new(&HEAD, clients.iter().map(|it| row(it, now_ms))).plain().into_iter();
    out.line(lines.next().unwrap_or_default());
    for (line, client) in lines.zip(clients) {
        out.line(line);
        for detail in details(client, now_ms) {
            out.line(format_args!("  {detail}"));
        }
    }
}

fn client_fields(out: &mut Lines, client: &Client) {
    out.field("ID", client.id);
    for (name, text) in [
        ("Address", &client.address),
        ("User", &client.user),
        ("CommonName", &client.common_name),
        ("API", &client.api),
        ("UserAgent", &client.user_agent),
        ("Opened", &shown_time(client.opened_ms)),
    ] {
        out.quoted(name, text.as_bytes());
    }
    if client.closed_ms > 0 {
        out.quoted("Closed", shown_time(client.closed_ms).as_bytes());
    }
    out.field("Calls", client.calls);
    out.field("SlowCalls", client.slow_calls);
    let kinds = ["Denied", "OverQuota", "TooLarge", "TooMany"];
    for (name, (_, count)) in kinds.into_iter().zip(refusals(client)) {
        out.field(name, count);
    }
    out.field("Watches", client.watches);
    out.field("WatchLag", client.watch_lag);
    for range in &client.watched {
        out.quoted(if range.is_prefix { "WatchedPrefix" } else { "WatchedKey" }, &range.key);
        if !range.range_end.is_empty() {
            out.quoted("WatchedRangeEnd", &range.range_end);
        }
    }
    for (prefix, call) in [("LastSlow", &client.last_slow), ("LastRefused", &client.last_refused)] {
        let Some(call) = call else { continue };
        out.quoted(&format!("{prefix}Time"), shown_time(call.time_ms).as_bytes());
        out.quoted(&format!("{prefix}Method"), call.method.as_bytes());
        out.quoted(&format!("{prefix}User"), call.user.as_bytes());
        out.quoted(&format!("{prefix}Key"), &call.key);
        out.quoted(&format!("{prefix}RangeEnd"), &call.range_end);
        out.field(&format!("{prefix}TookMs"), call.took_ms);
        out.quoted(&format!("{prefix}Error"), call.error.as_bytes());
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ListJson {
    endpoint: String,
    clients: json::MessageJson,
}

impl Answer for Lists {
    fn simple(&self, out: &mut Lines) {
        for (nth, (endpoint, list)) in self.0.iter().enumerate() {
            let gap = if nth > 0 { "\n" } else { "" };
            let title = format!("{gap}Open connections at {endpoint}");
            section(out, &title, &list.open, list.open_count, list.time_ms);
            if !list.closed.is_empty() {
                let title = "\nClosed after a slow or refused call";
                section(out, title, &list.closed, list.closed_count, list.time_ms);
            }
        }
    }

    fn fields(&self, out: &mut Lines) {
        for (endpoint, list) in &self.0 {
            out.header(list.header.as_ref());
            out.quoted("Endpoint", endpoint.as_bytes());
            out.field("OpenCount", list.open_count);
            out.field("ClosedCount", list.closed_count);
            out.line("");
            for client in list.open.iter().chain(&list.closed) {
                client_fields(out, client);
                out.line("");
            }
        }
    }

    fn json(&self) -> impl Serialize {
        let of_endpoint = |(endpoint, list): &(String, ClientsResponse)| ListJson {
            endpoint: endpoint.clone(),
            clients: json::message("quorate.ClientsResponse", list),
        };
        self.0.iter().map(of_endpoint).collect::<Vec<_>>()
    }

    fn table(&self) -> Option<Table> {
        let rows = self.0.iter().flat_map(|(endpoint, list)| {
            list.open.iter().chain(&list.closed).map(move |client| {
                let state = if client.closed_ms > 0 { "closed" } else { "open" };
                let details = details(client, list.time_ms).join("; ");
                let more = vec![endpoint.clone(), state.to_owned(), details];
                [row(client, list.time_ms), more].concat()
            })
        });
        Some(Table::new(&[&HEAD[..], &["ENDPOINT", "STATE", "DETAILS"]].concat(), rows))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        self.0.first().map(|(_, list)| list.encode_to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_a_client_cannot_forge_a_line() {
        let evil = || "x\n\x1b[A".to_owned();
        let refused =
            ClientCall { user: evil(), key: evil().into(), error: evil(), ..ClientCall::default() };
        let client = Client {
            common_name: evil(),
            user_agent: evil(),
            last_refused: Some(refused),
            watched: vec![WatchedRange { key: evil().into(), ..WatchedRange::default() }],
            ..Client::default()
        };
        let text = [row(&client, 0), details(&client, 0)].concat().concat();
        assert_eq!(text.matches(r#""x\n\x1b[A""#).count(), 6, "{text}");
        assert!(!text.contains(char::is_control), "{text}");
    }
}
