// The mode of consensus with its evidence, counters and keys, as the serving member knows them.

import { call } from "../api.js";
import { h } from "../dom.js";
import { whole } from "../format.js";
import { badge, card, empty, heading, memberName, note, polled, stat, table } from "../widgets.js";

const REFRESH_MS = 1000;
const KEY_TONES = { current: "good", retired: "neutral", revoked: "bad" };

export default (_, signal) => [
    heading("Consensus", "How far members trust each other, as the member that serves this page sees it."),
    polled(signal, REFRESH_MS, async () => report(await call({ consensus: "status" }))),
];

function report({ mode, notes, figures, evidence, counters, keys }) {
    const summary = h(
        "dl.stats",
        stat("Mode", mode),
        figures.map(({ name, value }) => stat(name, value)),
    );
    return [
        summary,
        notes.map((text) => h("p.notice", text)),
        mode !== "raft" && [evidenceCard(evidence), countersCard(counters), keys.length > 0 && keysCard(keys)],
    ];
}

function evidenceCard(evidence) {
    const rows = evidence.map(({ name, what, advice }) => [badge("bad", name), h("p.prose", what), h("p.prose", advice)]);
    return card(
        "Evidence",
        rows.length
            ? table("Evidence", ["Member", "What is proved", "What to do"], rows)
            : empty("Nothing is proved against any member."),
    );
}

function countersCard(counters) {
    const rows = counters.map(({ peer, kind, count, explanation }) => [
        memberName(peer),
        kind,
        whole(count),
        h("p.prose", explanation),
    ]);
    return card(
        "Counters",
        rows.length
            ? table("Counters", ["Peer", "Kind", ">Count", "Explanation"], rows)
            : empty("No message was refused, and nothing was odd."),
        note("A count proves nothing, and lowers no member's trust."),
    );
}

function keysCard(keys) {
    const rows = keys.map(({ name, serial, state }) => [name, String(serial), badge(KEY_TONES[state], state)]);
    return card("Signing keys", table("Signing keys", ["Member", ">Serial", "State"], rows));
}
