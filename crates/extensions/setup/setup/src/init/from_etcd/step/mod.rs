//! `quorate init --move-step`: the decisions of a move's scripts, made on a host or in its pod.
//!
//! This file reads the inputs and prints the answers. The modules below it are pure, except
//! [`client`]. Plans outlive releases, so a verb keeps its arguments and its output.

mod client;
mod configuration;
mod hand_over;
mod majority;
#[cfg(test)]
mod tests;

use std::{ffi::OsString, path::Path};

use anyhow::{Result, anyhow, bail, ensure};
use clap::Parser;
use quorate_cli_common::{CliError, output};
use quorate_daemon::flags::{read_text, yaml_documents};
use serde_json::Value;

use self::{
    client::Client,
    configuration::{Configuration, Planned},
};

/// The first argument of `quorate init` that selects this command.
pub(in crate::init) const FLAG: &str = "--move-step";

#[derive(Debug, Parser)]
#[command(name = "quorate init --move-step")]
struct Arguments {
    /// The verb, and the files that it reads.
    words: Vec<String>,
    /// The text of the planned configuration of the standby.
    #[arg(long, default_value = "")]
    standby: String,
    /// The text of the planned configuration after the finish.
    #[arg(long, default_value = "")]
    finished: String,
    #[command(flatten)]
    client: Client,
    /// The arguments of the verb that are no files.
    #[arg(last = true)]
    values: Vec<String>,
}

/// Runs one verb. `arguments` begins with [`FLAG`].
pub(in crate::init) fn run(arguments: Vec<OsString>) -> Result<(), CliError> {
    let arguments =
        Arguments::try_parse_from(arguments).map_err(|it| CliError::Usage(it.to_string()))?;
    match answer(&arguments)?.trim_end() {
        "" => Ok(()),
        text => Ok(output::line(text)?),
    }
}

fn answer(arguments: &Arguments) -> Result<String> {
    let Arguments { client, .. } = arguments;
    let words: Vec<_> = arguments.words.iter().map(String::as_str).collect();
    let values: Vec<_> = arguments.values.iter().map(String::as_str).collect();
    let planned = || Planned::parse(&arguments.standby, &arguments.finished);
    let done = |()| String::new();
    Ok(match (&*words, &*values) {
        (["probe"], []) => String::new(),
        (["stage", file], []) => read(file)?.stage().to_owned(),
        (["data-dir", file], []) => read(file)?.text("data-dir").unwrap_or_default(),
        (["identity", file, other], []) => read(file)?.other_identity(&read(other)?).join(" "),
        (["finish", file], []) => planned()?.finish(&read(file)?)?,
        (["changed-addresses", file], []) => planned()?.changed_addresses(&read(file)?).join(" "),
        (["changed", file], []) => planned()?.changed(&read(file)?).join(" "),
        (["compare", file, other], []) => planned()?.compare(&read(file)?, &read(other)?).join(" "),
        (["lacking", file, manifest], []) => {
            hand_over::lacking(&planned()?, &read(file)?, &read_pod(manifest)?).join("\n")
        }
        (["check-hand-over", file, manifest, own], []) => {
            let manifest = read_pod(manifest)?;
            let own = read_pod(own)?;
            hand_over::check(&planned()?, &read(file)?, &manifest, &own)?;
            hand_over::dropped_fields(&manifest, &own).into_iter().for_each(output::complain);
            String::new()
        }
        (["check-kubeadm"], [repository, tag]) => {
            let stored = client.kubeadm_config_map()?;
            let warning = hand_over::check_kubeadm(&stored, repository, tag)?;
            warning.into_iter().for_each(output::complain);
            String::new()
        }
        (["check-drop-ins"], [unit, read, paths]) => done(check_drop_ins(unit, read, paths)?),
        (["may-stop"], []) => done(client.check_stop()?),
        (["serves"], []) => done(client.members(&client.url).map(drop)?),
        (["announce"], [peer_url]) => client.announce(peer_url)?,
        (["ctl"], _) => return Err(client.become_ctl(&values)),
        _ => bail!("unknown step {words:?}: use the release that has written the plan"),
    })
}

fn read(file: &str) -> Result<Configuration> {
    Configuration::parse(&read_text(Path::new(file)).map_err(|it| anyhow!(it))?, file)
}

fn read_pod(file: &str) -> Result<Value> {
    let text = read_text(Path::new(file)).map_err(|it| anyhow!(it))?;
    let pod = first_document(&text, file)?;
    let has_container = super::pod::etcd_container(&pod).is_some();
    ensure!(has_container, "{file} has no container for the member: copy it from the plan again");
    Ok(pod)
}

fn first_document(text: &str, name: &str) -> Result<Value> {
    let documents = yaml_documents(text, name).map_err(|it| anyhow!(it))?;
    Ok(documents.into_iter().next().unwrap_or_default())
}

/// Refuses a drop-in of etcd's unit whose settings the plan lacks. `read` has the names that the
/// plan has read, between slashes, and `paths` is systemd's property `DropInPaths`.
fn check_drop_ins(unit: &str, read: &str, paths: &str) -> Result<()> {
    for path in paths.split_whitespace() {
        let name = path.rsplit('/').next().unwrap_or(path);
        ensure!(
            name == "zz-quorate.conf" || read.split('/').any(|it| it == name),
            "the plan has not read {path}: plan again, from the output of systemctl cat {unit}"
        );
    }
    Ok(())
}
