//! Round trips, damaged files, and files of other implementations (`testdata/README.md`).

use std::{
    fs,
    io::{Cursor, Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
};

use aws_lc_rs::{digest, test::from_hex};
use quorate_random::SplitMix64;
use quorate_test_support::cases;

use crate::{
    header::{AGE_HEADER_BYTES_MAX, AGE_STANZAS_MAX},
    keys::{FILE_KEYS_MAX, KEY_FILE_BYTES_MAX},
    payload::{CHUNK_BYTES, TAG_BYTES},
    reader::{CACHED_CHUNKS_MAX, REORDER_CHUNKS_MAX},
    *,
};

const SEALED: usize = CHUNK_BYTES + TAG_BYTES;

fn testdata(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(name)
}

fn noise(seed: u64, count: usize) -> Vec<u8> {
    let mut random = SplitMix64::new(seed);
    std::iter::repeat_with(|| random.draw().to_le_bytes()).flatten().take(count).collect()
}

fn pair() -> BackupKeyPair {
    BackupKeyPair::generate(BackupKeySuite::Hybrid).unwrap()
}

fn encrypt(public: &str, plain: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    let mut writer =
        AgeWriter::begin(&mut file, &BackupRecipients::parse(public).unwrap()).unwrap();
    plain.chunks(10_007).for_each(|part| writer.write_all(part).unwrap());
    writer.finish().unwrap();
    file
}

fn open(keys: &BackupIdentities, file: &[u8]) -> Result<AgeFile, Error> {
    AgeFile::open(Box::new(Cursor::new(file.to_vec())), keys, &|_| {})
}

fn all(mut file: AgeFile) -> Vec<u8> {
    let mut plain = Vec::new();
    file.read_to_end(&mut plain).unwrap();
    plain
}

fn decrypt(private: &str, file: &[u8]) -> Result<Vec<u8>, Error> {
    open(&BackupIdentities::parse(private).unwrap(), file).map(all)
}

#[test]
fn every_recipient_reads_sizes_around_a_chunk() {
    let pairs = [pair(), pair()];
    for size in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 2 * CHUNK_BYTES] {
        let plain = noise(1, size);
        let file = encrypt(&format!("# two\n{}{}", pairs[0].public, pairs[1].public), &plain);
        assert!(pairs.iter().all(|pair| decrypt(&pair.private, &file).unwrap() == plain));
    }
}

#[test]
fn encrypted_file_is_read_anywhere_through_a_bounded_cache() {
    let pair = pair();
    let plain = noise(2, 12 * CHUNK_BYTES + 5);
    let keys = BackupIdentities::parse(&pair.private).unwrap();
    let mut file = open(&keys, &encrypt(&pair.public, &plain)).unwrap();
    for offset in (0..plain.len() - 4096).step_by(31_000).rev() {
        let mut page = [0; 4096];
        file.seek(SeekFrom::Start(offset as u64)).unwrap();
        file.read_exact(&mut page).unwrap();
        assert_eq!(page, plain[offset..offset + 4096]);
    }
    assert_eq!(file.cache.len(), CACHED_CHUNKS_MAX);
}

#[test]
fn damage_is_refused_by_name() {
    let other = pair();
    let pair = pair();
    let file = encrypt(&pair.public, &noise(3, 4 * CHUNK_BYTES));
    let start = file.len() - 4 * SEALED;
    let refusal = |edit: &dyn Fn(&mut Vec<u8>)| {
        let mut file = file.clone();
        edit(&mut file);
        decrypt(&pair.private, &file).unwrap_err()
    };
    assert!(matches!(decrypt(&other.private, &file), Err(Error::WrongKey)));
    for length in [100, start - 3, start, start + SEALED] {
        assert!(matches!(refusal(&|it| it.truncate(length)), Error::Truncated(_)), "{length}");
    }
    assert!(matches!(refusal(&|it| it.truncate(start + SEALED + 9)), Error::BadEnd(_)));
    assert!(matches!(refusal(&|it| it[start + SEALED] ^= 1), Error::Altered(_)));
    assert!(matches!(refusal(&|it| it.push(0)), Error::Extended(_)));
    assert!(matches!(refusal(&|it| it[20] = b'2'), Error::UnknownVersion));
    let swapped = refusal(&|it| it[start + SEALED..start + 3 * SEALED].rotate_left(SEALED));
    assert!(matches!(swapped, Error::Reordered { expected: 1, found: 2 }));
    let added = refusal(&|it| drop(it.splice(22..22, *b"-> other\n\n")));
    assert!(matches!(added, Error::HeaderAltered));
}

#[test]
fn chunk_from_far_away_counts_as_altered() {
    let pair = pair();
    let mut file = Vec::new();
    let writer = AgeWriter::begin(&mut file, &BackupRecipients::parse(&pair.public).unwrap());
    let file_key = writer.unwrap().finish().unwrap().0;
    file.truncate(file.len() - TAG_BYTES);
    let key = payload::PayloadKey::new(&file_key, file.last_chunk().unwrap()).unwrap();
    let refusal = |number| {
        let mut chunk = vec![0; 10];
        key.seal(number, true, &mut chunk).unwrap();
        decrypt(&pair.private, &[file.clone(), chunk].concat()).unwrap_err()
    };
    assert!(matches!(refusal(REORDER_CHUNKS_MAX), Error::Reordered { .. }));
    assert!(matches!(refusal(REORDER_CHUNKS_MAX + 1), Error::BadEnd(_)));
}

#[test]
fn age_headers_and_key_files_over_their_limits_are_refused() {
    let pair = pair();
    let refusal = |stanzas: String| {
        let file = format!("age-encryption.org/v1\n{stanzas}--- \n");
        decrypt(&pair.private, file.as_bytes()).unwrap_err().to_string()
    };
    assert!(refusal("-> a\n\n".repeat(AGE_STANZAS_MAX)).contains("wrong key"));
    assert!(refusal("-> a\n\n".repeat(AGE_STANZAS_MAX + 1)).contains("too many"));
    assert!(refusal("a".repeat(AGE_HEADER_BYTES_MAX)).contains("too long"));
    let full = encrypt(&pair.public.repeat(FILE_KEYS_MAX), b"x");
    assert_eq!(decrypt(&pair.private, &full).unwrap(), b"x");
    assert!(BackupRecipients::parse(&pair.public.repeat(FILE_KEYS_MAX + 1)).is_err());
    let endless = BackupRecipients::read(Path::new("/dev/zero")).unwrap_err().to_string();
    assert!(endless.contains(&format!("more than {KEY_FILE_BYTES_MAX} bytes")));
}

#[test]
fn keys_of_the_wrong_kind_are_named_and_not_shown() {
    let pair = pair();
    let refusal = |text: &str| BackupRecipients::parse(text).unwrap_err().to_string();
    let private = refusal(&pair.private);
    assert!(private.contains("this is a private key") && !private.contains("AGE-SECRET"));
    assert!(refusal("age1qqqq").contains("only post-quantum"));
    assert!(refusal(&pair.public[..1000]).contains("damaged"));
    assert!(refusal("# none\n").contains("no key"));
    assert!(
        BackupIdentities::parse(&pair.public).unwrap_err().to_string().contains("a public key")
    );
}

#[test]
fn public_key_that_no_file_would_open_with_is_refused() {
    let valid = hybrid::HybridPrivateKey::from_seed(&[1; 32]).unwrap().public_bytes();
    let is_accepted = |range: std::ops::Range<usize>, byte| {
        let mut key = valid.clone();
        key[range].fill(byte);
        hybrid::HybridPublicKey::from_bytes(&key).is_some()
    };
    assert!(is_accepted(0..0, 0));
    assert!(!is_accepted(1184..1216, 0), "an X25519 point of low order");
    assert!(!is_accepted(0..3, 0xff), "ML-KEM coefficients above the modulus");
}

#[test]
fn mceliece_file_needs_both_private_keys() {
    let both = BackupKeyPair::generate(BackupKeySuite::HybridMcEliece).unwrap();
    let file = encrypt(&both.public, b"secret");
    assert_eq!(decrypt(&both.private, &file).unwrap(), b"secret");
    let own = || BackupIdentities::parse(&both.private).unwrap();
    let other = || BackupIdentities::read(&testdata("mceliece.key")).unwrap().0.remove(0);
    let mut halves = [own(), own(), own()];
    halves[0].0[0].mceliece = None;
    halves[1].0[0].mceliece = other().mceliece;
    halves[2].0[0].hybrid = other().hybrid;
    assert!(halves.iter().all(|keys| matches!(open(keys, &file), Err(Error::WrongKey))));
    assert!(BackupRecipients::parse(&(both.public + &pair().public)).is_err());
}

#[test]
fn files_of_other_implementations_open() {
    for (key, file) in [("go.key", "go.age"), ("mceliece.key", "mceliece.age")] {
        let keys = BackupIdentities::read(&testdata(key)).unwrap();
        let plain = all(open(&keys, &fs::read(testdata(file)).unwrap()).unwrap());
        assert_eq!(plain, b"written by another implementation\n");
    }
}

#[test]
fn community_test_vectors_give_their_results() {
    let mut count = 0;
    for entry in fs::read_dir(testdata("cctv")).unwrap() {
        let path = entry.unwrap().path();
        let bytes = fs::read(&path).unwrap();
        let (head, file) =
            bytes.split_at(bytes.windows(2).position(|it| it == b"\n\n").unwrap() + 2);
        let head = str::from_utf8(head).unwrap();
        let field = |name| head.lines().find_map(|line: &str| line.strip_prefix(name));
        let mut file = file.to_vec();
        if field("compressed: ").is_some() {
            let packed = std::mem::take(&mut file);
            flate2::read::ZlibDecoder::new(&packed[..]).read_to_end(&mut file).unwrap();
        }
        // Vectors for X25519 recipients test the header and the payload, by their file key.
        let opened = if let Some(key) = field("identity: AGE-SECRET-KEY-PQ-") {
            decrypt(&format!("AGE-SECRET-KEY-PQ-{key}"), &file)
        } else {
            let key: [u8; 16] = from_hex(field("file key: ").unwrap()).unwrap().try_into().unwrap();
            AgeFile::read_back(Box::new(Cursor::new(file)), &ReadBackKey(key.into())).map(all)
        };
        let name = path.display();
        match (field("expect: ").unwrap(), opened) {
            ("success", Ok(plain)) => {
                let expected = from_hex(field("payload: ").unwrap()).unwrap();
                assert_eq!(digest::digest(&digest::SHA256, &plain).as_ref(), expected, "{name}");
            }
            ("no match", Err(Error::WrongKey)) | ("HMAC failure", Err(Error::HeaderAltered)) => {}
            ("header failure" | "payload failure", Err(_)) => {}
            (expected, found) => panic!("{name}: {expected}, but {:?}", found.map(|it| it.len())),
        }
        count += 1;
    }
    assert!(count > 60);
}

#[test]
fn fuzz_target_holds_for_seeded_inputs() {
    for seed in 0..cases(32, 400) {
        fuzz::encrypted_backup(&noise(seed, usize::try_from(seed % 16).unwrap()));
    }
}

#[test]
fn key_file_is_read_as_people_save_it() {
    let key = include_str!("../testdata/go.key");
    let wide: Vec<u8> =
        format!("\u{feff}{key}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let read = |content: &[u8]| {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, content).unwrap();
        BackupIdentities::read(file.path()).map(|keys| keys.0.len()).map_err(|it| it.to_string())
    };
    for before in [&b"# cl\xe9\r\n"[..], b"\xef\xbb\xbf", b"AGE-SECRET-KEY-1QQ\nAGE-PLUGIN-X-1\n"] {
        assert_eq!(read(&[before, key.as_bytes()].concat()), Ok(1));
    }
    assert_eq!(read(&wide), Ok(1));
    assert!(read(b"AGE-SECRET-KEY-1QQ").unwrap_err().contains("no post-quantum private key"));
    assert!(read(include_bytes!("../testdata/go.age")).unwrap_err().contains("passphrase"));
    let typed = BackupRecipients::read(Path::new(key.trim())).unwrap_err().to_string();
    assert!(typed.contains("give the path") && !typed.contains("AGE-SECRET"), "{typed}");
}
