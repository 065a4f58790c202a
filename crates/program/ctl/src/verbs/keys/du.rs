//! `du`: what takes the space, by prefix and by key.

use std::{cmp::Reverse, ffi::OsString};

use clap::Args;
use prost::Message;
use quorate_cli_common::CliError;
use quorate_etcd_proto::inspect::{KeyUsage, Usage, UsageRequest, UsageResponse};
use quorate_sorted::SharedSort;
use serde::Serialize;

use super::history::shown_author;
use crate::{
    args::{bad_arguments, bytes},
    client::{rpc::NO_TIMEOUT, session::Session},
    print::{Answer, Lines, Table, json, shown_text, units::size},
};

/// `du`
#[derive(Debug, Args)]
pub(crate) struct DuArgs {
    /// Count only the keys with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// Levels of prefixes to show below it
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=16))]
    depth: u32,
    /// Maximum number of prefixes; the largest are shown
    #[arg(long, default_value_t = 40, value_parser = clap::value_parser!(u32).range(1..=2000))]
    limit: u32,
    /// Number of the largest keys, and of the most rewritten
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    top: u32,
    /// The character that ends a prefix
    #[arg(long, default_value = "/")]
    separator: OsString,
}

/// Asks one member, which needs no quorum for it.
pub(crate) async fn run(session: &Session, args: DuArgs) -> Result<(), CliError> {
    let request = UsageRequest {
        prefix: bytes(args.prefix),
        separator: bytes(args.separator),
        depth: args.depth,
        prefixes_max: args.limit,
        keys_max: args.top,
    };
    if request.separator.len() != 1 {
        return Err(bad_arguments("--separator takes one ASCII character"));
    }
    // Like a defragmentation, it takes as long as the database is large.
    let mut response = session.connect().await?.unary_within(NO_TIMEOUT, &request).await?;
    // The sort is stable, so a prefix stays before those below it.
    response.prefixes.shared_sort_by_key(|it| {
        Reverse(it.usage.map(|it| it.live_bytes.saturating_add(it.old_bytes)))
    });
    session.show(&response)
}

fn row(usage: Option<Usage>, name: String) -> Vec<String> {
    let Usage { live_keys, live_bytes, old_versions, old_bytes } = usage.unwrap_or_default();
    let [total, live, old] =
        [live_bytes.saturating_add(old_bytes), live_bytes, old_bytes].map(size);
    vec![total, live, live_keys.to_string(), old, old_versions.to_string(), name]
}

fn prefixes(usage: &UsageResponse) -> Table {
    let below = usage.prefixes.iter().map(|it| row(it.usage, shown_text(&it.prefix)));
    let rows = below.chain([row(usage.total, "(total)".to_owned())]);
    Table::new(&["TOTAL", "LIVE", "KEYS", "HISTORY", "OLD VERSIONS", "PREFIX"], rows)
}

fn keys(keys: &[KeyUsage]) -> Table {
    let row = |it: &KeyUsage| {
        let Usage { live_bytes, old_versions, old_bytes, .. } = it.usage.unwrap_or_default();
        let [_, user, address] = shown_author(it.author.as_ref());
        let live = size(live_bytes);
        let old = size(old_bytes);
        vec![live, old, old_versions.to_string(), user, address, shown_text(&it.key)]
    };
    Table::new(
        &["LIVE", "HISTORY", "OLD VERSIONS", "LAST USER", "ADDRESS", "KEY"],
        keys.iter().map(row),
    )
}

impl Answer for UsageResponse {
    fn simple(&self, out: &mut Lines) {
        prefixes(self).plain().into_iter().for_each(|line| out.line(line));
        if self.prefixes_omitted > 0 {
            out.line(format_args!("Smaller prefixes, not shown: {}", self.prefixes_omitted));
        }
        for (title, list) in [("Largest", &self.largest), ("Most rewritten", &self.most_rewritten)]
        {
            if !list.is_empty() {
                out.line(format_args!("\n{title} keys:"));
                keys(list).plain().into_iter().for_each(|line| out.line(line));
            }
        }
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.header.as_ref());
        let below = self.prefixes.iter().map(|it| ("Prefix", &it.prefix[..], it.usage));
        let largest = self.largest.iter().map(|it| ("Largest", &it.key[..], it.usage));
        let rewritten = self.most_rewritten.iter().map(|it| ("Rewritten", &it.key[..], it.usage));
        let all = [("Total", &[][..], self.total)].into_iter().chain(below);
        for (kind, name, usage) in all.chain(largest).chain(rewritten) {
            let usage = usage.unwrap_or_default();
            out.quoted(kind, name);
            out.field("LiveKeys", usage.live_keys);
            out.field("LiveBytes", usage.live_bytes);
            out.field("OldVersions", usage.old_versions);
            out.field("OldBytes", usage.old_bytes);
        }
    }

    fn json(&self) -> impl Serialize {
        json::message("quorate.UsageResponse", self)
    }

    fn table(&self) -> Option<Table> {
        Some(prefixes(self))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}
