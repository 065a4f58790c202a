// The members, who leads, and who led before.

import { h } from "../dom.js";
import { NONE, clock, duration, figure, latency, size, whole } from "../format.js";
import { answering, colorOf, lagOf, leader, members, newest, nameOf, reigns, state, total } from "../state.js";
import { card, heading, live, memberName, roleOf, stat, table, timeAxis } from "../widgets.js";

const COLUMNS = ["Member", "Role", ">Term", ">Commit", ">Applied", ">Lag", ">On disk", ">Fsync p99", ">Round trip", ">Version"];
const ELECTIONS_LISTED = 8;

export default (_, signal) => [
    heading("Cluster", ["ID ", h("code", state.cluster.id)]),
    live(signal, () => [summary(), card("Members", table("Members", COLUMNS, members().map(row))), elections()]),
];

function summary() {
    const voters = members().filter((member) => !member.is_learner);
    const [fullest] = answering()
        .map(({ report }) => report)
        .sort((one, other) => other.data_bytes - one.data_bytes);
    const reign = reigns().find(({ term }) => BigInt(term) === newest("term"));
    const [writes, reads] = ["writes", "reads"].map((kind) => total(kind) + total(`tikv_${kind}`));
    return h(
        "dl.stats",
        stat(
            "Members answering",
            `${answering().length} of ${members().length}`,
            `a quorum is ${state.cluster.quorum ?? Math.floor(voters.length / 2) + 1}`,
        ),
        stat(
            "Leader",
            nameOf(leader()) ?? "None",
            `term ${newest("term")}${leader() ? `, for ${duration(reign?.age ?? 0)}` : ""}`,
        ),
        stat("Requests per second", figure(writes + reads), `${figure(writes)} writes, ${figure(reads)} reads`),
        stat("Keys", whole(state.cluster.keys), `revision ${whole(state.cluster.revision)}`),
        stat(
            "Data with history",
            size(fullest?.data_bytes),
            fullest?.quota_bytes ? `of a quota of ${size(fullest.quota_bytes)}` : "no quota",
        ),
    );
}

function row(member) {
    const { id, report } = member;
    const name = [h("strong", memberName(id)), h("small", h("code", id)), h("small", member.client_urls[0])];
    if (!report) return [name, roleOf(member), h("span.quiet", member.silence)];
    const slowest = Math.max(0, ...report.links.filter((link) => link.is_connected).map((link) => link.round_trip_ns));
    return [
        name,
        roleOf(member),
        ...[report.term, report.commit, report.applied, lagOf(report)].map(whole),
        size(report.file_bytes),
        latency(report.fsync_p99),
        slowest ? latency(slowest / 1e9) : NONE,
        [report.version, h("small", `up ${duration(report.uptime)}`)],
    ];
}

function elections() {
    const all = reigns();
    const seconds = Math.min(3600, Math.max(60, 1.05 * (all[0]?.age ?? 0)));
    const bar = ({ term, age, endAge }) => {
        const style = `left: ${Math.max(0, 100 - (100 * age) / seconds)}%; right: ${(100 * endAge) / seconds}%`;
        return h("span", { style, title: `term ${term}` }, h("b", `term ${term}`));
    };
    const lanes = members().map(({ id }) => [
        memberName(id),
        h("div.lane", { style: colorOf(id) }, all.filter((reign) => reign.leader === id && reign.endAge < seconds).map(bar)),
    ]);
    const rows = all
        .slice(-ELECTIONS_LISTED)
        .reverse()
        .map(({ term, leader: id, age, endAge }) => [
            `Term ${term}`,
            memberName(id),
            age < 86_400 ? clock(state.at - age * 1000) : `${duration(age)} ago`,
            duration(Math.max(0, age - endAge)) + (endAge ? "" : " so far"),
        ]);
    const timeline = h(
        "div.timeline",
        { role: "img", "aria-label": "Who led when; the table below says the same" },
        lanes,
        timeAxis(seconds),
    );
    return card("Elections", timeline, table("Elections", ["Term", "Leader", "Elected", ">Led for"], rows));
}
