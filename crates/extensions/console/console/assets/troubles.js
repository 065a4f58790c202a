// What is wrong with the cluster, and what to do about it: the members' findings, and what only a view of all members shows.

import { h } from "./dom.js";
import { duration, plural, whole } from "./format.js";
import { stores } from "./regions/names.js";
import { answering, lagOf, leader, linkBetween, members, nameOf, state, total } from "./state.js";
import { link } from "./widgets.js";

/** The findings that this page tells from its own view, with a button or with the reason, and at the same severity. */
const TOLD_HERE = new Set(["critical quota-alarm", "critical corrupt-alarm", "critical no-leader", "warning member-down"]);
/** A member is behind when it lacks so many entries, and more than were written in so many seconds. */
const [LAG_ENTRIES_WARNED, LAG_SECONDS_WARNED] = [5000, 5];

const ADVICE = {
    NOSPACE: {
        tone: "bad",
        code: "quota-alarm",
        title: "Out of quota (NOSPACE)",
        effect: "Puts are refused. Reads and deletes go on.",
        remedy: "Delete keys that are not needed and compact the history, or run quorate ctl settings set quota-backend-bytes SIZE. The alarm clears by itself at 90 % of the quota, unless it was raised by hand.",
        command: "quorate ctl compaction REVISION",
    },
    CORRUPT: {
        tone: "bad",
        title: "Histories differ (CORRUPT)",
        effect: "Every change is refused.",
        remedy: "Replace the member that is named, then disarm the alarm. Member 0 means that no majority agrees: compare the members, and restore a backup if none can be trusted.",
        command: "quorate ctl endpoint hashkv --cluster",
    },
    leaderless: {
        tone: "bad",
        title: "No leader",
        effect: "Nothing is written, and only serializable reads are answered.",
        remedy: "Start members, or repair the network, until a majority reach each other. Use --force-new-cluster only if a majority of the data directories is lost for good.",
    },
    late: {
        tone: "warn",
        title: "This page's member is slow to answer",
        effect: "What the page shows may be out of date.",
        remedy: "Open the console of another member.",
    },
    minority: {
        tone: "bad",
        title: "No majority answers",
        effect: "Unless the others reach each other, nothing is written.",
        remedy: "Start members, or repair the network, until a majority reach each other.",
    },
    silent: {
        tone: "warn",
        title: "A member does not answer",
        effect: "The others go on as long as they are a majority.",
        remedy: "Start it again: it catches up by itself. If it runs, look at the Network page. If its data directory is lost, replace the member; never put an older copy back.",
    },
    cut: {
        tone: "warn",
        title: "Two members do not reach each other",
        effect: "If one of them leads, the other falls behind. One more failure may leave no majority.",
        remedy: "Check the firewall between them, their peer URLs and their peer certificates. The logs of both say why a connection fails.",
    },
    uplink: {
        tone: "warn",
        title: "A site is cut off",
        effect: "The site serves its own prefixes, and keeps a backlog whose size the parent cannot know.",
        remedy: "Restore the uplink. `quorate ctl site status` at the site names the error.",
    },
    store: {
        tone: "warn",
        title: "A store does not answer",
        effect: "Its regions go on as long as a majority of their replicas answers.",
        remedy: "Start it again with the same data directory, or repair the network.",
    },
    regions: {
        tone: "bad",
        title: "Regions have no quorum",
        effect: "Their keys are neither read nor written.",
        remedy: "Start their stores again with the same data directory, or repair the network.",
    },
    behind: {
        tone: "warn",
        title: "A member is far behind",
        effect: "Its serializable reads are stale, and its other reads wait.",
        remedy: "After a start this passes by itself; the Groups page shows a snapshot on its way. If it does not, look at the member's fsync latency and at its link to the leader.",
    },
};

/** All that is wrong now: advice, with the `detail` of the case, and the `alarm` if it is one of etcd's. */
export function troubles() {
    const found = findings();
    const isReported = (...codes) => found.some(({ code }) => codes.includes(code));
    return [
        ...state.cluster.alarms.map((alarm) => ({
            ...ADVICE[alarm.kind],
            alarm,
            detail: `Raised for member ${nameOf(alarm.member)}.`,
        })),
        !leader() && { ...ADVICE.leaderless, detail: "No member that answers knows one." },
        leader() && missingMajority(),
        state.isLate && { ...ADVICE.late, detail: `${nameOf(state.cluster.serving)}.` },
        ...members().flatMap(troublesOf),
        // A finding waits until its cause has lasted. What the pages already show must count meanwhile.
        !isReported("site-cut-off") && silentUplinks(),
        !isReported("store-down") && silentStores(),
        !isReported("region-no-majority", "placement-no-leader") && unavailableRegions(),
        ...found,
    ].filter(Boolean);
}

/** A member names its leader until an election timeout has passed, also without a majority. */
function missingMajority() {
    const voters = members().filter(({ is_learner }) => !is_learner);
    const heard = voters.filter(({ report }) => report).length;
    return 2 * heard <= voters.length && { ...ADVICE.minority, detail: `${heard} of ${plural(voters.length, "voter")}.` };
}

function silentUplinks() {
    const { silent, listed } = state.cluster.uplinks ?? {};
    if (!silent) return false;
    const named = listed
        .filter(({ is_silent }) => is_silent)
        .map(({ name, silent_seconds }) => `${name} (${silent_seconds === null ? "never heard" : duration(silent_seconds)})`);
    return { ...ADVICE.uplink, detail: `${plural(silent, "silent uplink")}: ${named.join(", ")}.` };
}

/** The store of a member that does not answer is covered by that member. */
function silentStores() {
    const isCovered = (name) => members().some((member) => member.name === name && !member.report);
    const down = stores().filter(({ name, down_seconds }) => down_seconds !== null && !isCovered(name));
    return down.length > 0 && { ...ADVICE.store, detail: `${down.map(({ name }) => name).join(", ")}.` };
}

function unavailableRegions() {
    const { unavailable, is_placement_unavailable } = state.cluster.sharding?.census ?? {};
    const detail = unavailable ? `${plural(unavailable, "region")}.` : "Placement's region.";
    return Boolean(unavailable || is_placement_unavailable) && { ...ADVICE.regions, detail };
}

/** For a finding whose cause another page shows, a link to it. */
export function causeLink(code) {
    if (code === "tenant-quota-low") return h("p", link("See the tenants' quotas", "tenants"));
    return ["quota-low", "quota-alarm"].includes(code) && h("p", link("See what takes the space", "space"));
}

/** What the members have examined. */
export const checked = () => [...new Set(answering().flatMap(({ report }) => report.health?.checked ?? []))];

/** The members' findings, each once with all who report it. Release 0.1.4 has only `faults`. */
function findings() {
    const merged = new Map();
    const older = (what) => ({ code: "older-release", severity: "warning", what, remedy: "Read the member's log." });
    for (const { name, report } of answering()) {
        for (const finding of report.health?.findings ?? report.faults.map(older)) {
            if (finding.severity === "note" || TOLD_HERE.has(`${finding.severity} ${finding.code}`)) continue;
            const key = `${finding.code} ${finding.what}`;
            merged.set(key, { ...finding, names: [...(merged.get(key)?.names ?? []), name] });
        }
    }
    return [...merged.values()].map(({ code, severity, what, remedy, names }) => ({
        tone: severity === "critical" ? "bad" : "warn",
        code,
        title: code,
        detail: `${names.join(", ")}:`,
        effect: what,
        remedy,
        command: `quorate explain ${code}`,
    }));
}

function troublesOf(member) {
    const { id, name, report, silence } = member;
    if (!report) return [{ ...ADVICE.silent, detail: `${name}: ${silence}.` }];
    const isBehind = lagOf(report) > Math.max(LAG_ENTRIES_WARNED, LAG_SECONDS_WARNED * total("writes"));
    const isBroken = (other) => ["cut", "silent"].includes(linkBetween(member, other).condition);
    const unreached = answering().filter((other) => id < other.id && isBroken(other));
    return [
        ...unreached.map((other) => ({ ...ADVICE.cut, detail: `${name} and ${other.name}.` })),
        isBehind && { ...ADVICE.behind, detail: `${name} has ${whole(lagOf(report))} entries to apply.` },
    ];
}
