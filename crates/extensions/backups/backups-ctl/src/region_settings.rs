//! The regions' replicated settings and zone rules in a whole backup.
//!
//! They have a file of their own, which the manifest does not list: 0.2.0 refuses a manifest with
//! an unknown field, and must still restore the rest. So the file has its own checksum.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{Read, Write},
    path::Path,
};

use anyhow::{Context, Result, ensure};
use quorate_age::{AgeFile, BackupRecipients};
use quorate_ctl::{backup_keys::DecryptionArgs, client::pd_http::PdHttp};
use quorate_tikv_api::StoppedRegions;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::encryption::{BackupSink, Decrypt};

const FORMAT: u64 = 1;
/// The size limit of the file. The rules of a cluster take less than half of it.
const SETTINGS_BYTES_MAX: u64 = 4 << 20;

/// A zone rule, as PD's route `quorate/rules` gives and takes it.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Rule {
    start_key: String,
    end_key: String,
    permitted: Vec<String>,
    zones: Vec<String>,
    leader: String,
}

/// The settings by name, and the zone rules.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RegionSettings {
    #[serde(default)]
    settings: BTreeMap<String, u64>,
    rules: Vec<Rule>,
}

#[derive(Serialize, Deserialize)]
struct SettingsFile<T> {
    quorate_settings: u64,
    sha256: String,
    content: T,
}

impl RegionSettings {
    /// Reads the rules of a running cluster.
    pub(crate) async fn with_rules(pd: &PdHttp) -> Result<Self> {
        pd.get("quorate/rules").await
    }

    /// Adds the settings of that cluster, which has none below feature level 5.
    pub(crate) async fn fetch_settings(&mut self, pd: &PdHttp) -> Result<()> {
        #[derive(Deserialize)]
        struct Listed {
            settings: Vec<Setting>,
        }
        #[derive(Deserialize)]
        struct Setting {
            name: String,
            value: u64,
        }
        let Listed { settings } = pd.get("quorate/settings").await?;
        self.settings = settings.into_iter().map(|it| (it.name, it.value)).collect();
        Ok(())
    }

    /// Those of stopped stores; none if they have no replica of placement.
    pub(crate) fn of_stopped(regions: &StoppedRegions) -> Result<Self> {
        let settings = regions.settings()?.values.into_iter();
        let rules = regions.rules()?.into_iter().map(|rule| Rule {
            start_key: format!("{:X}", rule.start),
            end_key: format!("{:X}", rule.end),
            permitted: rule.permitted,
            zones: rule.zones,
            leader: rule.leader,
        });
        let settings = settings.map(|(name, value)| (name.flag().to_owned(), value));
        Ok(Self { settings: settings.collect(), rules: rules.collect() })
    }

    pub(crate) fn has_rules(&self) -> bool {
        !self.rules.is_empty()
    }

    /// The form that a restore leaves for the server, and that the checksum covers.
    pub(crate) fn to_json(&self) -> Result<Vec<u8>> {
        Ok(serde_json::to_vec(self)?)
    }

    fn checksum(&self) -> Result<String> {
        Ok(format!("{:x}", bytes::Bytes::from_owner(Sha256::digest(self.to_json()?))))
    }

    /// Writes and syncs the file at `path`.
    pub(crate) fn save(&self, path: &Path, recipients: Option<&BackupRecipients>) -> Result<()> {
        let whole =
            SettingsFile { quorate_settings: FORMAT, sha256: self.checksum()?, content: self };
        let draft = quorate_ctl::backup_file::draft_of(path)?;
        let mut sink = BackupSink::begin(draft.as_file(), recipients)?;
        writeln!(sink, "{}", serde_json::to_string_pretty(&whole)?)?;
        sink.finish()?;
        quorate_ctl::backup_file::publish(draft, path)
    }

    /// Reads and verifies the file at `path`, which is encrypted if there is a private key.
    pub(crate) fn read(path: &Path, decryption: &DecryptionArgs) -> Result<Self> {
        let read = || {
            let file = Box::new(File::open(path)?);
            let mut plain: Box<dyn Read> = match decryption.identities()? {
                Some(identities) => Box::new(AgeFile::open(file, &identities, &|_| {})?),
                None => file,
            };
            Self::decode(&mut plain)
        };
        read().with_context(|| {
            format!(
                "{} cannot be used: remove it to restore without the settings and zone rules",
                path.display()
            )
        })
    }

    fn decode(from: &mut dyn Read) -> Result<Self> {
        let mut bytes = Vec::new();
        from.take(SETTINGS_BYTES_MAX).read_to_end(&mut bytes)?;
        let text = quorate_text::decode(&bytes)?;
        let SettingsFile::<serde_json::Value> { quorate_settings: format, sha256, content } =
            serde_json::from_str(&text)?;
        ensure!(format == FORMAT, "a later version wrote it: its format is {format}");
        let settings: Self = serde_json::from_value(content)?;
        ensure!(settings.checksum()? == sha256, "it does not match its checksum");
        Ok(settings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_of_settings_is_checked_and_bounded() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("file");
        let settings = [("tikv-move-rate".to_owned(), 7)].into();
        let saved = RegionSettings { settings, rules: Vec::new() };
        saved.save(&path, None).unwrap();
        let text = std::fs::read_to_string(path).unwrap();
        let decode = |text: &str| RegionSettings::decode(&mut text.as_bytes());
        assert_eq!(decode(&text).unwrap(), saved);
        assert_eq!(decode(&format!("\u{feff}{text}")).unwrap(), saved);
        let refusal = |text: String| decode(&text).unwrap_err().to_string();
        assert!(refusal(text.replace(": 7", ": 8")).contains("checksum"));
        assert!(refusal(text.replace(": 1,", ": 2,")).contains("a later version"));
        let padding = " ".repeat(SETTINGS_BYTES_MAX.try_into().unwrap());
        assert!(refusal(padding + &text).contains("EOF"));
    }
}
