//! `--require-post-quantum`, refused algorithms, and the root's endorsement of X.509 CAs.

use std::path::Path;

use quorate_cli_common::flags::values::ValueError;
use quorate_keys::pki::read_root_file;
use quorate_keys::signing::{CaEndorsement, refused_algorithm, sha256};
use quorate_tls::EndorsementCheck;

/// The parts of TLS that must be post-quantum on one kind of port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PostQuantumParts {
    pub(super) key_exchange: bool,
    pub(super) certificates: bool,
}

/// Parses a comma-separated list of `PORTS[:PART]`. Returns the requirements for clients and peers.
pub(super) fn parts(value: &str) -> Result<[PostQuantumParts; 2], ValueError> {
    let mut ports = [PostQuantumParts::default(); 2];
    for item in value.split(',').map(str::trim).filter(|item| !["", "off"].contains(item)) {
        check_not_refused(item)?;
        let (whose, part) = item.split_once(':').map_or((item, None), |(a, b)| (a, Some(b)));
        let chosen = match whose {
            "clients" => [true, false],
            "peers" => [false, true],
            "all" => [true, true],
            _ => return Err(format!("{whose:?} is not off, peers, clients or all")),
        };
        let (key_exchange, certificates) = match part {
            None => (true, true),
            Some("key-exchange") => (true, false),
            Some("certificates") => (false, true),
            Some(part) => return Err(format!("{part:?} is not key-exchange or certificates")),
        };
        for (port, is_chosen) in ports.iter_mut().zip(chosen) {
            port.key_exchange |= is_chosen && key_exchange;
            port.certificates |= is_chosen && certificates;
        }
    }
    Ok(ports)
}

/// Refuses a value that names a broken or superseded algorithm, with the reason.
pub(super) fn check_not_refused(value: &str) -> Result<(), ValueError> {
    let refusal = value.split(',').find_map(|name| refused_algorithm(name.trim()));
    refusal.map_or(Ok(()), |refusal| Err(refusal.to_string()))
}

/// The endorsement check for trusted ML-DSA CAs, if `root_file` holds an SLH-DSA root.
pub(super) fn endorsement_check(root_file: &str) -> Result<Option<EndorsementCheck>, String> {
    if root_file.is_empty() {
        return Ok(None);
    }
    let root = read_root_file(Path::new(root_file))
        .map_err(|error| format!("--trusted-root-file: {:#}", anyhow::Error::from(error)))?;
    let is_post_quantum = root.algorithm().is_post_quantum();
    let check = move |text: &str, certificate: &[u8]| {
        let all = CaEndorsement::all_from_pem(text).map_err(|error| error.to_string())?;
        let hash = sha256(&[certificate]);
        let is_valid = |it: &CaEndorsement| {
            it.unverified_claims().certificate_sha256 == hash && it.verify(&root).is_ok()
        };
        let cause =
            "the root in --trusted-root-file has not endorsed it; give that root's ca-endorsed.crt";
        all.iter().any(is_valid).then_some(()).ok_or_else(|| cause.to_owned())
    };
    Ok(is_post_quantum.then(|| EndorsementCheck::new(check)))
}

#[cfg(test)]
mod tests {
    use quorate_tls::{BindingError, PeerClaim};

    use super::*;
    use crate::flags::{Action, read};

    #[test]
    fn peers_in_the_clear_or_without_a_certificate_are_refused_as_the_flags_say() {
        let home = tempfile::tempdir().unwrap();
        let in_the_clear = |more: &str| {
            let line = format!(
                "--data-dir={} --peer-auto-tls --listen-peer-urls=https://127.0.0.1:1 {more}",
                home.path().display()
            );
            let words = line.split_whitespace().map(Into::into).collect();
            read("quorate server", words, Vec::new()).map(|asked| {
                let Action::Serve(settings) = asked else { panic!("{asked:?}") };
                let tls = settings.tls.peer.as_ref().unwrap().open().unwrap().unwrap();
                tls.check_peer(None, PeerClaim::Any, |_| false)
            })
        };
        assert_eq!(in_the_clear("--tls-require-post-quantum"), Ok(Ok(())));
        let strict = in_the_clear("--require-post-quantum=peers:key-exchange");
        assert_eq!(strict, Ok(Err(BindingError::Plain)));
        let error = in_the_clear("--require-post-quantum=peers").unwrap_err();
        assert!(error.contains("needs --peer-trusted-ca-file"), "{error}");
    }

    #[test]
    fn one_setting_names_ports_and_parts() {
        let read = |value| parts(value).unwrap().map(|it| (it.key_exchange, it.certificates));
        assert_eq!(read("off"), [(false, false); 2]);
        assert_eq!(read("all"), [(true, true); 2]);
        assert_eq!(read("peers,clients:key-exchange"), [(true, false), (true, true)]);
        assert_eq!(read("peers:certificates"), [(false, false), (false, true)]);
        assert!(parts("true").is_err() && parts("peers:keys").is_err());
        assert!(parts("peers:sike").unwrap_err().contains("broken"));
    }
}
