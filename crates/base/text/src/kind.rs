//! Recognizes a file by its first bytes, so that one of another kind is not called damaged.

use std::fmt;

use crate::{decode_lossy, has_private_key};

/// A kind of file that an operator may give by mistake. It displays as a noun phrase, with advice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FileKind {
    /// A backup of etcd's keys, or etcd's database.
    KeysBackup,
    /// A backup of regions.
    RegionBackup,
    /// The manifest of a whole backup.
    BackupManifest,
    /// A file that age has encrypted.
    Age,
    /// The same in ASCII armor.
    ArmoredAge,
    /// An age file whose bytes were converted as if they were text.
    ConvertedAge,
    /// gzip.
    Gzip,
    /// Another compressed file or archive: its format, and the command that unpacks it.
    Packed(&'static str, &'static str),
    /// One object of a repository of backups.
    RepositoryObject,
    /// A segment of etcd's write-ahead log.
    EtcdLog,
    /// The `backupmeta` of TiKV's backup tool BR.
    BrMetadata,
    /// A file of another program, as a noun phrase.
    Foreign(&'static str),
    /// A private key of age, or in PEM.
    PrivateKey,
    /// A public key of age.
    PublicKey,
    /// Any other PEM file.
    Pem,
    /// JSON, HTML or XML: typically the error page of a download.
    WebPage,
    /// Text in UTF-32.
    Utf32,
}

impl FileKind {
    /// The number of leading bytes that determine a file's kind.
    pub const START_BYTES: usize = 1024;

    /// The kind of the file that begins with `start`, if it is a known one.
    pub fn of(start: &[u8]) -> Option<Self> {
        const MAGICS: [(usize, &[u8], FileKind); 21] = [
            (16, b"\xed\xda\x0c\xed", FileKind::KeysBackup),
            (0, b"QSN1", FileKind::KeysBackup),
            (0, b"QSN2", FileKind::KeysBackup),
            (0, b"QUORARCH", FileKind::RepositoryObject),
            (0, b"SQLite format 3\0", FileKind::Foreign("a database of SQLite")),
            (0, b"PGDMP", FileKind::Foreign("a dump of PostgreSQL")),
            (0, b"REDIS00", FileKind::Foreign("a dump of Redis")),
            (0, b"\x7fELF", FileKind::Foreign("a program")),
            (0, b"Salted__", FileKind::Foreign("a file that `openssl enc` has encrypted")),
            (0, b"QREGIONS", FileKind::RegionBackup),
            (0, b"age-encryption.org/v1\r\n", FileKind::ConvertedAge),
            (0, b"age-encryption.org/", FileKind::Age),
            (0, b"\x1f\x8b", FileKind::Gzip),
            (0, b"\x28\xb5\x2f\xfd", FileKind::Packed("zstd", "unzstd")),
            (0, b"\xfd7zXZ\0", FileKind::Packed("xz", "unxz")),
            (4, b"1AY&SY", FileKind::Packed("bzip2", "bunzip2")),
            (0, b"\x04\x22\x4d\x18", FileKind::Packed("lz4", "unlz4")),
            (0, b"PK\x03\x04", FileKind::Packed("zip", "unzip")),
            (0, b"\xff\xfe\0\0", FileKind::Utf32),
            (0, b"\0\0\xfe\xff", FileKind::Utf32),
            (257, b"ustar", FileKind::Packed("tar", "tar -xf")),
        ];
        let start = start.get(..Self::START_BYTES).unwrap_or(start);
        let has =
            |offset: usize, magic| start.get(offset..).is_some_and(|it| it.starts_with(magic));
        let found = MAGICS.into_iter().find(|(offset, magic, _)| has(*offset, *magic));
        // Text may have the letters of tar's magic in that place, but no zero bytes.
        let found = found.filter(|(offset, ..)| *offset != 257 || start.contains(&0));
        let found = found.map(|(.., kind)| kind).or_else(|| Self::of_protobuf(start));
        found.or_else(|| Self::of_text(&decode_lossy(start)))
    }

    /// These have no magic number, and are known by their first fields.
    fn of_protobuf(start: &[u8]) -> Option<Self> {
        match start {
            // A frame's length and padding, then a record of type 4, the checksum so far.
            [1..=16, 0, 0, 0, 0, 0, 0, _, 0x08, 0x04, 0x10, ..] => Some(Self::EtcdLog),
            // Field 1 is the cluster's id, and field 2 its version, which may be quoted.
            [0x08, rest @ ..] => {
                let id_bytes = rest.iter().take(10).position(|byte| *byte < 0x80)? + 1;
                let [0x12, _, version @ ..] = rest.get(id_bytes..)? else { return None };
                let version = version.strip_prefix(b"\"").unwrap_or(version);
                matches!(version, [b'0'..=b'9', b'.', ..]).then_some(Self::BrMetadata)
            }
            _ => None,
        }
    }

    fn of_text(text: &str) -> Option<Self> {
        let mut lines = text.lines().map(str::trim);
        let first = lines.find(|line| !line.is_empty() && !line.starts_with('#'))?;
        let begins = |prefixes: &[&str]| prefixes.iter().any(|prefix| first.starts_with(prefix));
        let kinds = [
            (begins(&["-----BEGIN AGE ENCRYPTED FILE-----"]), Self::ArmoredAge),
            (begins(&["age-encryption.org/"]), Self::ConvertedAge),
            (has_private_key(first), Self::PrivateKey),
            (begins(&["age1", "quorate-mceliece-v1:"]) && first.len() > 60, Self::PublicKey),
            (begins(&["-----BEGIN "]), Self::Pem),
            (begins(&["{"]) && text.contains("\"quorate_backup\""), Self::BackupManifest),
            (begins(&["{", "<"]), Self::WebPage),
        ];
        kinds.into_iter().find_map(|(is_it, kind)| is_it.then_some(kind))
    }

    pub(crate) fn is_binary(self) -> bool {
        matches!(
            self,
            Self::KeysBackup
                | Self::RegionBackup
                | Self::Age
                | Self::Gzip
                | Self::Packed(..)
                | Self::RepositoryObject
                | Self::EtcdLog
                | Self::BrMetadata
                | Self::Foreign(_)
                | Self::Utf32
        )
    }
}

impl fmt::Display for FileKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::KeysBackup => "a backup of etcd's keys: `quorate backup` checks and restores it",
            Self::RegionBackup => "a backup of regions: `quorate backup` checks and restores it",
            Self::BackupManifest => {
                "the manifest of a whole backup: give its directory to `quorate backup`"
            }
            Self::Age => "a file that age has encrypted",
            Self::ArmoredAge => "a file that age has encrypted and armored",
            Self::ConvertedAge => {
                "an age file that was converted as text, by a transfer or by PowerShell's `>`: copy \
                 the original as binary"
            }
            Self::Gzip => "a gzip file: unpack it with `gunzip`",
            Self::Packed(format, command) => {
                return write!(f, "a file in {format} format: unpack it with `{command}`");
            }
            Self::RepositoryObject => {
                "one object of a repository: give the repository's directory to `quorate backup`"
            }
            Self::EtcdLog => {
                "a part of etcd's write-ahead log: give etcd's data directory to `quorate import`"
            }
            Self::BrMetadata => {
                "part of a backup by TiKV's BR, which only TiKV reads: restore it there, and copy \
                 the keys with `quorate import tikv://PD`"
            }
            Self::Foreign(what) => return write!(f, "{what}, not a file of etcd or Quorate"),
            Self::PrivateKey => "a private key",
            Self::PublicKey => "a public key",
            Self::Pem => "a PEM file",
            Self::WebPage => "JSON, HTML or XML, perhaps the error page of a download",
            Self::Utf32 => "UTF-32: save it as UTF-8",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_recognized_by_their_start() {
        let tar = [&[0; 257][..], b"ustar"].concat();
        let wide: Vec<u8> = "age-encryption.org/v1".bytes().flat_map(|it| [it, 0]).collect();
        for (start, kind) in [
            (&b"age-encryption.org/v1\n"[..], FileKind::Age),
            (&wide, FileKind::ConvertedAge),
            (b"\xef\xbb\xbf\r\n-----BEGIN AGE ENCRYPTED FILE-----\r\n", FileKind::ArmoredAge),
            (b"# created\nAGE-SECRET-KEY-1QQQQQQQQQQQQQQQQQQQQ", FileKind::PrivateKey),
            (b"-----BEGIN CERTIFICATE-----", FileKind::Pem),
            (b"{\n  \"quorate_backup\": 1", FileKind::BackupManifest),
            (b"<?xml", FileKind::WebPage),
            (b"QSN1", FileKind::KeysBackup),
            (b"SQLite format 3\0", FileKind::Foreign("a database of SQLite")),
            (b"\x04\0\0\0\0\0\0\x84\x08\x04\x10\0", FileKind::EtcdLog),
            (b"\x08\x81\x01\x12\x08\"8.5.0\"\n", FileKind::BrMetadata),
            (&tar, FileKind::Packed("tar", "tar -xf")),
        ] {
            assert_eq!(FileKind::of(start), Some(kind));
        }
        let mustard = [&[b'm'; 257][..], b"ustard"].concat();
        assert_eq!([&b""[..], b"name: a", &[0; 600], &mustard].map(FileKind::of), [None; 4]);
    }
}
