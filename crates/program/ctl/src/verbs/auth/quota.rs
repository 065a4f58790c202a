//! `quota list set remove rate`: the limits of tenants.

use std::ffi::OsString;

use clap::{ArgGroup, Subcommand};
use prost::Message;
use quorate_cli_common::{CliError, flags::sizes, output};
use quorate_duties::{HealthFinding, Severity, codes};
use quorate_etcd_proto::inspect::{
    Quota, QuotaUsage, Rate, RateUsage, TenantChange, TenantsRequest, TenantsResponse,
    tenant_change::Change,
};
use serde::Serialize;

use crate::{
    args::bytes,
    client::{channel::Channel, health, rpc::NO_TIMEOUT, session::Session},
    print::{Answer, Lines, Table, json, shown_text, units::size},
};

/// `quota`
#[derive(Debug, Subcommand)]
pub(crate) enum QuotaVerb {
    /// Show the quotas of prefixes and the rates of users, with their use
    List,
    /// Limit the bytes and keys of a prefix; without limits it is only measured
    Set {
        /// The prefix, which must not overlap that of another quota
        prefix: OsString,
        /// Limit for live keys, such as 2GiB; with their history, twice that. 0 means none
        #[arg(long, value_name = "SIZE", value_parser = sizes::bytes::<u64>)]
        bytes: Option<u64>,
        /// Limit for live keys; 0 means none
        #[arg(long, value_name = "COUNT")]
        keys: Option<u64>,
    },
    /// Remove the quota of a prefix
    Remove {
        /// The prefix
        prefix: OsString,
    },
    /// Limit a user's requests and written bytes per second, at each member
    #[command(group(ArgGroup::new("limits").required(true).multiple(true)))]
    Rate {
        /// The user's name
        #[arg(value_name = "USER")]
        name: String,
        /// Requests per second; 0 means no limit
        #[arg(long, value_name = "COUNT", group = "limits")]
        requests: Option<u64>,
        /// Written bytes per second, such as 1MiB; 0 means no limit
        #[arg(long, value_name = "SIZE", group = "limits", value_parser = sizes::bytes::<u64>)]
        bytes: Option<u64>,
    },
}

/// Runs a verb of `quota`. A limit whose flag is not given stays as it is.
pub(crate) async fn run(session: &Session, verb: QuotaVerb) -> Result<(), CliError> {
    let channel = session.connect().await?;
    let before = channel.unary(&TenantsRequest::default()).await?;
    let is_change = !matches!(verb, QuotaVerb::List);
    let after = match verb {
        QuotaVerb::List => before,
        QuotaVerb::Set { prefix, bytes: bytes_max, keys } => {
            let prefix = bytes(prefix);
            let mut quotas = before.quotas.into_iter().filter_map(|usage| usage.quota);
            let known = quotas.find(|quota| quota.prefix == prefix).unwrap_or_default();
            let quota = Quota {
                prefix,
                bytes_max: bytes_max.unwrap_or(known.bytes_max),
                keys_max: keys.unwrap_or(known.keys_max),
            };
            let mut after = change(&channel, Change::SetQuota(quota.clone())).await?;
            after.quotas.retain(|it| it.quota.as_ref().is_some_and(|it| it.prefix == quota.prefix));
            after.quotas.iter().for_each(|usage| warn_if_full(&quota, usage));
            TenantsResponse { rates: Vec::new(), ..after }
        }
        QuotaVerb::Remove { prefix } => {
            change(&channel, Change::RemoveQuota(bytes(prefix))).await?
        }
        QuotaVerb::Rate { name, requests, bytes } => {
            let mut rates = before.rates.into_iter().filter_map(|usage| usage.rate);
            let known = rates.find(|rate| rate.user == name).unwrap_or_default();
            let rate = Rate {
                user: name.clone(),
                requests_per_second: requests.unwrap_or(known.requests_per_second),
                bytes_per_second: bytes.unwrap_or(known.bytes_per_second),
            };
            let mut after = change(&channel, Change::SetRate(rate)).await?;
            after.rates.retain(|it| it.rate.as_ref().is_some_and(|it| it.user == name));
            TenantsResponse { quotas: Vec::new(), ..after }
        }
    };
    if is_change {
        warn_of_isolation(&channel).await;
    }
    session.show(&after)
}

/// Prints the doctor's findings about the isolation of tenants. The change has been made, so a
/// member without a report is no error.
async fn warn_of_isolation(channel: &Channel) {
    let Ok((process, _)) = health::report(channel, None).await else {
        output::complain("Warning: the limits were not examined: run `quorate ctl doctor`");
        return;
    };
    for HealthFinding { code, severity, what, remedy } in process.health.findings {
        if codes::tenants::ALL.iter().any(|known| known.name == code) {
            let label = if severity == Severity::Note { "Note" } else { "Warning" };
            output::complain(format_args!("{label}: {what} [{code}]"));
            output::complain(format_args!("  {remedy}"));
        }
    }
}

/// Makes a change. The first quota of a prefix takes as long as its keys are many.
pub(crate) async fn change(channel: &Channel, change: Change) -> Result<TenantsResponse, CliError> {
    let request = TenantChange { change: Some(change) };
    Ok(channel.unary_within(NO_TIMEOUT, &request).await?)
}

fn warn_if_full(quota: &Quota, usage: &QuotaUsage) {
    let is_reached = |used: u64, most: u64| most > 0 && used >= most;
    let all_bytes_max = quorate_etcd_kv::quota_bytes_with_history(quota.bytes_max);
    if is_reached(usage.live_bytes + usage.history_bytes, all_bytes_max) {
        output::complain(format_args!("Warning: the prefix is full, so its puts are refused"));
    } else if is_reached(usage.live_bytes, quota.bytes_max)
        || is_reached(usage.keys, quota.keys_max)
    {
        output::complain(format_args!("Warning: the prefix is full, so new keys are refused"));
    }
}

fn limit(most: u64, shown: fn(u64) -> String) -> String {
    if most == 0 { "none".to_owned() } else { shown(most) }
}

fn quotas(all: &[QuotaUsage]) -> Table {
    let row = |usage: &QuotaUsage| {
        let quota = usage.quota.clone().unwrap_or_default();
        let counted = |text: String| if usage.is_counted { text } else { "counting".to_owned() };
        vec![
            shown_text(&quota.prefix),
            counted(size(usage.live_bytes)),
            counted(size(usage.history_bytes)),
            limit(quota.bytes_max, size),
            counted(usage.keys.to_string()),
            limit(quota.keys_max, |keys| keys.to_string()),
            usage.refused.to_string(),
        ]
    };
    let head = ["PREFIX", "LIVE", "HISTORY", "BYTE LIMIT", "KEYS", "KEY LIMIT", "REFUSED"];
    Table::new(&head, all.iter().map(row))
}

fn rates(all: &[RateUsage]) -> Table {
    let row = |usage: &RateUsage| {
        let rate = usage.rate.clone().unwrap_or_default();
        vec![
            shown_text(rate.user.as_bytes()),
            limit(rate.requests_per_second, |requests| requests.to_string()),
            limit(rate.bytes_per_second, size),
            usage.requests.to_string(),
            usage.refused.to_string(),
        ]
    };
    Table::new(&["USER", "REQUESTS/S", "BYTES/S", "ADMITTED", "REFUSED"], all.iter().map(row))
}

impl Answer for TenantsResponse {
    fn simple(&self, out: &mut Lines) {
        if !self.quotas.is_empty() {
            quotas(&self.quotas).plain().into_iter().for_each(|line| out.line(line));
        }
        match (self.quotas.is_empty(), self.rates.is_empty()) {
            (true, true) => out.line("No limit is set."),
            (false, false) => out.line(""),
            (true, false) | (false, true) => {}
        }
        if !self.rates.is_empty() {
            rates(&self.rates).plain().into_iter().for_each(|line| out.line(line));
        }
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.header.as_ref());
        for usage in &self.quotas {
            let quota = usage.quota.clone().unwrap_or_default();
            out.quoted("Prefix", &quota.prefix);
            out.field("BytesMax", quota.bytes_max);
            out.field("KeysMax", quota.keys_max);
            out.field("IsCounted", usage.is_counted);
            out.field("Keys", usage.keys);
            out.field("LiveBytes", usage.live_bytes);
            out.field("HistoryBytes", usage.history_bytes);
            out.field("Refused", usage.refused);
        }
        for usage in &self.rates {
            let rate = usage.rate.clone().unwrap_or_default();
            out.quoted("User", rate.user.as_bytes());
            out.field("RequestsPerSecond", rate.requests_per_second);
            out.field("BytesPerSecond", rate.bytes_per_second);
            out.field("Requests", usage.requests);
            out.field("WrittenBytes", usage.written_bytes);
            out.field("Refused", usage.refused);
        }
    }

    fn json(&self) -> impl Serialize {
        json::message("quorate.TenantsResponse", self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}
