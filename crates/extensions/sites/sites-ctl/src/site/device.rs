//! `device`: a cache and an outbox in a local file. Only `sync` needs a server.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use quorate_cli_common::{CliError, output};
use quorate_ctl::{
    args::{bytes, coded},
    client::session::Session,
    print::Lines,
};
use quorate_sites_device::{Device, DeviceRepair, Error};

/// `device`
#[derive(Debug, Args)]
pub(crate) struct DeviceArgs {
    /// The device's file
    #[arg(long, global = true, default_value = "device.db")]
    file: PathBuf,
    #[command(subcommand)]
    verb: DeviceVerb,
}

#[derive(Debug, Subcommand)]
enum DeviceVerb {
    /// Create the device's file
    Init {
        /// The prefix of all keys that the device reads and writes
        prefix: OsString,
    },
    /// Set a key in the cache and the outbox
    Put {
        /// The key
        #[arg(id = "device_key", value_name = "KEY")]
        key: OsString,
        /// The value
        value: OsString,
    },
    /// Delete a key in the cache and the outbox
    Del {
        /// The key
        #[arg(id = "device_key", value_name = "KEY")]
        key: OsString,
    },
    /// Print a key from the cache
    Get {
        /// The key
        #[arg(id = "device_key", value_name = "KEY")]
        key: OsString,
    },
    /// Deliver the outbox, then refresh the cache
    Sync {
        /// If the server has lost track of the device, deliver the whole outbox under a new marker
        #[arg(long)]
        start_over: bool,
    },
    /// Show the numbers of delivered and pending writes
    Status,
    /// Salvage the intact writes of a damaged file, and keep the original next to it
    Repair,
}

#[expect(clippy::needless_pass_by_value, reason = "it is given to `map_err`")]
fn failed(error: Error) -> CliError {
    coded(1, with_remedy(&error))
}

fn with_remedy(error: &Error) -> String {
    if matches!(error, Error::Diverged(_)) {
        format!("{error}; --start-over delivers the outbox regardless")
    } else if matches!(error, Error::Damaged(_)) {
        format!("{error}; `quorate ctl device repair` saves the intact writes")
    } else {
        error.to_string()
    }
}

fn repair(file: &Path) -> Result<(), CliError> {
    let repair = Device::repair(file);
    let repair = repair.map_err(|error| coded(1, format!("{}: {error}", file.display())))?;
    let Some(DeviceRepair { saved, lost, damaged_file }) = repair else {
        return Ok(output::line("the file is not damaged")?);
    };
    Ok(output::line(format_args!(
        "writes saved: {saved}; lost: {lost}. The damaged file is {}. `device sync` fills the cache",
        damaged_file.display()
    ))?)
}

/// Runs a verb of `device`.
pub(crate) async fn run(session: &Session, args: DeviceArgs) -> Result<(), CliError> {
    let DeviceArgs { file, verb } = args;
    let prefix =
        if let DeviceVerb::Init { prefix } = &verb { Some(bytes(prefix.clone())) } else { None };
    if prefix.is_none() && !file.exists() {
        return Err(coded(
            1,
            format!("there is no {}: create it with `device init`", file.display()),
        ));
    }
    if matches!(verb, DeviceVerb::Repair) {
        return repair(&file);
    }
    let device = Device::open(&file, prefix.as_deref());
    let device =
        device.map_err(|error| coded(1, format!("{}: {}", file.display(), with_remedy(&error))))?;
    match verb {
        DeviceVerb::Init { .. } | DeviceVerb::Repair => {}
        DeviceVerb::Put { key, value } => device.put(&bytes(key), &bytes(value)).map_err(failed)?,
        DeviceVerb::Del { key } => device.delete(&bytes(key)).map_err(failed)?,
        DeviceVerb::Get { key } => {
            let key = bytes(key);
            let mut out = Lines::new(session.global.hex);
            if let Some(value) = device.get(&key).map_err(failed)? {
                out.bytes(&key);
                out.bytes(&value);
            }
            return Ok(out.flush()?);
        }
        DeviceVerb::Sync { start_over } => {
            sync(session, &device, start_over).await?;
            return show(&device);
        }
        DeviceVerb::Status => return show(&device),
    }
    Ok(output::line("OK")?)
}

fn show(device: &Device) -> Result<(), CliError> {
    let status = device.status().map_err(failed)?;
    let prefix = status.prefix.escape_ascii();
    let delivered = status.delivered;
    let waiting = status.waiting;
    Ok(output::line(format_args!("{prefix}: {delivered} delivered, {waiting} in the outbox"))?)
}

async fn sync(
    session: &Session,
    device: &Device,
    mut may_start_over: bool,
) -> Result<(), CliError> {
    let channel = session.connect().await?;
    while let Some(delivery) = device.next_delivery().map_err(failed)? {
        let response = channel.unary(&delivery.request).await?;
        match device.confirm(&delivery, &response) {
            Err(Error::Diverged(_)) if std::mem::take(&mut may_start_over) => device.start_over(),
            confirmed => confirmed,
        }
        .map_err(failed)?;
    }
    let mut next = Some(device.begin_refresh().map_err(failed)?);
    while let Some(page) = next {
        let response = channel.unary(&page.request).await?;
        next = device.refresh(page, &response).map_err(failed)?;
    }
    Ok(())
}
