//! `cargo xtask sizes PROFILE`: the machine code of each of our libraries, which its build time
//! follows. It builds nothing, and reads the newest archive of each library with binutils' `size`.

use std::{
    cmp::Reverse,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, bail, ensure};

use crate::cargo::Metadata;

/// Prints the crates from the largest down, and their sum.
pub(crate) fn show(arguments: &[String]) -> Result<()> {
    let [profile] = arguments else { bail!("Usage: cargo xtask sizes PROFILE") };
    let metadata = Metadata::read()?;
    let folder = if profile == "dev" { "debug" } else { profile };
    let folder = metadata.target_directory.join(folder).join("build");
    let entries = fs::read_dir(&folder)
        .with_context(|| format!("build the profile {profile} first: read {}", folder.display()))?;
    // The archives are in `PACKAGE/HASH/out`.
    let inside = |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten();
    let builds = entries.flatten().flat_map(|package| inside(package.path()));
    let files = builds.flat_map(|build| inside(build.path().join("out")));
    let files: Vec<PathBuf> = files.map(|file| file.path()).collect();
    let mut sizes = Vec::new();
    for package in &metadata.packages {
        let library = package.targets.iter().find(|target| target.kind() == "lib");
        if let Some(archive) = library.and_then(|library| newest_archive(&files, &library.name)) {
            sizes.push((machine_code_bytes(archive)?, package.name.as_str()));
        }
    }
    ensure!(!sizes.is_empty(), "{} has no library of this workspace", folder.display());
    sizes.sort_by_key(|(bytes, name)| (Reverse(*bytes), *name));
    sizes.push((sizes.iter().map(|(bytes, _)| bytes).sum(), "in all"));
    for (bytes, name) in sizes {
        let hundredths = (bytes + 5_000) / 10_000;
        println!("{:3}.{:02} MB {name}", hundredths / 100, hundredths % 100);
    }
    Ok(())
}

fn newest_archive<'f>(files: &'f [PathBuf], library: &str) -> Option<&'f PathBuf> {
    let prefix = format!("lib{library}-");
    let archives = files.iter().filter(|file| {
        file.extension().is_some_and(|extension| extension == "rlib")
            && file.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&prefix))
    });
    archives.max_by_key(|file| file.metadata().and_then(|it| it.modified()).ok())
}

fn machine_code_bytes(archive: &Path) -> Result<u64> {
    let output = Command::new("size").arg("-A").arg(archive).output();
    let output = output.context("run `size`, which is part of binutils")?;
    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "size {}: {complaint}", archive.display());
    Ok(text_bytes(&String::from_utf8_lossy(&output.stdout)))
}

/// Sums the sections of code, one for each function, in the output of `size -A`.
fn text_bytes(sections: &str) -> u64 {
    let code = sections.lines().filter(|line| line.starts_with(".text"));
    code.filter_map(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sections_of_code_count() {
        let sections = "a.o (ex liba.rlib):\nsection size addr\n.text 1 0\n.text._ZN1a 20 0\n\
            .rodata.x 300 0\nTotal 321\n";
        assert_eq!(text_bytes(sections), 21);
    }

    #[test]
    fn archive_is_found_by_the_whole_name() {
        let files = ["liba-1.rlib", "liba-1.rmeta", "liba_b-1.rlib"].map(PathBuf::from);
        assert_eq!(newest_archive(&files, "a"), files.first());
        assert_eq!(newest_archive(&files, "b"), None);
    }
}
