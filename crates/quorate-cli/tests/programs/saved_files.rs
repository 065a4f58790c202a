//! The files that operators edit mean the same, however an editor has saved them.

use std::{fs, path::Path};

use crate::{
    command_line::called,
    process::{free_ports, quorate},
};

/// A name, and how it saves a text.
type Variant = (&'static str, fn(&str) -> Vec<u8>);

const VARIANTS: [Variant; 4] = [
    ("a byte order mark", |text| format!("\u{feff}{text}").into()),
    ("CRLF and blank lines", |text| format!("{text}\n\n").replace('\n', "\r\n").into()),
    ("UTF-16", |text| {
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
    }),
    ("spaces and no last line end", |text| text.replace('\n', " \n").trim_end().into()),
];

fn run(home: &Path, line: &str) -> String {
    let (code, stdout, stderr) = called(quorate().current_dir(home).args(line.split(' ')));
    assert_eq!(code, Some(0), "{line}: {stderr}");
    stdout
}

fn read(home: &Path, name: &str) -> String {
    fs::read_to_string(home.join(name)).unwrap()
}

fn save(home: &Path, name: &str, variant: Variant) {
    fs::write(home.join(name), variant.1(&read(home, name))).unwrap();
}

#[test]
fn every_reader_gives_the_result_of_the_plain_file() {
    let scratch = tempfile::tempdir().unwrap();
    let home = scratch.path();
    let backups = home.join("backups");
    run(
        home,
        &format!("init prod --in-place --hosts=a=127.0.0.1 --backup-to={}", backups.display()),
    );
    fs::write(home.join("syncs.csv"), "2,2.5,-\n".repeat(65) + &"2,900,2\n".repeat(5)).unwrap();
    fs::write(home.join("tikv.toml"), "[server]\nlabels = { zone = \"a\" }\n").unwrap();
    let member = ["quorate.yaml", "ca.crt", "tls.crt", "tls.key", "backup.pub"];
    for (line, files) in [
        ("ctl prediction backtest --file syncs.csv", vec!["syncs.csv".to_owned()]),
        ("import tikv.toml", vec!["tikv.toml".to_owned()]),
        (
            "check-config prod/hosts/a/quorate.yaml",
            member.map(|name| format!("prod/hosts/a/{name}")).into(),
        ),
    ] {
        let plain = run(home, line);
        let texts: Vec<_> = files.iter().map(|name| read(home, name)).collect();
        for (name, save) in VARIANTS {
            for (file, text) in files.iter().zip(&texts) {
                fs::write(home.join(file), save(text)).unwrap();
            }
            assert_eq!(run(home, line), plain, "{line} with {name}");
        }
    }
}

/// A CA or a key that `init` did not recognize would stay trusted after its replacement.
#[test]
fn init_recognizes_its_own_lines_in_edited_files() {
    for variant in VARIANTS {
        let scratch = tempfile::tempdir().unwrap();
        let home = scratch.path();
        let host = format!("a=127.0.0.1:{}", free_ports());
        run(home, &format!("init prod --hosts={host} --backup-to=s3://backups/prod?region=r"));
        let ca = read(home, "prod/hosts/a/ca.crt");
        let recipient = read(home, "prod/backup.pub");
        let description = read(home, "prod/cluster.yaml").replace("backup-key: 1", "backup-key: 2");
        fs::write(home.join("prod/cluster.yaml"), description).unwrap();
        fs::write(home.join("prod/backup.pub"), format!("# Ours\n{recipient}")).unwrap();
        fs::write(home.join("prod/bucket.env"), "AWS_ACCESS_KEY_ID=id\n").unwrap();
        let own = ["cluster.yaml", "backup.key", "backup.pub", "bucket.env", "ctl.env"];
        for name in own.into_iter().chain(["hosts/a/quorate.yaml", "hosts/a/ca.crt"]) {
            save(home, &format!("prod/{name}"), variant);
        }
        run(home, "init prod");

        let delivered = |name| read(home, &format!("prod/hosts/a/{name}")).trim_end().to_owned();
        assert_eq!(delivered("ca.crt"), ca.trim_end(), "{}", variant.0);
        assert_eq!(delivered("bucket.env"), "AWS_ACCESS_KEY_ID=id", "{}", variant.0);
        let former = recipient.lines().find(|line| !line.starts_with('#')).unwrap();
        assert!(!delivered("backup.pub").contains(former), "{}", variant.0);
    }
}
