//! `quorate init --renew`: new certificates for all members and users, in place of their last.

use std::{fs, path::Path, time::Duration};

use anyhow::Context;
use quorate_keys::pki::{Applicant, HolderRole, PkiDirectory};

use super::hand_out;

/// Returns what the operator does next. The earlier certificates stay in `pki/`, and stay valid.
pub(super) fn all(directory: &Path, validity: Duration) -> anyhow::Result<String> {
    let (shown, pki_path) = (directory.display(), directory.join("pki"));
    anyhow::ensure!(
        !directory.join("hook").exists(),
        "{shown} is for a move from etcd, and has no authority: renew the certificates as for etcd"
    );
    let mut pki = PkiDirectory::open(&pki_path)
        .with_context(|| format!("{shown} is not a directory that `quorate init` has written"))?;
    // Otherwise the new certificates would end early, with the authority.
    if pki.authority_validity() < validity {
        pki.renew_authority()?;
    }
    for (role, folder) in [(HolderRole::Member, "hosts"), (HolderRole::Client, "clients")] {
        let folder = directory.join(folder);
        let failed = || format!("list {}", folder.display());
        for entry in fs::read_dir(&folder).with_context(failed)? {
            let home = entry.with_context(failed)?.path();
            let name = home.file_name().and_then(|name| name.to_str());
            let Some(name) = name.filter(|_| home.is_dir()).map(str::to_owned) else { continue };
            let hosts = Vec::new();
            let holder = Applicant { role, name, member_id: None, hosts, validity, suite: None };
            hand_out(&pki_path, &pki.renew(&holder)?.certificate, &home)?;
        }
    }
    Ok(format!(
        "Renewed the certificates in {shown}/hosts and {shown}/clients.\n\
         Copy {shown}/hosts/NAME to each host, and run there, as root:\n  NAME/install.sh --renew\n\
         The members need no restart. Give each user its {shown}/clients/NAME."
    ))
}
