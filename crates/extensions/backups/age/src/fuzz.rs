//! The body of the fuzz target `encrypted_backup`.

use std::io::{Cursor, Read, Write};

use crate::{
    AgeFile, AgeWriter, BackupIdentities, BackupKeyPair, BackupKeySuite, BackupRecipients,
    error::Result,
};

/// Reads `data` as a file and as key files, and then as edits of a valid file.
///
/// # Panics
/// A file opens although it was changed, or one that was not changed reads differently.
pub fn encrypted_backup(data: &[u8]) {
    let outcome = run(data);
    assert!(outcome.is_ok(), "{outcome:?}");
}

fn run(data: &[u8]) -> Result<()> {
    let text = String::from_utf8_lossy(data);
    let _ = (BackupRecipients::parse(&text), BackupIdentities::parse(&text));
    let pair = BackupKeyPair::generate(BackupKeySuite::Hybrid)?;
    let identities = BackupIdentities::parse(&pair.private)?;
    let open =
        |file: &[u8]| AgeFile::open(Box::new(Cursor::new(file.to_vec())), &identities, &|_| {});
    assert!(open(data).is_err());

    // Each chunk that fails is tried in many places, so most inputs make a small file.
    let size = data.first().map_or(0, |first| if *first == 255 { 66_000 } else { (*first).into() });
    let plain = vec![7; size];
    let mut file = Vec::new();
    let mut writer = AgeWriter::begin(&mut file, &BackupRecipients::parse(&pair.public)?)?;
    writer.write_all(&plain)?;
    writer.finish()?;
    let mut edited = file.clone();
    for [kind, low, middle, high, byte] in data.as_chunks().0.iter().take(8).copied() {
        let at = u32::from_le_bytes([low, middle, high, 0]) as usize % (edited.len() + 1);
        match kind % 4 {
            0 => edited.insert(at, byte),
            1 => edited.truncate(at),
            2 => edited.rotate_left(at),
            _ => edited.iter_mut().skip(at).take(1).for_each(|it| *it ^= byte),
        }
    }
    if edited == file {
        let mut read = Vec::new();
        open(&file)?.read_to_end(&mut read)?;
        assert_eq!(read, plain);
    } else {
        assert!(open(&edited).is_err());
    }
    Ok(())
}
