//! `put`, `get`, `del`, `compaction`.

use std::{
    ffi::OsString,
    io::{self, Read},
    time::Duration,
};

use bytes::Bytes;
use clap::Args;
use prost::Message;
use quorate_cli_common::{CliError, output, terminal};
use quorate_etcd_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse,
    range_request::{SortOrder, SortTarget},
};
use serde::Serialize;

use super::{decoded::DecodedRange, moment};
use crate::{
    Work,
    args::{bad_arguments, bytes, coded, lease_id, no_end, no_more, no_number, prefix_end},
    client::{
        channel::Channel,
        rpc::NO_TIMEOUT,
        session::{Session, within},
    },
    exit,
    print::{Answer, Format, Lines, json},
    slot::Slot,
};

pub(crate) static VERIFIED_RANGE: Slot<VerifiedRange> = Slot::new();

/// Returns the response to a read that enough endpoints agree on.
pub type VerifiedRange = fn(&Session, RangeRequest) -> Work<'_, RangeResponse>;

/// The pause in which the user can cancel a range deletion.
const DELETE_PAUSE: Duration = Duration::from_secs(2);

/// `put`
#[derive(Clone, Debug, Args)]
pub struct PutArgs {
    /// Key and value; a missing value is read from standard input
    arguments: Vec<OsString>,
    /// Lease ID (in hexadecimal) to attach to the key
    #[arg(long, default_value = "0")]
    lease: String,
    /// Return the previous key-value pair before modification
    #[arg(long)]
    prev_kv: bool,
    /// Keep the key's current value
    #[arg(long)]
    ignore_value: bool,
    /// Keep the key's current lease
    #[arg(long)]
    ignore_lease: bool,
}

impl PutArgs {
    /// Builds the request. `input` supplies the value if the arguments lack it.
    pub fn request(
        self,
        input: impl FnOnce() -> io::Result<Vec<u8>>,
    ) -> Result<PutRequest, CliError> {
        let wrong =
            || bad_arguments("put command needs 1 argument and input from stdin or 2 arguments");
        let lease = lease_id(&self.lease, "lease ID")?;
        let mut arguments = self.arguments.into_iter().map(bytes);
        let key = arguments.next().ok_or_else(wrong)?;
        let value = match (self.ignore_value, arguments.next()) {
            (true, Some(_)) => {
                let text = "put command needs only 1 argument when 'ignore-value' is set";
                return Err(bad_arguments(text));
            }
            (true, None) => Bytes::new(),
            (false, Some(value)) => value,
            (false, None) => match input()? {
                input if input.is_empty() => return Err(wrong()),
                input => input.into(),
            },
        };
        no_more("put", arguments.next())?;
        let Self { prev_kv, ignore_value, ignore_lease, .. } = self;
        Ok(PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease })
    }
}

/// `get`
#[derive(Clone, Debug, Args)]
pub(crate) struct GetArgs {
    /// Key, and optionally a range end
    arguments: Vec<OsString>,
    /// Consistency: l (linearizable) or s (serializable)
    #[arg(long, default_value = "l")]
    consistency: String,
    /// Sort order: ASCEND or DESCEND
    #[arg(long, default_value = "")]
    order: String,
    /// Sort target: CREATE, KEY, MODIFY, VALUE or VERSION
    #[arg(long, default_value = "")]
    sort_by: String,
    /// Maximum number of results
    #[arg(long, default_value_t = 0)]
    limit: i64,
    /// Get all keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// Get all keys greater than or equal to this key, in byte order
    #[arg(long)]
    from_key: bool,
    /// Read at this revision
    #[arg(long, default_value_t = 0)]
    rev: i64,
    /// Read as of this time, such as 2026-12-28T13:05:00Z or "10m ago" (not in etcdctl)
    #[arg(long, value_name = "TIME", value_parser = moment::time_ms, conflicts_with_all = ["rev", "verify"])]
    at: Option<u64>,
    /// Get only the keys
    #[arg(long)]
    keys_only: bool,
    /// Get only the count
    #[arg(long)]
    count_only: bool,
    /// Print only the values (simple output format only)
    #[arg(long)]
    print_value_only: bool,
    /// Print Kubernetes' values in readable form (not in etcdctl)
    #[arg(long, conflicts_with_all = ["keys_only", "count_only"])]
    decode: bool,
    /// Minimum modification revision
    #[arg(long, default_value_t = 0)]
    min_mod_rev: i64,
    /// Maximum modification revision
    #[arg(long, default_value_t = 0)]
    max_mod_rev: i64,
    /// Minimum create revision
    #[arg(long, default_value_t = 0)]
    min_create_rev: i64,
    /// Maximum create revision
    #[arg(long, default_value_t = 0)]
    max_create_rev: i64,
    /// Use the `RangeStream` RPC
    #[arg(long)]
    stream: bool,
    /// Accept a result only if more than a third of --endpoints agree on it (not in etcdctl)
    #[arg(long, conflicts_with = "stream")]
    verify: bool,
}

impl GetArgs {
    /// Builds the request.
    pub(crate) fn request(self) -> Result<RangeRequest, CliError> {
        let own =
            [("--verify", self.verify), ("--at", self.at.is_some()), ("--decode", self.decode)];
        if let Some((flag, _)) = own.iter().find(|(_, is_given)| *is_given) {
            return Err(bad_arguments(format!(
                "{flag} is not for the operations of a transaction"
            )));
        }
        let serializable = is_serializable(&self.consistency)?;
        check_bounds("Create", self.min_create_rev, self.max_create_rev)?;
        check_bounds("Mod", self.min_mod_rev, self.max_mod_rev)?;
        let (sort_order, sort_target) = sort(&self.order, &self.sort_by)?;
        let (key, range_end) = range("get", self.arguments, self.prefix, self.from_key)?;
        Ok(RangeRequest {
            key,
            range_end,
            limit: self.limit,
            revision: self.rev,
            sort_order: sort_order.into(),
            sort_target: sort_target.into(),
            serializable,
            keys_only: self.keys_only,
            count_only: self.count_only,
            min_mod_revision: self.min_mod_rev.max(0),
            max_mod_revision: self.max_mod_rev.max(0),
            min_create_revision: self.min_create_rev.max(0),
            max_create_revision: self.max_create_rev.max(0),
        })
    }

    fn check(&self, format: Format) -> Result<(), CliError> {
        let wrong = if self.keys_only && self.count_only {
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one"
        } else if self.count_only && format != Format::Fields {
            "--count-only is only for `--write-out=fields`"
        } else if self.print_value_only && format != Format::Simple {
            "print-value-only is only for `--write-out=simple`"
        } else if self.decode && !matches!(format, Format::Simple | Format::Json) {
            "--decode is only for `--write-out=simple` and `--write-out=json`"
        } else {
            return Ok(());
        };
        Err(bad_arguments(wrong))
    }
}

fn check_bounds(kind: &str, min: i64, max: i64) -> Result<(), CliError> {
    if max > 0 && min > max {
        let text = format!("getMin{kind}Rev(={min}) > getMax{kind}Rev(={max})");
        return Err(coded(exit::FEATURE, text));
    }
    Ok(())
}

/// Whether `text` asks for serializable reads.
pub(crate) fn is_serializable(text: &str) -> Result<bool, CliError> {
    match text {
        "l" => Ok(false),
        "s" => Ok(true),
        _ => Err(coded(exit::FEATURE, format!("unknown consistency flag {text:?}"))),
    }
}

fn sort(order: &str, target: &str) -> Result<(SortOrder, SortTarget), CliError> {
    let sort_order = match order.to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(coded(exit::FEATURE, format!("bad sort order {order}"))),
    };
    let sort_target = match target.to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(coded(exit::FEATURE, format!("bad sort target {target}"))),
    };
    // Ascending key order is the default.
    let plain = sort_order == SortOrder::Ascend && sort_target == SortTarget::Key;
    Ok((if plain { SortOrder::None } else { sort_order }, sort_target))
}

/// The key and range end that the arguments of `verb` select.
fn range(
    verb: &str,
    arguments: Vec<OsString>,
    prefix: bool,
    from_key: bool,
) -> Result<(Bytes, Bytes), CliError> {
    if prefix && from_key {
        return Err(bad_arguments(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        ));
    }
    let mut arguments = arguments.into_iter().map(bytes);
    let wrong = || {
        bad_arguments(format!(
            "{verb} command needs one argument as key and an optional argument as range_end"
        ))
    };
    // etcdctl drops a third argument of `get`, but not of `del`.
    if verb == "del" && arguments.len() > 2 && terminal::stands_in_for_etcd() {
        return Err(wrong());
    }
    let key = arguments.next().ok_or_else(wrong)?;
    let end = arguments.next();
    if end.is_some() && (prefix || from_key) {
        return Err(bad_arguments(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        ));
    }
    no_more(verb, arguments.next())?;
    let first = if key.is_empty() && (prefix || from_key) { no_end() } else { key.clone() };
    let end = match end {
        None if prefix => prefix_end(&key),
        None if from_key => no_end(),
        end => end.unwrap_or_default(),
    };
    Ok((first, end))
}

/// `del`
#[derive(Clone, Debug, Args)]
pub(crate) struct DelArgs {
    /// Key, and optionally a range end
    arguments: Vec<OsString>,
    /// Delete all keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// Return deleted key-value pairs
    #[arg(long)]
    prev_kv: bool,
    /// Delete all keys greater than or equal to this key, in byte order
    #[arg(long)]
    from_key: bool,
    /// Delete a range without the confirmation delay
    #[arg(long)]
    range: bool,
}

impl DelArgs {
    /// Builds the request.
    pub(crate) fn request(self) -> Result<DeleteRangeRequest, CliError> {
        let (key, range_end) = range("del", self.arguments, self.prefix, self.from_key)?;
        Ok(DeleteRangeRequest { key, range_end, prev_kv: self.prev_kv })
    }
}

/// `compaction`
#[derive(Clone, Debug, Args)]
pub(crate) struct CompactionArgs {
    /// The revision to compact to
    arguments: Vec<String>,
    /// Wait for compaction to physically remove all old revisions
    #[arg(long)]
    physical: bool,
}

/// Puts a key.
pub(crate) async fn put(session: &Session, args: PutArgs) -> Result<(), CliError> {
    let request = args.request(|| {
        let mut input = Vec::new();
        io::stdin().lock().read_to_end(&mut input).map(|_| input)
    })?;
    session.show(&session.unary(&request).await?)
}

/// Gets keys.
pub(crate) async fn get(session: &Session, mut args: GetArgs) -> Result<(), CliError> {
    args.check(session.format)?;
    let stream = args.stream;
    let print_value_only = args.print_value_only;
    let verify = std::mem::take(&mut args.verify);
    let decode = std::mem::take(&mut args.decode);
    let at = args.at.take();
    let mut request = args.request()?;
    if let Some(time_ms) = at {
        let channel = session.connect().await?;
        let range = (request.key.clone(), request.range_end.clone());
        request.revision =
            moment::revision_at(&channel, time_ms, range, request.serializable).await?;
    }
    let answer = if verify {
        VERIFIED_RANGE.require("--verify")?(session, request).await?
    } else if stream {
        let channel = session.connect().await?;
        within(session.global.command_timeout, streamed(channel, request)).await?
    } else {
        session.unary(&request).await?
    };
    if decode {
        return session.show(&DecodedRange { response: answer, is_value_only: print_value_only });
    }
    if print_value_only {
        let mut out = Lines::new(session.global.hex);
        answer.kvs.iter().for_each(|kv| out.bytes(&kv.value));
        return Ok(out.flush()?);
    }
    session.show(&answer)
}

/// Joins the chunks of a streamed range into one response.
async fn streamed(channel: Channel, request: RangeRequest) -> Result<RangeResponse, tonic::Status> {
    let mut pieces = channel.request(&request).await?;
    let mut whole = RangeResponse::default();
    while let Some(piece) = pieces.message().await? {
        let piece = piece.range_response.unwrap_or_default();
        whole.kvs.extend(piece.kvs);
        whole.header = piece.header.or(whole.header);
        whole.more |= piece.more;
        whole.count = whole.count.max(piece.count);
    }
    Ok(whole)
}

/// Deletes keys.
pub(crate) async fn del(session: &Session, args: DelArgs) -> Result<(), CliError> {
    let asked = args.range || args.prefix || args.from_key;
    let request = args.request()?;
    if !asked && !request.range_end.is_empty() {
        output::complain(format_args!(
            "Warning: Keys between {:?} and {:?} will be deleted. Please interrupt the command within next {} seconds to cancel. You can provide `--range` flag to avoid the delay.",
            String::from_utf8_lossy(&request.key),
            String::from_utf8_lossy(&request.range_end),
            DELETE_PAUSE.as_secs(),
        ));
        tokio::time::sleep(DELETE_PAUSE).await;
    }
    session.show(&session.unary(&request).await?)
}

/// Compacts the history.
pub(crate) async fn compaction(session: &Session, args: CompactionArgs) -> Result<(), CliError> {
    let [revision] = args.arguments.as_slice() else {
        return Err(bad_arguments("compaction command needs 1 argument"));
    };
    let revision =
        revision.parse().map_err(|_| coded(1, no_number("ParseInt", revision, "a revision")))?;
    let request = CompactionRequest { revision, physical: args.physical };
    if args.physical {
        // A physical compaction can take arbitrarily long.
        session.connect().await?.unary_within(NO_TIMEOUT, &request).await?;
    } else {
        session.unary(&request).await?;
    }
    Ok(output::line(format_args!("compacted revision {revision}"))?)
}

impl Answer for PutResponse {
    fn simple(&self, out: &mut Lines) {
        out.line("OK");
        self.prev_kv.iter().for_each(|kv| out.pair(kv));
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.header.as_ref());
        self.prev_kv.iter().for_each(|kv| out.key_value("Prev", kv));
    }

    fn json(&self) -> impl Serialize {
        json::message("etcdserverpb.PutResponse", self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Answer for RangeResponse {
    fn simple(&self, out: &mut Lines) {
        self.kvs.iter().for_each(|kv| out.pair(kv));
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.header.as_ref());
        self.kvs.iter().for_each(|kv| out.key_value("", kv));
        out.field("More", self.more);
        out.field("Count", self.count);
    }

    fn json(&self) -> impl Serialize {
        json::message("etcdserverpb.RangeResponse", self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Answer for DeleteRangeResponse {
    fn simple(&self, out: &mut Lines) {
        out.line(self.deleted);
        self.prev_kvs.iter().for_each(|kv| out.pair(kv));
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.header.as_ref());
        out.field("Deleted", self.deleted);
        self.prev_kvs.iter().for_each(|kv| out.key_value("Prev", kv));
    }

    fn json(&self) -> impl Serialize {
        json::message("etcdserverpb.DeleteRangeResponse", self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}
