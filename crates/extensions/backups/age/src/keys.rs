//! Key files, and the stanzas that their keys make and open.

use std::{fmt, fs::File, io::Read, path::Path};

use aws_lc_rs::digest::{SHA3_256, digest};
use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD as BASE64};
use bech32::{Bech32, Checksum, Hrp, primitives::decode::CheckedHrpstring};
use quorate_text::FileKind;
use zeroize::Zeroizing;

use crate::{
    error::{Error, Result},
    header::{Stanza, decode},
    hybrid::{self, HybridPrivateKey, HybridPublicKey},
    kdf::{FileKey, random},
    mceliece,
};

/// The keys in one key file.
pub(crate) const FILE_KEYS_MAX: usize = 16;
/// The size limit of a key file, chosen to fit several `McEliece` public keys.
pub(crate) const KEY_FILE_BYTES_MAX: u64 = 12 << 20;

const PUBLIC_HRP: &str = "age1pq";
const PRIVATE_HRP: &str = "AGE-SECRET-KEY-PQ-";
const MCELIECE_PUBLIC: &str = "quorate-mceliece-v1:";
const MCELIECE_PRIVATE: &str = "QUORATE-MCELIECE-SECRET-KEY-V1:";
/// The private keys of age that are skipped, so that one key file serves both programs.
const OTHER_IDENTITIES: [&str; 2] = ["AGE-SECRET-KEY-1", "AGE-PLUGIN-"];
const CLASSICAL_STANZAS: [&str; 4] = ["X25519", "scrypt", "ssh-ed25519", "ssh-rsa"];

/// The KEMs that protect a backup. All of them have to be broken to read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupKeySuite {
    /// ML-KEM-768 and X25519.
    Hybrid,
    /// The same algorithms, plus Classic `McEliece`.
    HybridMcEliece,
}

impl BackupKeySuite {
    /// The type of its stanza.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hybrid => "mlkem768x25519",
            Self::HybridMcEliece => "quorate/mlkem768x25519+mceliece460896",
        }
    }

    fn of<T>(mceliece: Option<&T>) -> Self {
        if mceliece.is_some() { Self::HybridMcEliece } else { Self::Hybrid }
    }

    fn hpke_info(self) -> &'static str {
        match self {
            Self::Hybrid => "age-encryption.org/mlkem768x25519",
            Self::HybridMcEliece => self.name(),
        }
    }
}

/// The texts of two new key files.
pub struct BackupKeyPair {
    /// The public key, in the form that [`BackupRecipients`] reads.
    pub public: String,
    /// The private key, in the form that [`BackupIdentities`] reads.
    pub private: Zeroizing<String>,
}

impl BackupKeyPair {
    /// Draws a key.
    pub fn generate(suite: BackupKeySuite) -> Result<Self> {
        let seed = random::<32>()?;
        let public = HybridPrivateKey::from_seed(&seed)?.public_bytes();
        let (public, private) = match suite {
            BackupKeySuite::Hybrid => {
                let public =
                    bech32::encode_lower::<Long>(Hrp::parse_unchecked(PUBLIC_HRP), &public);
                let private =
                    bech32::encode_upper::<Long>(Hrp::parse_unchecked(PRIVATE_HRP), &*seed);
                public.ok().zip(private.ok().map(Zeroizing::new)).ok_or(Error::Cryptography)?
            }
            BackupKeySuite::HybridMcEliece => {
                let (second_public, second_private) = mceliece::generate()?;
                let private = encode_summed(MCELIECE_PRIVATE, &*seed, &second_private);
                (encode_summed(MCELIECE_PUBLIC, &public, &second_public), private.into())
            }
        };
        Ok(Self { public: public + "\n", private: [&private, "\n"].concat().into() })
    }
}

/// The public keys that a backup is encrypted to. The private key of any one opens it.
pub struct BackupRecipients(Vec<Recipient>);

struct Recipient {
    hybrid: HybridPublicKey,
    mceliece: Option<Vec<u8>>,
}

impl BackupRecipients {
    /// Reads a key file. An error names it.
    pub fn read(path: &Path) -> Result<Self> {
        read_key_file(path, Self::parse)
    }

    /// One key on each line; empty lines and those that begin with `#` are skipped.
    pub fn parse(text: &str) -> Result<Self> {
        let keys = parse_lines(text, &[], Recipient::parse)?;
        let with_mceliece = keys.iter().filter(|key| key.mceliece.is_some()).count();
        if with_mceliece != 0 && with_mceliece != keys.len() {
            let why = "keys with and without McEliece are mixed, which would be only as strong as the weaker kind";
            return Err(Error::Key(why.to_owned()));
        }
        Ok(Self(keys))
    }

    /// That of all its keys.
    pub fn suite(&self) -> BackupKeySuite {
        BackupKeySuite::of(self.0.first().and_then(|key| key.mceliece.as_ref()))
    }

    /// A short name of this set of keys, whatever their order and the file's comments.
    pub fn fingerprint(&self) -> String {
        let whole = |key: &Recipient| {
            [key.hybrid.to_bytes(), key.mceliece.clone().unwrap_or_default()].concat()
        };
        let keys: std::collections::BTreeSet<_> = self.0.iter().map(whole).collect();
        let all: Vec<u8> = keys.into_iter().flatten().collect();
        BASE64.encode(digest(&SHA3_256, &all).as_ref().get(..12).unwrap_or_default())
    }

    pub(crate) fn wrap(&self, file_key: &FileKey) -> Result<Vec<Stanza>> {
        self.0.iter().map(|key| key.wrap(file_key)).collect()
    }
}

impl Recipient {
    fn parse(line: &str) -> Result<Self, &'static str> {
        let checked = |key: &[u8]| HybridPublicKey::from_bytes(key).ok_or("the key is invalid");
        if let Some(text) = line.strip_prefix(MCELIECE_PUBLIC) {
            let bytes = decode_summed(text, hybrid::PUBLIC_BYTES + mceliece::PUBLIC_BYTES)?;
            let (hybrid, second) = bytes.split_at(hybrid::PUBLIC_BYTES);
            Ok(Self { hybrid: checked(hybrid)?, mceliece: Some(second.to_vec()) })
        } else if line.starts_with("age1pq1") {
            let hybrid = checked(&decode_bech32(line, PUBLIC_HRP, hybrid::PUBLIC_BYTES)?)?;
            Ok(Self { hybrid, mceliece: None })
        } else if line.starts_with("AGE-SECRET-KEY-") || line.starts_with(MCELIECE_PRIVATE) {
            Err("this is a private key, and backups are encrypted to the public one")
        } else if line.starts_with("age1") || line.starts_with("ssh-") {
            Err("only post-quantum keys are accepted, which begin with age1pq1")
        } else {
            Err("this is not a public key; `quorate backup keygen` makes one")
        }
    }

    fn wrap(&self, file_key: &FileKey) -> Result<Stanza> {
        let suite = BackupKeySuite::of(self.mceliece.as_ref());
        let second = self.mceliece.as_deref().map(mceliece::encapsulate).transpose()?;
        let psk = second.as_ref().map(|(id, secret)| (secret.as_slice(), id.as_slice()));
        let (ciphertext, body) = self.hybrid.wrap(file_key, suite.hpke_info(), psk)?;
        let mut words = vec![suite.name().to_owned(), BASE64.encode(ciphertext)];
        words.extend(second.map(|(ciphertext, _)| BASE64.encode(ciphertext)));
        Ok(Stanza { words, body })
    }
}

/// The private keys that are tried on a backup.
pub struct BackupIdentities(pub(crate) Vec<Identity>);

pub(crate) struct Identity {
    pub(crate) hybrid: HybridPrivateKey,
    pub(crate) mceliece: Option<Zeroizing<Vec<u8>>>,
}

impl BackupIdentities {
    /// Reads a key file. An error names it.
    pub fn read(path: &Path) -> Result<Self> {
        read_key_file(path, Self::parse)
    }

    /// One key on each line; empty lines and those that begin with `#` are skipped, and so are
    /// age's classical keys.
    pub fn parse(text: &str) -> Result<Self> {
        parse_lines(text, &OTHER_IDENTITIES, Identity::parse).map(Self)
    }

    pub(crate) fn open(&self, stanzas: &[Stanza]) -> Result<FileKey> {
        for identity in &self.0 {
            for stanza in stanzas {
                if let Some(file_key) = identity.open(stanza)? {
                    return Ok(file_key);
                }
            }
        }
        let is_classical = |stanza: &Stanza| {
            stanza.words.first().is_some_and(|kind| CLASSICAL_STANZAS.contains(&kind.as_str()))
        };
        let is_foreign = !stanzas.is_empty() && stanzas.iter().all(is_classical);
        Err(if is_foreign { Error::ClassicalRecipient } else { Error::WrongKey })
    }
}

impl Identity {
    fn parse(line: &str) -> Result<Self, &'static str> {
        let bytes = if let Some(text) = line.strip_prefix(MCELIECE_PRIVATE) {
            decode_summed(text, 32 + mceliece::PRIVATE_BYTES)?
        } else if line.starts_with(PRIVATE_HRP) {
            decode_bech32(line, PRIVATE_HRP, 32)?
        } else if line.starts_with("age1") || line.starts_with(MCELIECE_PUBLIC) {
            return Err("this is a public key, and decrypting needs the private one");
        } else {
            return Err("this is not a post-quantum private key");
        };
        let (seed, second) = bytes.split_first_chunk().ok_or(DAMAGED)?;
        let hybrid = HybridPrivateKey::from_seed(seed).map_err(|_| DAMAGED)?;
        Ok(Self { hybrid, mceliece: (!second.is_empty()).then(|| second.to_vec().into()) })
    }

    /// `None`: the stanza is for another key.
    fn open(&self, stanza: &Stanza) -> Result<Option<FileKey>> {
        let suite = BackupKeySuite::of(self.mceliece.as_ref());
        let (first, second) = match (stanza.words.as_slice(), &self.mceliece) {
            ([kind, ..], _) if kind != suite.name() => return Ok(None),
            ([_, first], None) => (first, None),
            ([_, first, second], Some(private)) => {
                let ciphertext = decode(second)?;
                (first, Some((mceliece::decapsulate(private, &ciphertext)?, ciphertext)))
            }
            _ => return Err(Error::Header("a stanza has a wrong number of arguments")),
        };
        let psk = second.as_ref().map(|(secret, id)| (secret.as_slice(), id.as_slice()));
        self.hybrid.open(&decode(first)?, &stanza.body, suite.hpke_info(), psk)
    }
}

const DAMAGED: &str = "the key is damaged: its checksum or its length is wrong";

fn read_key_file<T>(path: &Path, parse: fn(&str) -> Result<T>) -> Result<T> {
    let read = || {
        let mut bytes = Zeroizing::new(Vec::new());
        File::open(path)?.take(KEY_FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > KEY_FILE_BYTES_MAX {
            return Err(Error::Key(format!("it has more than {KEY_FILE_BYTES_MAX} bytes")));
        }
        if let Some(kind @ (FileKind::Age | FileKind::ArmoredAge)) = FileKind::of(&bytes) {
            let why = format!("it is {kind}; a key under a passphrase needs `age --decrypt` first");
            return Err(Error::Key(why));
        }
        let text = quorate_text::decode(&bytes).map_err(|error| Error::Key(error.to_string()))?;
        parse(&Zeroizing::new(text))
    };
    let named = FileKind::of(path.as_os_str().as_encoded_bytes());
    if let Some(kind @ (FileKind::PublicKey | FileKind::PrivateKey)) =
        named.filter(|_| !path.exists())
    {
        return Err(Error::Key(format!(
            "give the path of a key file, and not what looks like {kind}"
        )));
    }
    read().map_err(|error| Error::Key(format!("key file {}: {error}", path.display())))
}

fn parse_lines<T>(
    text: &str,
    skipped: &[&str],
    parse: fn(&str) -> Result<T, &'static str>,
) -> Result<Vec<T>> {
    let mut keys = Vec::new();
    let mut nothing = "it holds no key";
    for (number, line) in (1_u64..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if skipped.iter().any(|prefix| line.starts_with(prefix)) {
            nothing = "it holds no post-quantum private key";
            continue;
        }
        if keys.len() == FILE_KEYS_MAX {
            return Err(Error::Key(format!("it has more than {FILE_KEYS_MAX} keys")));
        }
        keys.push(parse(line).map_err(|why| Error::Key(format!("line {number}: {why}")))?);
    }
    if keys.is_empty() { Err(Error::Key(nothing.to_owned())) } else { Ok(keys) }
}

fn decode_bech32(line: &str, hrp: &str, bytes: usize) -> Result<Zeroizing<Vec<u8>>, &'static str> {
    let checked = CheckedHrpstring::new::<Long>(line).map_err(|_| DAMAGED)?;
    let key = Zeroizing::new(checked.byte_iter().collect::<Vec<_>>());
    (checked.hrp() == Hrp::parse_unchecked(hrp) && key.len() == bytes).then_some(key).ok_or(DAMAGED)
}

/// With a checksum, since a damaged public key would make backups that nothing opens.
fn encode_summed(prefix: &str, first: &[u8], second: &[u8]) -> String {
    let key = Zeroizing::new([first, second].concat());
    let sum = digest(&SHA3_256, &key);
    let mut line = prefix.to_owned();
    BASE64.encode_string(
        Zeroizing::new([key.as_slice(), sum.as_ref()].concat()).as_slice(),
        &mut line,
    );
    line
}

fn decode_summed(text: &str, bytes: usize) -> Result<Zeroizing<Vec<u8>>, &'static str> {
    let decoded = Zeroizing::new(BASE64.decode(text).map_err(|_| DAMAGED)?);
    let (key, sum) = decoded.split_at_checked(bytes).ok_or(DAMAGED)?;
    (digest(&SHA3_256, key).as_ref() == sum).then(|| key.to_vec().into()).ok_or(DAMAGED)
}

/// Bech32 without its limit on the length, as age uses it.
enum Long {}

impl Checksum for Long {
    type MidstateRepr = u32;
    type CorrectionField = <Bech32 as Checksum>::CorrectionField;
    const ROOT_GENERATOR: Self::CorrectionField = Bech32::ROOT_GENERATOR;
    const ROOT_EXPONENTS: std::ops::RangeInclusive<usize> = Bech32::ROOT_EXPONENTS;
    const CODE_LENGTH: usize = 4096;
    const CHECKSUM_LENGTH: usize = Bech32::CHECKSUM_LENGTH;
    const GENERATOR_SH: [u32; 5] = Bech32::GENERATOR_SH;
    const TARGET_RESIDUE: u32 = Bech32::TARGET_RESIDUE;
}

impl fmt::Debug for BackupKeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackupKeyPair").finish_non_exhaustive()
    }
}

impl fmt::Debug for BackupRecipients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} public keys of {}", self.0.len(), self.suite().name())
    }
}

impl fmt::Debug for BackupIdentities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} private keys", self.0.len())
    }
}
