//! The id for `--supersede`, which takes a lost directory's last record to an older copy.
//!
//! `init` reads no backup, so the id is all that it learns of a lost cluster. The id has a checksum
//! of the keys that the operator must repeat in `cluster.yaml`. It spells out the counters, which
//! may be higher in the copy, and all that was retired, which `cluster.yaml` does not list.

use sha2::{Digest, Sha256};

use crate::{Record, Refusal};

impl Record {
    /// The value of `--supersede` for this record. It is one word of the shell.
    pub fn supersede_id(&self) -> String {
        let mut agreed = serde_json::json!([self.token, self.change, self.users, self.repository]);
        if self.has_tenants() {
            agreed = serde_json::json!([agreed, self.tenants, self.tikv_auth]);
        }
        let mut facts = Vec::new();
        if let Some(it) = &self.deployment {
            agreed = serde_json::json!([agreed, it.mode, it.hosts, it.shared_hosts]);
            facts.extend(it.counters().map(|(key, number)| format!(",{key}:{number}")));
            facts.extend(it.retired_hosts.iter().map(|host| format!(",host:{}", escape(host))));
        }
        facts.extend(self.retired_users.iter().map(|it| format!(",user:{}", escape(it))));
        facts.extend(self.retired_authorities.iter().map(|it| format!(",ca:{}", escape(it))));
        let facts = facts.concat();
        let digest = Sha256::digest(format!("{agreed}{facts}"));
        let checksum = digest.iter().take(6).fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        format!("{}_{checksum:012x}{facts}", self.change)
    }

    /// Returns the lost record that `id` stands for, if this record undoes nothing of it. Its
    /// `serial` and `authorities` are this record's, since the id lacks them.
    ///
    /// # Errors
    /// The id is mistyped, or this record disagrees with the lost one.
    pub fn superseded(&self, id: &str) -> Result<Self, Refusal> {
        let mut lost = self.with_facts_of(id).ok_or(Refusal::Disagrees)?;
        // The copy may have turned TiKV's API on by itself, and cannot turn it off.
        if lost.supersede_id() != id
            && let Some(deployment) = lost.deployment.as_mut().filter(|it| it.mode == "tikv")
        {
            "raft".clone_into(&mut deployment.mode);
        }
        // The id of a record that could not be decrypted covers only its summary.
        if lost.supersede_id() != id && lost.summary().supersede_id() != id {
            return Err(Refusal::Disagrees);
        }
        self.check_keys(&lost)?;
        Ok(lost)
    }

    fn with_facts_of(&self, id: &str) -> Option<Self> {
        let mut words = id.split(',');
        let mut lost = self.clone();
        words.next()?.rsplit_once('_')?.0.clone_into(&mut lost.change);
        lost.retired_users.clear();
        lost.retired_authorities.clear();
        let mut deployment = lost.deployment.take().unwrap_or_default();
        deployment.retired_hosts.clear();
        let mut has_deployment = false;
        for word in words {
            match word.split_once(':')? {
                ("certificates", number) => deployment.certificates = number.parse().ok()?,
                ("backup-key", number) => {
                    deployment.backup_key = number.parse().ok()?;
                    has_deployment = true;
                }
                ("host", host) => deployment.retired_hosts.extend([unescape(host)?]),
                ("user", name) => lost.retired_users.extend([unescape(name)?]),
                ("ca", fingerprint) => lost.retired_authorities.extend([unescape(fingerprint)?]),
                _ => return None,
            }
        }
        lost.deployment = has_deployment.then_some(deployment);
        Some(lost)
    }
}

/// Percent-encodes the bytes that a shell or the id's commas could misread.
fn escape(text: &str) -> String {
    let escaped = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-.=:".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02x}")
        }
    };
    text.bytes().map(escaped).collect()
}

fn unescape(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}
