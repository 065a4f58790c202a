// Changing the members and the leader. The server decides whether a change is safe.

import { call, etcd } from "../api.js";
import { h } from "../dom.js";
import { plural } from "../format.js";
import { leader, may, members, refreshState, state } from "../state.js";
import {
    action,
    badge,
    card,
    confirmation,
    dialog,
    field,
    heading,
    live,
    memberName,
    note,
    requireConfirmed,
    roleOf,
    select,
    table,
    textInput,
} from "../widgets.js";

/** @typedef {{id: string, name: string, peer_urls: string[], client_urls: string[], is_learner: boolean, is_witness: boolean, has_started: boolean, report: object | null}} Member */
/** @typedef {{name: string, urls: string, role: string}} NewMember */

const ROLES = [
    ["voter", "Voter: gets its vote once it has caught up"],
    ["learner", "Learner: has no vote until it is promoted"],
    ["witness", "Witness: votes, and keeps no keys"],
];

/** @type {(member: Member) => {ID: string}} */
const idOf = ({ id }) => ({ ID: String(BigInt(`0x${id}`)) });

/** @type {(params: object, signal: AbortSignal) => unknown[]} */
export default (_, signal) => {
    const { is_root } = state.visitor;
    const add = action("Add a member", { title: "Add a member", verb: "Add", submit: addMember }, () => [
        h("p", "This announces the member to the cluster. You then start it, with the settings that are shown next."),
        newMemberFields({ name: "", urls: "", role: "voter" }),
    ]);
    return [heading("Members", "Make one change at a time.", is_root && add), live(signal, list)];
};

/** @type {() => Node} */
function list() {
    const { is_root } = state.visitor;
    const mayAct = may("maintenance");
    const rows = members().map((member) => [
        [h("strong", memberName(member.id)), h("small", h("code", member.id))],
        member.has_started || member.report ? roleOf(member) : badge("warn", "Not started"),
        member.peer_urls.map((url) => h("div", url)),
        member.client_urls.map((url) => h("div", url)),
        ...(mayAct ? [h("div.chips.end", buttons(member))] : []),
    ]);
    const columns = ["Member", "Role", "Peer URLs", "Client URLs", ...(mayAct ? [">Actions"] : [])];
    const voters = members().filter((member) => !member.is_learner).length;
    const ids = members().map(({ id }) => id);
    return card(
        "Members",
        table("Members", columns, rows, ids),
        note(tolerance(voters), !is_root && " Changes of members need the role root."),
    );
}

/** @type {(voters: number) => string} */
const tolerance = (voters) =>
    `With ${plural(voters, "voter")} the cluster survives ${plural(Math.floor((voters - 1) / 2), "failure")}.`;

/** @type {(member: Member) => unknown[]} */
function buttons(member) {
    const { id, name, is_learner, is_witness, report } = member;
    const lead = { title: `Make ${name} the leader`, submit: () => call({ move_leader: { to: id } }).then(refreshState) };
    const promote = { title: `Promote ${name}`, submit: () => etcd("cluster/member/promote", idOf(member)).then(refreshState) };
    const { is_root } = state.visitor;
    const mayLead = Boolean(report) && id !== leader() && !is_learner && !is_witness;
    return [
        mayLead &&
            action("Make leader", lead, () => h("p", "The leader hands over without an outage. Writes wait for a moment.")),
        is_root && is_learner && action("Promote", promote, () => h("p", "It gets a vote, if it has caught up with the leader.")),
        // The serving member would end before it could add its successor.
        is_root && id !== state.cluster.serving && replaceButton(member),
        is_root && members().length > 1 && removeButton(member),
    ];
}

/** @type {(member: Member, values: {confirmed: string}) => Promise<void>} */
async function removeMember(member, values) {
    requireConfirmed(member.name, values);
    await etcd("cluster/member/remove", idOf(member));
}

/** @type {(member: Member) => Node} */
function removeButton(member) {
    const submit = (values) => removeMember(member, values).then(refreshState);
    const voters = members().filter((other) => !other.is_learner && other.id !== member.id).length;
    return action("Remove", { title: `Remove ${member.name}`, tone: "danger", submit }, () => [
        h("p", `It stops, and can never rejoin with its data. ${tolerance(voters)}`),
        member.id === state.cluster.serving && h("p.notice.warn", "It serves this page, which ends with it."),
        storeWarning(member),
        confirmation(member.name),
    ]);
}

/** @type {(member: Member) => Node | false} */
const storeWarning = ({ name }) =>
    Boolean(state.cluster.sharding?.stores?.some((store) => store.name === name)) &&
    h("p.notice.warn", "Its store goes with it. If the store still runs, drain it first.");

/** @type {(member: Member) => Node} */
function replaceButton(member) {
    let isRemoved = false;
    /** @type {(values: NewMember & {confirmed: string}) => Promise<void>} */
    const submit = async (values) => {
        checkNewMember(values, member);
        if (!isRemoved) await removeMember(member, values);
        isRemoved = true;
        await addMember(values).catch((error) => {
            throw new Error(`${member.name} is removed, and none is added in its place yet: ${error.message}`);
        });
    };
    // A voter is listed as a learner until it has caught up, so the role of a learner must be chosen.
    const role = member.is_witness ? "witness" : member.is_learner ? "" : "voter";
    return action("Replace", { title: `Replace ${member.name}`, tone: "danger", submit }, () => [
        h("p", "For a member whose data is lost. It is removed at once, even if it is healthy, and a new one is added."),
        storeWarning(member),
        newMemberFields({ name: member.has_started ? member.name : "", urls: member.peer_urls.join(), role }),
        confirmation(member.name),
    ]);
}

/** @type {(given: NewMember) => Node[]} */
const newMemberFields = ({ name, urls, role }) => [
    field("Name", textInput("name", name, { required: true })),
    field("Peer URLs", textInput("urls", urls, { required: true, placeholder: "http://host:2380" })),
    field("Role", select(role ? ROLES : [["", "Choose"], ...ROLES], role, { name: "role", required: true })),
];

/** @type {(urls: string) => string[]} */
const urlList = (urls) => urls.split(",").map((url) => url.trim());

/**
 * Refuses what would fail only after the old member is gone, or when the new one starts.
 * @type {(given: NewMember, replaced?: Member) => void}
 */
function checkNewMember({ name, urls }, replaced) {
    if (/[,=\s]/.test(name)) throw new Error("A member's name has no comma, equals sign or blank.");
    const wrong = urlList(urls).find((url) => !/^(https?:\/\/[^\s/@?]+:\d+|unixs?:\/\/\S+)$/.test(url));
    if (wrong !== undefined) throw new Error(`"${wrong}" is no peer URL such as http://host:2380.`);
    const rival = members().find(
        (other) =>
            other.id !== replaced?.id && (other.name === name || other.peer_urls.some((url) => urlList(urls).includes(url))),
    );
    if (rival) throw new Error(`The member ${rival.name} has this name or peer URL.`);
}

/** @type {(given: NewMember) => Promise<void>} */
async function addMember(given) {
    await refreshState();
    checkNewMember(given);
    const { name, urls, role } = given;
    const request = { peerURLs: urlList(urls), isLearner: role === "learner", ...(role === "witness" && { isWitness: true }) };
    const { member, members: all } = await etcd("cluster/member/add", request);
    const cluster = all.flatMap((one) => one.peerURLs.map((url) => `${one.ID === member.ID ? name : (one.name ?? "")}=${url}`));
    const settings = {
        ETCD_NAME: name,
        ETCD_INITIAL_CLUSTER: cluster.join(),
        ETCD_INITIAL_ADVERTISE_PEER_URLS: member.peerURLs.join(),
        ETCD_INITIAL_CLUSTER_STATE: "existing",
    };
    // They get pasted into a shell.
    const lines = Object.entries(settings).map(([variable, value]) => `${variable}='${value.replaceAll("'", "'\\''")}'`);
    dialog(
        { title: `Start ${name}`, verb: "Done", dismiss: null, submit: refreshState },
        h("p", "It is added. Start it with an empty data directory and these settings:"),
        h("pre", { tabindex: 0 }, lines.join("\n")),
    );
}
