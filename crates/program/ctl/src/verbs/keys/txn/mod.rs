//! `txn`: one transaction, read from standard input as etcdctl reads it.
//!
//! The input has three lists, each ended by an empty line: the comparisons, the requests on
//! success, and the requests on failure.
//!
//! ```text
//! mod("key1") > "0"
//!
//! put key1 "overwrote key1"
//!
//! get key2
//!
//! ```

mod parse;

use std::io::{self, BufRead, BufReader, Read};

use clap::{Args, Parser};
use prost::Message;
use quorate_cli_common::{CliError, output, terminal};
use quorate_etcd_proto::etcdserverpb::{
    Compare, RequestOp, TxnRequest, TxnResponse, request_op::Request, response_op::Response,
};
use quorate_text::LineDecoder;
use serde::Serialize;

use super::kv::{DelArgs, GetArgs, PutArgs};
use crate::{
    args::{coded, syntax},
    client::session::Session,
    exit,
    print::{Answer, Lines, json},
};
pub(crate) use parse::words;

/// `txn`
#[derive(Clone, Debug, Args)]
pub(crate) struct TxnArgs {
    /// Prompt for each part of the transaction
    #[arg(short, long)]
    interactive: bool,
}

/// One request in a transaction.
#[derive(Debug, Parser)]
#[command(disable_help_subcommand = true)]
enum Step {
    Put(PutArgs),
    Get(GetArgs),
    Del(DelArgs),
}

/// Runs a transaction.
pub(crate) async fn run(session: &Session, args: &TxnArgs) -> Result<(), CliError> {
    let request = read(&mut BufReader::new(io::stdin().lock()), args.interactive)?;
    session.show(&session.unary(&request).await?)
}

fn read(input: &mut BufReader<impl Read>, interactive: bool) -> Result<TxnRequest, CliError> {
    let decoder = &mut LineDecoder::new();
    let request = TxnRequest {
        compare: section(input, decoder, interactive, "compares:", compare)?,
        success: section(input, decoder, interactive, "success requests (get, put, del):", step)?,
        failure: section(input, decoder, interactive, "failure requests (get, put, del):", step)?,
    };
    // A surplus empty line moves requests into the wrong list. Only buffered input is checked,
    // since the writer may keep the pipe open until it has the response.
    let mut arrived = input.buffer();
    let rest = std::iter::from_fn(|| decoder.next_line(&mut arrived).ok()?);
    let mut rest = rest.map(|line| parse::trim(&line).to_vec());
    match rest.find(|line| compare(line).is_ok() || step(line).is_ok()) {
        None => Ok(request),
        Some(line) => Err(coded(
            exit::INPUT,
            format!(
                "the third empty line ends the transaction, but more follows: {}",
                String::from_utf8_lossy(&line)
            ),
        )),
    }
}

/// Reads lines up to an empty one.
fn section<T>(
    input: &mut impl BufRead,
    decoder: &mut LineDecoder,
    interactive: bool,
    prompt: &str,
    parse: fn(&[u8]) -> Result<T, CliError>,
) -> Result<Vec<T>, CliError> {
    if interactive {
        output::line(prompt)?;
    }
    let mut items = Vec::new();
    loop {
        let Some(line) = decoder.next_line(input)? else {
            let hint = ": a transaction has three lists, and an empty line ends each";
            let hint = if terminal::stands_in_for_etcd() { "" } else { hint };
            return Err(coded(exit::INPUT, format!("EOF{hint}")));
        };
        // etcdctl takes any bytes. Most often they are text in another encoding.
        if str::from_utf8(&line).is_err() && !terminal::stands_in_for_etcd() {
            let line = String::from_utf8_lossy(parse::trim(&line));
            let text = format!("not UTF-8: {line}; write other bytes as \"\\xNN\"");
            return Err(coded(exit::INPUT, text));
        }
        match parse::trim(&line) {
            [] => return Ok(items),
            line => items.push(parse(line)?),
        }
    }
}

fn compare(line: &[u8]) -> Result<Compare, CliError> {
    parse::compare(line).map_err(|text| coded(exit::INPUT, text))
}

fn step(line: &[u8]) -> Result<RequestOp, CliError> {
    let invalid = format!("invalid txn request: {}", String::from_utf8_lossy(line));
    let words = words(line).map_err(|why| coded(exit::INPUT, format!("{invalid} ({why})")))?;
    let wrong = || coded(exit::INPUT, &invalid);
    let request = match syntax::parse(syntax::grammar::<Step>(), words).map_err(|_| wrong())? {
        // Standard input is the transaction's, so a value can't come from there.
        Step::Put(args) => Request::RequestPut(args.request(|| Ok(Vec::new()))?),
        Step::Get(args) => Request::RequestRange(args.request()?),
        Step::Del(args) => Request::RequestDeleteRange(args.request()?),
    };
    Ok(RequestOp { request: Some(request) })
}

impl Answer for TxnResponse {
    fn simple(&self, out: &mut Lines) {
        out.line(if self.succeeded { "SUCCESS" } else { "FAILURE" });
        for response in self.responses.iter().filter_map(|op| op.response.as_ref()) {
            out.line("");
            match response {
                Response::ResponseRange(answer) => answer.simple(out),
                Response::ResponsePut(answer) => answer.simple(out),
                Response::ResponseDeleteRange(answer) => answer.simple(out),
                Response::ResponseTxn(answer) => answer.simple(out),
            }
        }
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.header.as_ref());
        out.field("Succeeded", self.succeeded);
        for response in self.responses.iter().filter_map(|op| op.response.as_ref()) {
            match response {
                Response::ResponseRange(answer) => answer.fields(out),
                Response::ResponsePut(answer) => answer.fields(out),
                Response::ResponseDeleteRange(answer) => answer.fields(out),
                Response::ResponseTxn(answer) => answer.fields(out),
            }
        }
    }

    fn json(&self) -> impl Serialize {
        json::message("etcdserverpb.TxnResponse", self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_text(text: &str) -> Option<TxnRequest> {
        read(&mut BufReader::new(text.as_bytes()), false).ok()
    }

    #[test]
    fn line_ends_and_a_byte_order_mark_change_nothing() {
        let text = "mod(\"a\") > \"0\"\n\nput a \"b c\"\n\ndel a\n\n";
        let plain = read_text(text).unwrap();
        assert_eq!((plain.compare.len(), plain.success.len(), plain.failure.len()), (1, 1, 1));
        let edited = format!("\u{feff}{}# done\n", text.replace('\n', " \u{a0}\r\n"));
        assert_eq!(read_text(&edited), Some(plain));
    }

    #[test]
    fn examples_are_valid_transactions() {
        let examples = crate::verbs::examples::TXN.lines().filter_map(|it| it.split('\'').nth(1));
        let read: Vec<_> = examples.map(|it| read_text(&it.replace("\\n", "\n"))).collect();
        assert!(matches!(&*read, [Some(_), Some(_)]), "{read:?}");
    }

    #[test]
    fn requests_after_the_third_empty_line_are_rejected() {
        assert_eq!(read_text("mod(\"a\") > \"0\"\n\n\nput a b\n\ndel a\n\n"), None);
    }

    #[test]
    fn numbers_are_read_as_go_writes_them() {
        let request = read_text("\nget a --rev 0x10 --limit=1_000 --max-mod-rev -1\n\n\n").unwrap();
        let Some(Request::RequestRange(range)) = &request.success[0].request else {
            panic!("{request:?}")
        };
        assert_eq!((range.revision, range.limit, range.max_mod_revision), (16, 1000, 0));
    }
}
