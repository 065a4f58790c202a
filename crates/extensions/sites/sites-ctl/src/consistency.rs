//! `--consistency-level` and `--session-file`: the metadata of a request, and of its reply.

use std::{fs, io::ErrorKind};

use quorate_cli_common::output;
use quorate_ctl::args::Global;
use quorate_sites::{LEVEL_HEADER, SESSION_HEADER, STALENESS_HEADER, shown};
use tonic::{
    Status,
    codegen::http::{HeaderMap, HeaderValue},
};

/// Validates `--consistency-level`, and returns it in the form that is sent.
pub(crate) fn levels(text: &str) -> Result<String, String> {
    let levels = quorate_sites::Consistency::list(text).map_err(|error| error.to_string())?;
    Ok(levels.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))
}

/// Adds the levels and the session's token to a request.
pub(crate) fn add_headers(global: &Global, headers: &mut HeaderMap) -> Result<(), Status> {
    let wrong = |what: String| Status::invalid_argument(format!("--session-file: {what}"));
    let levels = global.consistency_level.as_deref();
    let Some(levels) = levels.or(global.session_file.as_ref().map(|_| "session")) else {
        return Ok(());
    };
    let token = match global.session_file.as_ref().map(fs::read) {
        Some(Ok(file)) => quorate_text::decode(&file).map_err(|error| wrong(error.to_string()))?,
        Some(Err(error)) if error.kind() != ErrorKind::NotFound => {
            return Err(wrong(error.to_string()));
        }
        None if levels.contains("session") => {
            return Err(wrong("required for the consistency level session".to_owned()));
        }
        Some(Err(_)) | None => String::new(),
    };
    for (name, text) in [(LEVEL_HEADER, levels), (SESSION_HEADER, token.trim())] {
        headers
            .insert(name, HeaderValue::from_str(text).map_err(|_| wrong("no token".to_owned()))?);
    }
    Ok(())
}

/// Reports on standard error the consistency of a successful reply, and saves its session token.
pub(crate) fn handle_reply(global: &Global, headers: &HeaderMap) -> Result<(), Status> {
    if global.consistency_level.is_none() && global.session_file.is_none() {
        return Ok(());
    }
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let Some(level) = text(LEVEL_HEADER) else {
        return Err(Status::unimplemented(
            "the server does not support consistency levels, and has served the request as etcd does",
        ));
    };
    match text(STALENESS_HEADER).and_then(|ms| ms.parse::<u64>().ok()) {
        Some(0) => output::complain(format_args!("consistency {level}, not stale")),
        Some(ms) => output::complain(format_args!("consistency {level}, at most {ms} ms stale")),
        None => output::complain(format_args!("consistency {level}, staleness unknown")),
    }
    let Some((path, token)) = global.session_file.as_ref().zip(text(SESSION_HEADER)) else {
        return Ok(());
    };
    fs::write(path, token).map_err(|error| {
        let path = shown(path.as_os_str().as_encoded_bytes());
        Status::internal(format!("the request was served, and {path} cannot be written: {error}"))
    })
}
