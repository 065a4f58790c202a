//! Words the [offers](super::offer) as notes, each with its command.

use super::{
    HistoryArgs,
    deletion::{Deletion, Marked, REGISTRY},
    offer::{self, Offer, Reason},
    window::Window,
};
use crate::{
    client::session::Session,
    print::{shown_text, shown_time},
    verbs::keys::command::{self, flag, operand},
};

/// For Kubernetes' keys, the undos through kube-apiserver come first, and one raw undo last.
pub(super) fn of_undos(
    session: &Session,
    args: &HistoryArgs,
    window: &Window,
    deletions: &[Deletion<'_>],
) -> Vec<String> {
    let program = command::program(session);
    let is_listed =
        |root: &str| args.prefix && root.as_bytes().starts_with(args.name.as_encoded_bytes());
    let offers = offer::choose(deletions, window.compact_revision, is_listed);
    let mut notes = Vec::new();
    for offer in &offers {
        let (way, how) = match offer.root {
            Some(_) => (" through kube-apiserver", "--kubeconfig "),
            None => ("", ""),
        };
        notes.push(format!(
            "to bring back {} preview the undo{way} below. {}\n  {program} undo {how}{}",
            subject(offer, window),
            coverage(offer, deletions.len()),
            arguments(args, offer)
        ));
    }
    let of_range = offers.iter().find(|it| it.namespace().is_none());
    if of_range.is_some() && window.first_left_out().is_some() {
        let note = "these undos consider only the latest changes, and the deletions may have begun \
                    earlier: raise --limit, or give a longer prefix";
        notes.insert(0, note.to_owned());
    }
    if let Some(root) = of_range.and_then(|it| it.root).filter(|it| !is_listed(it)) {
        let mut words = command::source_flags(&args.source);
        words.extend(args.since.map(|it| format!("--since {it}")));
        words.push(operand(root.as_bytes()));
        notes.push(format!(
            "objects beyond the listed range may have been deleted too, as by `helm uninstall`. \
             For an undo of all kinds, run\n  {program} history --prefix {}",
            words.join(" ")
        ));
    }
    notes.extend(offers.iter().find(|it| it.root.is_some()).map(|offer| {
        format!(
            "only for what kube-apiserver cannot write, this undo writes behind it. {}\n  \
             {program} undo {}",
            coverage(offer, deletions.len()),
            arguments(args, offer)
        )
    }));
    notes
}

fn subject(offer: &Offer<'_>, window: &Window) -> String {
    let start = offer.start;
    let author = window.changes().find(|it| it.revision == start).and_then(|it| it.author.as_ref());
    let time = author.map_or_default(|it| format!(" ({})", shown_time(it.time_ms)));
    let at = format!("revision {start}{time}");
    let shown = |name: &str| shown_text(name.as_bytes());
    match offer.reason {
        Reason::Marked(Marked::Namespace(name)) => {
            format!("the namespace {}, whose deletion began at {at},", shown(name))
        }
        Reason::Marked(Marked::EncryptedNamespace(name)) => format!(
            "the encrypted namespace {}, choose a TIME from before it was deleted, and",
            shown(name)
        ),
        Reason::Marked(Marked::Release(name)) => {
            format!("the Helm release {}, whose uninstall began at {at},", shown(name))
        }
        Reason::Marked(Marked::EncryptedRelease(name)) => format!(
            "the Helm release {}, whose encrypted record was last updated at {at},",
            shown(name)
        ),
        Reason::LatestBurst => format!("the latest deletions, which began at {at},"),
        Reason::LargestBurst => format!("the largest burst of deletions and all since {at},"),
        Reason::Widest => format!("the most keys, deleted since {at},"),
        Reason::LastDeletion => format!("only what was deleted last, at {at},"),
    }
}

fn coverage(offer: &Offer<'_>, listed: usize) -> String {
    let Offer { covered, rewritten, reason, .. } = *offer;
    let noun = if listed == 1 { "key that is" } else { "keys that are" };
    let count = format!("It covers {covered} of the {listed} listed {noun} still deleted");
    // After a mark, the writes are part of the deletion.
    if rewritten == 0 || matches!(reason, Reason::Marked(_)) {
        return format!("{count}:");
    }
    format!("{count}, {rewritten} of them in an older version than the last:")
}

fn arguments(args: &HistoryArgs, offer: &Offer<'_>) -> String {
    let name = args.name.as_encoded_bytes();
    let namespace = offer.namespace();
    let mut words = command::source_flags(&args.source);
    let is_hidden = matches!(offer.reason, Reason::Marked(Marked::EncryptedNamespace(_)));
    let to = if is_hidden { "TIME".to_owned() } else { (offer.start - 1).to_string() };
    words.push(format!("--to {to} --only-deleted"));
    let own_root = offer.root.filter(|it| namespace.is_some() && *it != REGISTRY);
    words.extend(own_root.map(|it| flag("prefix", it)));
    words.push(match namespace {
        Some(namespace) => flag("kubernetes-namespace", namespace),
        None if !args.prefix => operand(name),
        None if name.is_empty() => "--all-keys".to_owned(),
        None => flag("prefix", name),
    });
    words.join(" ")
}
