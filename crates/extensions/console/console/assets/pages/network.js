// The ways between members, each as the member at its start sees it.

import { h } from "../dom.js";
import { NONE, latency, percent, size, whole } from "../format.js";
import { PHI_SUSPECTED, isSuspected, members } from "../state.js";
import { badge, card, empty, heading, live, memberName, note, table } from "../widgets.js";

const COLUMNS = ["From", "To", "State", ">Round trip", ">Jitter", ">Late", ">Phi", ">Sent", ">Dropped messages"];
/** A link is slow when its round trip takes this long, and so many times the median. */
const [SLOW_TRIP_NS, SLOW_TRIP_FACTOR] = [10e6, 3];

export default (_, signal) => [
    heading("Network", "Each direction, as measured by the member that sends."),
    live(signal, () => [members().length > 1 && matrix(), links(), members().length > 1 && protection()]),
];

/** A row for each sender, a column for each receiver. */
function matrix() {
    const all = members().flatMap(({ report }) => report?.links ?? []);
    const trips = all.filter((link) => link.is_connected).map((link) => link.round_trip_ns);
    const slow = Math.max(SLOW_TRIP_NS, SLOW_TRIP_FACTOR * trips.sort((one, other) => one - other)[trips.length >> 1]);
    const cell = (from, to) => {
        if (from === to) return h("td", NONE);
        const link = from.report?.links.find(({ peer }) => peer === to.id);
        if (!link) return h("td", "Unknown");
        if (!link.is_connected) return h("td.bad", "Down");
        const doubt = isSuspected(link) ? "suspected" : link.round_trip_ns > slow && "slow";
        const trip = link.round_trip_ns && !isSuspected(link) ? latency(link.round_trip_ns / 1e9) : NONE;
        return h(doubt ? "td.warn" : "td.good", trip, h("small", doubt || `± ${latency(link.jitter_ns / 1e9)}`));
    };
    const head = h(
        "tr",
        h("th", { scope: "col" }, "From ↓ to →"),
        members().map(({ id }) => h("th", { scope: "col" }, memberName(id))),
    );
    const rows = members().map((from) =>
        h(
            "tr",
            h("th", { scope: "row" }, memberName(from.id)),
            members().map((to) => cell(from, to)),
        ),
    );
    const grid = h("table.matrix", h("thead", head), h("tbody", rows));
    return card("Round trips", h("div.scroll", { tabindex: 0, role: "group", "aria-label": "Round trips" }, grid));
}

function links() {
    const rows = members().flatMap((from) =>
        members()
            .filter((to) => to !== from)
            .map((to) => [memberName(from.id), memberName(to.id), ...cells(from, to)]),
    );
    return card(
        "Links",
        rows.length ? table("Links", COLUMNS, rows) : empty("A single member has no peers."),
        note(
            "TCP hides lost packets, so Late shows the percentage of pings whose reply took as long as a retransmission. ",
            `Phi is the failure detector's score, which rises while the peer is silent. Above ${PHI_SUSPECTED}, the peer is almost certainly down.`,
        ),
    );
}

/** Which parts of each link that stands are post-quantum. */
function protection() {
    const rows = members().flatMap((from) =>
        (from.report?.links ?? [])
            .filter((link) => link.is_connected && link.protection)
            .map((link) => [memberName(from.id), memberName(link.peer), ...link.protection.map(algorithm)]),
    );
    const columns = ["From", "To", "Key exchange", "Certificate", "Evidence"];
    return card(
        "Cryptography",
        rows.length ? table("Cryptography", columns, rows) : empty("No link is connected."),
        note("The certificate is the receiver's. Evidence is what the sender signs in the accountable and Byzantine modes."),
    );
}

/** @param {{algorithm: string, is_post_quantum: boolean}} part */
function algorithm(part) {
    if (part.algorithm === "none") return h("span.quiet", "None");
    if (part.is_post_quantum) return badge("good", `Post-quantum: ${part.algorithm}`);
    return badge("neutral", `Classical: ${part.algorithm}`);
}

function cells(from, to) {
    const link = from.report?.links.find(({ peer }) => peer === to.id);
    if (!link) return [badge("neutral", "Unknown"), h("span.quiet", `${from.name} reports nothing`)];
    const measured = [latency(link.round_trip_ns / 1e9), latency(link.jitter_ns / 1e9), percent(link.late_ppm / 1e6)];
    return [
        condition(link),
        ...measured.map((text) => (link.is_connected && !isSuspected(link) && link.round_trip_ns ? text : NONE)),
        (link.phi_milli / 1000).toFixed(1),
        size(link.sent_bytes),
        whole(link.dropped),
    ];
}

function condition(link) {
    if (!link.is_connected) return badge("bad", "Down");
    return isSuspected(link) ? badge("warn", "Suspected") : badge("good", "Connected");
}
