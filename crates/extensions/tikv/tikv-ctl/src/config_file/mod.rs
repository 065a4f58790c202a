//! `import FILE.toml`: prints the equivalent of TiKV's or PD's configuration, and changes nothing.
//!
//! Every key is either translated or listed. The value of a listed key is never shown, since it may
//! be a secret.

mod complete;
mod keys;

use std::{collections::BTreeMap, fs::File, io::Read, path::Path};

use anyhow::{Context, Result, anyhow, ensure};
use quorate_cli_common::flags::values;
use toml_span::Value;

use self::{
    complete::ServerFlags,
    keys::{EQUIVALENTS, Form, REASONS},
};

/// The size of the file.
const TOML_BYTES_MAX: u64 = 1 << 20;
/// The length of a key with the names of its tables.
const TOML_KEY_BYTES_MAX: usize = 256;
/// What the server takes in `--tikv-labels`.
const LABELS_BYTES: usize = 1 << 10;

type Items<'v> = BTreeMap<String, &'v Value<'v>>;

pub(crate) fn translate_file(path: &Path) -> Result<String> {
    let mut bytes = Vec::new();
    let name = || path.display().to_string();
    let file = File::open(path).with_context(name)?;
    file.take(TOML_BYTES_MAX + 1).read_to_end(&mut bytes).with_context(name)?;
    translate(&bytes).with_context(name)
}

fn translate(file: &[u8]) -> Result<String> {
    ensure!(file.len() as u64 <= TOML_BYTES_MAX, "it has more than {TOML_BYTES_MAX} bytes");
    let text = quorate_text::decode(file)?;
    let root = toml_span::parse(&text).map_err(|error| {
        let line = 1 + text.bytes().take(error.span.start).filter(|byte| *byte == b'\n').count();
        anyhow!("line {line} is not valid TOML: {error}")
    })?;
    let mut items = Items::new();
    flatten("", &root, &mut items)?;
    let is_set = |key: &str| items.get(key).is_some_and(|value| value.as_str() != Some(""));
    let is_secure = is_set("security.ca-path") || is_set("security.cacert-path");
    let mut flags = ServerFlags::default();
    let mut commands = Vec::new();
    let mut sources = BTreeMap::new();
    let mut left = BTreeMap::<String, String>::new();
    for &(key, form, target) in EQUIVALENTS {
        let Some(value) = items.remove(key) else { continue };
        let value = match sources.get(target) {
            Some(other) => Err(format!("{other} counts in its place")),
            None => {
                convert(value, form, is_secure).map_err(|form| format!("{target} needs {form}"))
            }
        };
        match value {
            // An empty value means the default, there and here.
            Ok(value) if value.is_empty() => {}
            Ok(value) => {
                sources.insert(target, key);
                if target.starts_with("--") {
                    flags.all.extend(target.split(' ').map(|flag| (flag, value.clone())));
                } else {
                    commands.push(format!("quorate ctl {target} {}", word(&value)));
                }
            }
            Err(why) => {
                // Leaving one of these out would admit more clients than before.
                ensure!(!key.starts_with("security."), "{key}: {why}");
                left.insert(key.to_owned(), why);
            }
        }
    }
    flags.complete(&mut left)?;
    let ServerFlags { all, notes } = flags;
    let mut flags = vec!["quorate server --tikv".to_owned()];
    flags.extend(all.iter().map(|(flag, value)| format!("{flag}={}", word(value))));
    if is_secure {
        flags.extend(["--client-cert-auth", "--peer-client-cert-auth"].map(str::to_owned));
    }
    let mut labels = Vec::new();
    for (key, value) in items {
        if let Some((name, value)) = key.strip_prefix("server.labels.").zip(value.as_str()) {
            match label(name, value, &labels) {
                Ok(label) => labels.push(label),
                Err(why) => drop(left.insert(key, why.to_owned())),
            }
        } else {
            let reason = REASONS.iter().find(|it| it.0.iter().any(|start| key.starts_with(start)));
            left.insert(key, reason.map_or("no equivalent", |it| it.1).to_owned());
        }
    }
    if !labels.is_empty() {
        flags.push(format!("--tikv-labels={}", word(&labels.join(","))));
    }
    let mut lines = vec![flags.join(" \\\n  ")];
    lines.extend(notes.first().map(|_| "\n# Changed:".to_owned()));
    lines.extend(notes.iter().map(|note| format!("#   {}", note.escape_debug())));
    lines.extend(commands.first().map(|_| "\n# Once the cluster runs:".to_owned()));
    lines.extend(commands);
    lines.extend(left.first_key_value().map(|_| "\n# Not carried over:".to_owned()));
    lines.extend(left.iter().map(|(key, why)| format!("#   {}: {why}", key.escape_debug())));
    Ok(lines.join("\n"))
}

/// `NAME=VALUE`, if the server takes it beside the `earlier` labels.
fn label(name: &str, value: &str, earlier: &[String]) -> Result<String, &'static str> {
    let is_word = |word: &str| {
        !word.is_empty() && word.chars().all(|it| it.is_ascii_alphanumeric() || "-_./".contains(it))
    };
    let start = format!("{}=", name.to_ascii_lowercase());
    let label = format!("{start}{value}");
    if !is_word(name) || !is_word(value) {
        Err("a label consists of letters, digits and the signs -_./")
    } else if ["engine=", "quorate-version="].contains(&start.as_str()) {
        Err("this label is reserved")
    } else if earlier.iter().any(|it| it.starts_with(&start)) {
        Err("another label differs only in case")
    } else if earlier.iter().map(|it| it.len() + 1).sum::<usize>() + label.len() > LABELS_BYTES {
        Err("the labels are too long")
    } else {
        Ok(label)
    }
}

fn flatten<'v>(path: &str, value: &'v Value<'v>, items: &mut Items<'v>) -> Result<()> {
    ensure!(path.len() <= TOML_KEY_BYTES_MAX, "a key has more than {TOML_KEY_BYTES_MAX} bytes");
    let Some(table) = value.as_table() else {
        ensure!(items.insert(path.to_owned(), value).is_none(), "{path:?} is given twice");
        return Ok(());
    };
    let dot = if path.is_empty() { "" } else { "." };
    table
        .iter()
        .try_for_each(|(key, value)| flatten(&[path, dot, &key.name].concat(), value, items))
}

/// The value as Quorate takes it, or the form that it lacks.
fn convert(value: &Value<'_>, form: Form, is_secure: bool) -> Result<String, String> {
    let text = || value.as_str().ok_or("a string");
    let time = || values::duration(text()?).map_err(|_| "a duration such as 30m");
    Ok(match form {
        Form::Text => match value.as_array() {
            Some(list) => {
                let texts: Option<Vec<_>> = list.iter().map(Value::as_str).collect();
                texts.ok_or("strings")?.join(",")
            }
            None => text()?.to_owned(),
        },
        Form::Urls | Form::Address if value.as_str() == Some("") => String::new(),
        Form::Urls => {
            let urls = values::urls(&convert(value, Form::Text, is_secure)?);
            urls.map_err(|_| "URLs such as http://HOST:PORT")?.join(",")
        }
        Form::Address => {
            let url = format!("{}://{}", if is_secure { "https" } else { "http" }, text()?);
            values::urls(&url).map_err(|_| "HOST:PORT")?.join(",")
        }
        Form::Count(least, most) => {
            let count = value.as_integer().filter(|count| (least..=most).contains(count));
            count.ok_or_else(|| format!("a number from {least} to {most}"))?.to_string()
        }
        Form::Size(least) => {
            let plain = value.as_integer().and_then(|bytes| bytes.try_into().ok());
            let bytes = plain.or_else(|| size(value.as_str()?)).filter(|bytes| *bytes >= least);
            bytes.ok_or_else(|| format!("a size of at least {least} bytes"))?.to_string()
        }
        Form::Time(least) if time()?.as_secs() < least => return Err(format!("at least {least}s")),
        Form::Time(_) => quorate_cli_common::go::duration(time()?),
        Form::Millis => time()?.as_millis().to_string(),
        Form::Level => match &*text()?.to_lowercase() {
            "trace" => "debug".to_owned(),
            "warning" => "warn".to_owned(),
            "critical" => "fatal".to_owned(),
            level @ ("" | "debug" | "info" | "warn" | "error" | "panic" | "fatal") => {
                level.to_owned()
            }
            _ => return Err("a level from debug to fatal".to_owned()),
        },
    })
}

/// The bytes of a size such as `1.5GB`.
fn size(text: &str) -> Option<u64> {
    let text = text.trim().to_uppercase();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let unit = unit.strip_suffix("IB").or(unit.strip_suffix('B')).unwrap_or(unit);
    let power = ["", "K", "M", "G", "T", "P"].iter().position(|it| *it == unit)?;
    let (whole, fraction) = number.trim().split_once('.').unwrap_or((number.trim(), ""));
    let digits: u64 = [whole, fraction].concat().parse().ok()?;
    let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    ((u128::from(digits) << (10 * power)) / scale).try_into().ok()
}

/// `text` as one word of a shell.
fn word(text: &str) -> String {
    let is_plain = text.chars().all(|it| it.is_ascii_alphanumeric() || "-_./:,=".contains(it));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_is_translated_or_listed_in_any_encoding() {
        let file = r#"
            log-file = "it's.log"
            storage.block-cache.capacity = "1GB"
            rocksdb.rate-bytes-per-sec = "64MB"
            raftstore.capacity = "1.5 GB"
            coprocessor = { region-max-size = "1MiB", region-split-size = 2048 }
            schedule.region-schedule-limit = 2048
            [server]
            addr = "10.0.0.1:20160"
            advertise-addr = ""
            labels = { zone = "a", host = "h" }
            snap-io-max-bytes-per-sec = "2MB"
            [security]
            ca-path = "ca.pem"
            cert-path = "tls.pem"
            key-path = "tls.key"
            encryption.master-key.secret = "hunter2"
        "#;
        let expected = r"quorate server --tikv \
  --listen-client-urls=https://10.0.0.1:20160 \
  --block-cache-bytes=1073741824 \
  --file-compaction-bytes-per-second=67108864 \
  --tikv-capacity=1610612736 \
  --tikv-region-split-size=1048576 \
  --log-outputs='it'\''s.log' \
  --trusted-ca-file=ca.pem \
  --peer-trusted-ca-file=ca.pem \
  --cert-file=tls.pem \
  --peer-cert-file=tls.pem \
  --key-file=tls.key \
  --peer-key-file=tls.key \
  --listen-peer-urls=https://localhost:2380 \
  --advertise-client-urls=https://10.0.0.1:20160 \
  --initial-advertise-peer-urls=https://localhost:2380 \
  --client-cert-auth \
  --peer-client-cert-auth \
  --tikv-labels=host=h,zone=a

# Once the cluster runs:
quorate ctl settings set tikv-snapshot-rate 2097152

# Not carried over:
#   coprocessor.region-split-size: coprocessor.region-max-size counts in its place
#   schedule.region-schedule-limit: region scheduler --moves needs a number from 1 to 32
#   security.encryption.master-key.secret: NOT ENCRYPTED";
        let windows = format!("\u{feff}{}", file.replace('\n', "\r\n"));
        let wide: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [file.as_bytes(), windows.as_bytes(), &wide] {
            let printed = translate(bytes).unwrap();
            assert!(printed.starts_with(expected) && !printed.contains("hunter2"), "{printed}");
        }
    }

    #[test]
    fn host_name_is_advertised_and_not_bound_to() {
        let printed = translate(b"server.addr = 'http:20160'").unwrap();
        let expected = [
            "listen-client-urls=http://0.0.0.0:20160",
            "advertise-client-urls=http://http:20160",
            "# Changed:",
        ];
        assert!(expected.iter().all(|it| printed.contains(it)), "{printed}");
    }

    #[test]
    fn bad_or_oversized_toml_names_its_fault() {
        for (file, cause) in [
            ("a = 1\nb: 2".to_owned(), "line 2 is not valid TOML"),
            (format!("a = {}", "[".repeat(100_000)), "line 1 is not valid TOML"),
            ("security.cert-allowed-cn = 1".to_owned(), "needs a string"),
            ("security.ca-path = 'ca.pem'".to_owned(), "needs both security.cert-path"),
            ("client-urls = 'https://[::1]:1'".to_owned(), "needs both security.cert-path"),
            ("initial-cluster = 'a=http://a:1,b=http://b:1'".to_owned(), "set name to"),
            ("name = 'c'\ninitial-cluster = 'a=http://a:1'".to_owned(), "set name to"),
            ("initial-cluster = 'a'".to_owned(), "a list of NAME=URL"),
            (format!("{} = 1", "k".repeat(257)), "more than 256"),
            (" ".repeat((1 << 20) + 1), "more than 1048576"),
        ] {
            let error = translate(file.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
