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
    /// Another compressed file or archive, with the command that unpacks it.
    Packed(&'static str),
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
        const MAGICS: [(usize, &[u8], FileKind); 13] = [
            (16, b"\xed\xda\x0c\xed", FileKind::KeysBackup),
            (0, b"QREGIONS", FileKind::RegionBackup),
            (0, b"age-encryption.org/v1\r\n", FileKind::ConvertedAge),
            (0, b"age-encryption.org/", FileKind::Age),
            (0, b"\x1f\x8b", FileKind::Gzip),
            (0, b"\x28\xb5\x2f\xfd", FileKind::Packed("unzstd")),
            (0, b"\xfd7zXZ\0", FileKind::Packed("unxz")),
            (4, b"1AY&SY", FileKind::Packed("bunzip2")),
            (0, b"\x04\x22\x4d\x18", FileKind::Packed("unlz4")),
            (0, b"PK\x03\x04", FileKind::Packed("unzip")),
            (0, b"\xff\xfe\0\0", FileKind::Utf32),
            (0, b"\0\0\xfe\xff", FileKind::Utf32),
            (257, b"ustar", FileKind::Packed("tar -xf")),
        ];
        let start = start.get(..Self::START_BYTES).unwrap_or(start);
        let has =
            |offset: usize, magic| start.get(offset..).is_some_and(|it| it.starts_with(magic));
        let found = MAGICS.into_iter().find(|(offset, magic, _)| has(*offset, *magic));
        // Text may have the letters of tar's magic in that place, but no zero bytes.
        let found = found.filter(|(offset, ..)| *offset != 257 || start.contains(&0));
        found.map(|(.., kind)| kind).or_else(|| Self::of_text(&decode_lossy(start)))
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
                | Self::Packed(_)
                | Self::Utf32
        )
    }
}

impl fmt::Display for FileKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::KeysBackup => "a backup of etcd's keys: `quorate snapshot` checks and restores it",
            Self::RegionBackup => {
                "a backup of regions: `quorate ctl region backup` checks and restores it"
            }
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
            Self::Packed(command) => return write!(f, "a packed file: unpack it with `{command}`"),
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
            (&tar, FileKind::Packed("tar -xf")),
        ] {
            assert_eq!(FileKind::of(start), Some(kind));
        }
        let mustard = [&[b'm'; 257][..], b"ustard"].concat();
        assert_eq!([&b""[..], b"name: a", &[0; 600], &mustard].map(FileKind::of), [None; 4]);
    }
}
