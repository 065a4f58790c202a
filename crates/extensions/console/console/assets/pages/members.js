// Changing the members and the leader. The server decides whether a change is safe.

import { call, etcd, replaceMember } from "../api.js";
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
/** @typedef {{name: string, urls: string, role?: string}} NewMember */
/** @typedef {{ID: string, name?: string, peerURLs: string[]}} ListedMember */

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
        addressFields("", ""),
        field("Role", select(ROLES, "voter", { name: "role" })),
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

/** @type {(member: Member) => Node} */
function removeButton(member) {
    /** @type {(values: {confirmed: string}) => Promise<void>} */
    const submit = async (values) => {
        requireConfirmed(member.name, values);
        await etcd("cluster/member/remove", idOf(member));
        await refreshState();
    };
    const voters = members().filter((other) => !other.is_learner && other.id !== member.id).length;
    return action("Remove", { title: `Remove ${member.name}`, tone: "danger", submit }, () => [
        h("p", `It stops, and can never rejoin with its data. ${tolerance(voters)}`),
        member.id === state.cluster.serving && h("p.notice.warn", "It serves this page, which ends with it."),
        hasStore(member) &&
            h("p.notice.warn", "Its store goes with it. To keep all replicas, drain the store first, which needs a spare store."),
        confirmation(member.name),
    ]);
}

/** @type {(member: Member) => boolean} */
const hasStore = ({ name }) => Boolean(state.cluster.sharding?.stores?.some((store) => store.name === name));

/**
 * The settings that give a member's successor a store in the same place.
 * @type {(member: Member) => Promise<Record<string, string>>}
 */
async function storeSettings(member) {
    if (!hasStore(member)) return {};
    const store = (await call("stores")).stores.find(({ name, state }) => name === member.name && state !== "retired");
    const labels = Object.entries(store?.labels ?? {}).map(([key, value]) => `${key}=${value}`);
    return { ETCD_TIKV: "true", ...(labels.length > 0 && { ETCD_TIKV_LABELS: labels.join() }) };
}

/** @type {(member: Member) => Node} */
function replaceButton(member) {
    /** @type {(values: NewMember & {confirmed: string}) => Promise<void>} */
    const submit = async (values) => {
        requireConfirmed(member.name, values);
        await checkName(values.name, member);
        const store = await storeSettings(member);
        const urls = urlList(values.urls);
        const replaced = await replaceMember(idOf(member), urls);
        const all = /** @type {ListedMember[]} */ (replaced.members);
        const successor = all.find(({ peerURLs }) => peerURLs.includes(urls[0]));
        showSettings(values.name, successor, all, store);
    };
    return action("Replace", { title: `Replace ${member.name}`, tone: "danger", submit }, () => [
        h("p", "For a stopped member whose data is lost. It is removed for good, and a new one is added in its role."),
        hasStore(member) && h("p.notice.warn", "Its store goes with it. The new member's store gets the replicas from the others."),
        addressFields(member.has_started ? member.name : "", member.peer_urls.join()),
        confirmation(member.name),
    ]);
}

/** @type {(name: string, urls: string) => Node[]} */
const addressFields = (name, urls) => [
    field("Name", textInput("name", name, { required: true })),
    field("Peer URLs", textInput("urls", urls, { required: true, placeholder: "http://host:2380" })),
];

/** @type {(urls: string) => string[]} */
function urlList(urls) {
    const list = urls.split(",").map((url) => url.trim());
    // Only ASCII can be sent in a header. The server checks the rest.
    const wrong = list.find((url) => !/^(?=[!-~]+$)(https?:\/\/[^/@?]+:\d+|unixs?:\/\/.+)$/.test(url));
    if (wrong !== undefined) throw new Error(`"${wrong}" is no peer URL such as http://host:2380.`);
    return list;
}

/**
 * The server learns a member's name only when that member starts.
 * @type {(name: string, replaced?: Member) => Promise<void>}
 */
async function checkName(name, replaced) {
    if (/[,=\s]/.test(name)) throw new Error("A member's name has no comma, equals sign or blank.");
    await refreshState();
    if (members().some((other) => other.id !== replaced?.id && other.name === name))
        throw new Error(`Another member has the name ${name}.`);
}

/** @type {(given: NewMember) => Promise<void>} */
async function addMember({ name, urls, role }) {
    await checkName(name);
    const request = { peerURLs: urlList(urls), isLearner: role === "learner", ...(role === "witness" && { isWitness: true }) };
    const { member, members: all } = await etcd("cluster/member/add", request);
    showSettings(name, member, all, {});
}

/** @type {(name: string, member: ListedMember, all: ListedMember[], store: Record<string, string>) => void} */
function showSettings(name, member, all, store) {
    const cluster = all.flatMap((one) => one.peerURLs.map((url) => `${one.ID === member.ID ? name : (one.name ?? "")}=${url}`));
    const settings = {
        ETCD_NAME: name,
        ETCD_INITIAL_CLUSTER: cluster.join(),
        ETCD_INITIAL_ADVERTISE_PEER_URLS: member.peerURLs.join(),
        ETCD_INITIAL_CLUSTER_STATE: "existing",
        ...store,
    };
    // They get pasted into a shell.
    const lines = Object.entries(settings).map(([variable, value]) => `${variable}='${value.replaceAll("'", "'\\''")}'`);
    dialog(
        { title: `Start ${name}`, verb: "Done", dismiss: null, submit: refreshState },
        h("p", "It is added. Start it with an empty data directory and these settings:"),
        h("pre", { tabindex: 0 }, lines.join("\n")),
        Boolean(store.ETCD_TIKV) && h("p", "Also give it the old member's other --tikv-* flags."),
    );
}
