// The Raft groups and their replicas. A server runs one group.

import { h } from "../dom.js";
import { figure, whole } from "../format.js";
import { answering, lagOf, leader, members, nameOf, newest, total } from "../state.js";
import { card, heading, live, memberName, roleOf, table } from "../widgets.js";

const GROUP_COLUMNS = ["Group", "Leader", ">Term", ">Commit", ">Writes/s", ">Reads/s", ">Greatest lag", ">Snapshots in flight"];
const REPLICA_COLUMNS = ["Member", "Role", ">Applied", ">Lag", ">Writes/s", ">Reads/s", "Snapshots"];

export default (_, signal) => [
    heading("Groups", "One Raft group holds the whole key space. Lag counts committed entries that are not applied yet."),
    live(signal, () => [
        card("Raft groups", table("Groups", GROUP_COLUMNS, [group()])),
        card("Replicas of group 0", table("Replicas", REPLICA_COLUMNS, members().map(replica))),
    ]),
];

function group() {
    const reports = answering().map(({ report }) => report);
    return [
        [h("strong", "Group 0"), h("small", "all keys")],
        leader() ? memberName(leader()) : "None",
        whole(newest("term")),
        whole(newest("commit")),
        figure(total("writes")),
        figure(total("reads")),
        whole(Math.max(0, ...reports.map(lagOf))),
        reports.flatMap((report) => report.sending_to).length,
    ];
}

function replica(member) {
    const { id, report } = member;
    if (!report) return [memberName(id), roleOf(member), h("span.quiet", member.silence)];
    const snapshots = [
        ...report.sending_to.map((peer) => `sending to ${nameOf(peer)}`),
        ...report.receiving_from.map((peer) => `receiving from ${nameOf(peer)}`),
        ...(report.is_installing ? ["installing"] : []),
    ];
    const load = [figure(report.load.writes), figure(report.load.reads)];
    return [
        memberName(id),
        roleOf(member),
        whole(report.applied),
        whole(lagOf(report)),
        ...load,
        snapshots.join(", ") || h("span.quiet", "none"),
    ];
}
