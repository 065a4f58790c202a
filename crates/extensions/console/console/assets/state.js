// The newest picture of the cluster, which all pages share, and what follows from it.

import { call, needsLogin, ownFindings } from "./api.js";

const PATIENCE_MS = 10_000;
/** After this time without an answer, the last picture no longer shows that all is well. */
export const LATE_MS = 3000;
const FINDINGS_PATIENCE_MS = 2000;
const COLORS = 6;
/** Above this phi of its silence, a peer has almost certainly gone. */
export const PHI_SUSPECTED = 8;

/**
 * `cluster` and `visitor` are those of the last answer; `error` is set while none comes, and then `findings` has the member's own.
 * `storyBegan` is the start of a demo's story, in seconds since the epoch.
 */
export const state = { cluster: null, visitor: null, error: null, findings: [], at: 0, isLate: false, storyBegan: null };
/** By id, the last report of each member that has ever answered this page. */
export const lastReports = new Map();
export const updates = new EventTarget();

export async function refreshState() {
    const late = setTimeout(() => state.cluster && publish(true), LATE_MS);
    try {
        Object.assign(state, await call("cluster", PATIENCE_MS), { error: null, findings: [], at: Date.now() });
        members().sort((one, other) => one.name.localeCompare(other.name, "en", { numeric: true }));
        answering().forEach(({ id, report }) => lastReports.set(id, report));
    } catch (error) {
        const findings = needsLogin(error) ? [] : await ownFindings(FINDINGS_PATIENCE_MS).catch(() => []);
        Object.assign(state, { error, findings });
    }
    clearTimeout(late);
    publish(false);
}

function publish(isLate) {
    state.isLate = isLate;
    updates.dispatchEvent(new Event("update"));
}

/** Whether root or a built-in role allows the visitor "backup", "maintenance" or "monitoring". */
export const may = (work) => state.visitor.privileges.includes(`builtin:${work}`);

export const members = () => state.cluster.members;
export const answering = () => members().filter((member) => member.report);
export const nameOf = (id) => members().find((member) => member.id === id)?.name ?? id;

/** A style that gives an element the colour of a member. */
export function colorOf(id) {
    const index = members().findIndex((member) => member.id === id);
    return `--color: var(--${index < 0 ? "quiet" : `member-${index % COLORS}`})`;
}

/** The greatest term or index that any member reports. */
export function newest(field) {
    return answering()
        .map(({ report }) => BigInt(report[field]))
        .reduce((most, value) => (value > most ? value : most), 0n);
}

/** The id of whoever leads the newest term, if anybody does. */
export function leader() {
    return answering().find(({ report }) => report.leader && BigInt(report.term) === newest("term"))?.report.leader;
}

/** A member's role, or why it has none. */
export function roleNameOf(member) {
    const { id, report, is_witness, is_learner } = member;
    if (!report) return "No answer";
    if (report.catching_up) return "Catching up";
    if (id === leader()) return "Leader";
    if (is_witness) return "Witness";
    if (is_learner) return "Learner";
    return report.leader ? "Follower" : "Knows no leader";
}

export const isSuspected = (link) => link.phi_milli > PHI_SUSPECTED * 1000;

/**
 * The link between two members as the worse of its ends sees it, and its round trip in seconds. It is "up", "cut",
 * "silent" if a connection stands but carries nothing, or "unknown" if neither end reports.
 */
export function linkBetween(one, other) {
    const seenBy = (from, to) => from.report?.links.find(({ peer }) => peer === to.id) ?? [];
    const ends = [seenBy(one, other), seenBy(other, one)].flat();
    const roundTrip = Math.max(0, ...ends.map((end) => end.round_trip_ns / 1e9));
    if (!ends.length) return { condition: "unknown", roundTrip };
    if (ends.some((end) => !end.is_connected)) return { condition: "cut", roundTrip };
    return { condition: ends.some(isSuspected) ? "silent" : "up", roundTrip };
}

/** How many committed entries a member has not applied. */
export const lagOf = (report) => Math.max(0, Number(newest("commit") - BigInt(report.applied)));

/** A rate, summed over the members. */
export const total = (figure) => answering().reduce((sum, { report }) => sum + (report.load[figure] ?? 0), 0);

/** Each leader that some member remembers, oldest first, with the ages in seconds at which its time began and ended. */
export function reigns() {
    const byTerm = new Map();
    for (const { report } of answering()) {
        report.reigns.forEach((reign, index) => {
            if (!reign.leader) return;
            const known = byTerm.get(reign.term) ?? { age: 0, endAge: Infinity };
            const endAge = Math.min(known.endAge, report.reigns[index + 1]?.age ?? 0);
            byTerm.set(reign.term, { ...reign, age: Math.max(known.age, reign.age), endAge });
        });
    }
    const all = [...byTerm.values()].sort((one, other) => Number(BigInt(one.term) - BigInt(other.term)));
    return all.map((reign, index) => ({ ...reign, endAge: Math.max(reign.endAge, all[index + 1]?.age ?? 0) }));
}
