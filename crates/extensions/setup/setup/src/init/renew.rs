//! `quorate init --renew`: new certificates for all members and users, in place of their last.

use std::{fs, path::Path, time::Duration};

use anyhow::Context;
use quorate_cli_common::output;
use quorate_keys::pki::{Applicant, HolderRole, PkiDirectory};
use quorate_sorted::SortedSet;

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
    for (role, issued, own) in
        [(HolderRole::Member, "members", "hosts"), (HolderRole::Client, "clients", "clients")]
    {
        let (holders, homes) = (folders(&pki_path.join(issued))?, folders(&directory.join(own))?);
        for name in holders.difference(&homes) {
            output::complain(format_args!(
                "warning: {shown}/pki/{issued}/{name} is not renewed: to include it, make the \
                 directory {shown}/{own}/{name}"
            ));
        }
        for name in homes.difference(&holders) {
            output::complain(format_args!(
                "warning: {shown}/{own}/{name} is not renewed, since {shown}/pki has no such \
                 holder: see `quorate pki issue`"
            ));
        }
        for name in homes.intersection(&holders).cloned() {
            let (home, hosts) = (directory.join(own).join(&name), Vec::new());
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

/// The names of the directories in `parent`.
fn folders(parent: &Path) -> anyhow::Result<SortedSet<String>> {
    let paths = fs::read_dir(parent).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let paths = paths.with_context(|| format!("list {}", parent.display()))?.into_iter();
    Ok(paths
        .filter(|it| it.path().is_dir())
        .filter_map(|it| it.file_name().into_string().ok())
        .collect())
}
