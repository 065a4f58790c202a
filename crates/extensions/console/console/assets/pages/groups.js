// The Raft group of etcd's keys, and its replicas.

import { h } from "../dom.js";
import { figure, size, whole } from "../format.js";
import { answering, lagOf, leader, members, nameOf, newest, total } from "../state.js";
import { card, heading, live, memberName, roleOf, table } from "../widgets.js";

const GROUP_COLUMNS = ["Group", "Leader", ">Term", ">Commit", ">Writes/s", ">Reads/s", ">Greatest lag", ">Snapshots in flight"];
const REPLICA_COLUMNS = [
    "Member",
    "Role",
    ">Term",
    ">Commit",
    ">Applied",
    ">Lag",
    ">Writes/s",
    ">Reads/s",
    ">On disk",
    "Snapshots",
];

export default (_, signal) => [
    heading("Groups", "One Raft group holds all of etcd's keys. Lag counts committed entries that are not applied yet."),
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
        ...[report.term, report.commit, report.applied, lagOf(report)].map(whole),
        ...load,
        size(report.file_bytes),
        snapshots.join(", ") || h("span.quiet", "none"),
    ];
}
