// Users, roles and their permissions, and switching authentication on and off.

import { etcd } from "../api.js";
import { END, hexOf, prefixEnd, spell, unspell } from "../bytes.js";
import { h } from "../dom.js";
import { plural } from "../format.js";
import { state } from "../state.js";
import {
    action,
    badge,
    card,
    checkbox,
    empty,
    field,
    heading,
    link,
    polled,
    rootOnly,
    select,
    table,
    textInput,
} from "../widgets.js";

/** @typedef {{permType?: string | number, key?: string, range_end?: string}} Permission Its keys are Base64. */
/** @typedef {(route: string, request?: object) => Promise<void>} Change Calls a route under `auth/`, and draws the page again. */
/** @typedef {{users?: string, roles?: string}} Offsets */

const REFRESH_MS = 5000;
const PAGE_ROWS = 25;
const RIGHTS = { READ: "Read", WRITE: "Write", READWRITE: "Read and write" };
/** The types of the permissions for TiKV's keys, whose bounds have a prefix. See `TikvGrant`. */
const TIKV_RIGHTS = { 100: RIGHTS.READ, 101: RIGHTS.WRITE, 102: RIGHTS.READWRITE };
const TIKV_PREFIX = "\0tikv:";
const BUILT_IN = {
    "builtin:backup": "Takes backups, which hold every key and password hash. Includes monitoring.",
    "builtin:maintenance": "Compacts, defragments, disarms alarms and moves the leader. Includes monitoring.",
    "builtin:monitoring": "Reads hashes, settings, limits and the list of clients.",
};
const SCOPES = [
    ["prefix", "All keys with this prefix"],
    ["key", "This key alone"],
    ["range", "From this key up to the end key"],
];

/** @type {(params: Offsets, signal: AbortSignal) => unknown[]} */
export default ({ users, roles }, signal) => [
    heading("Users and roles", "Role-based access control (RBAC): a user has roles, and a role permits reading or writing ranges of keys."),
    state.visitor.is_root ? polled(signal, REFRESH_MS, (refresh) => content({ users, roles }, refresh)) : rootOnly(),
];

/** @type {(offsets: Offsets, refresh: () => void) => Promise<unknown[]>} */
async function content(offsets, refresh) {
    /** @type {Change} */
    const change = (route, request) => etcd(`auth/${route}`, request).then(refresh);
    const [{ enabled }, { users = [] }, { roles = [] }] = await Promise.all(
        ["status", "user/list", "role/list"].map((route) => etcd(`auth/${route}`)),
    );
    /** @type {(kind: keyof Offsets, names: string[], columns: string[], row: (name: string) => Promise<unknown[]>, add: Node) => Promise<Node>} */
    const list = async (kind, names, columns, row, add) => {
        const from = Number(offsets[kind]) || 0;
        const shown = names.slice(from, from + PAGE_ROWS);
        const title = [
            plural(names.length, columns[0].toLowerCase()),
            from > 0 && link("First page", "users", { ...offsets, [kind]: 0 }),
            from + PAGE_ROWS < names.length && link("Next page", "users", { ...offsets, [kind]: from + PAGE_ROWS }),
            add,
        ];
        return card(
            title,
            shown.length ? table(`${columns[0]}s`, columns, await Promise.all(shown.map(orGone(row))), shown) : empty("None."),
        );
    };
    const addUser = action(
        "Add a user",
        { title: "Add a user", verb: "Add", submit: (it) => change("user/add", credentials(it)) },
        () => [field("Name", textInput("name", "", { required: true })), passwordFields()],
    );
    const addRole = action("Add a role", { title: "Add a role", verb: "Add", submit: (it) => change("role/add", it) }, () =>
        field("Name", textInput("name", "", { required: true })),
    );
    return [
        switchCard(enabled, change),
        await list("users", users, ["User", "Roles", ">Actions"], (name) => userRow(name, roles, change), addUser),
        await list("roles", roles, ["Role", "Permissions", ">Actions"], (name) => roleRow(name, change), addRole),
    ];
}

/**
 * A user or role may be deleted between its listing and its row.
 * @type {(row: (name: string) => Promise<unknown[]>) => (name: string) => Promise<unknown[]>}
 */
const orGone = (row) => (name) =>
    row(name).catch((error) =>
        /name not found/.test(error.message) ? [name, h("span.quiet", "deleted")] : Promise.reject(error),
    );

/** @type {(isOn: boolean, change: Change) => Node} */
function switchCard(isOn, change) {
    const [verb, route, text] = isOn
        ? ["Switch off", "disable", "Any client that reaches a client port can then read and change everything."]
        : ["Switch on", "enable", "Clients without a user are then refused, and this page asks you to log in."];
    const tikv = !isOn && state.cluster.sharding && h("p", "TiKV's clients then need a user's certificate, and a role for their keys.");
    const options = { title: `${verb} authentication`, tone: "danger", submit: () => change(route) };
    const button = action(verb, options, () => [h("p", text), tikv]);
    const now = isOn
        ? "Every request needs a user."
        : "Roles have no effect. To switch it on, add a user root with the role root.";
    return card(["Authentication", badge(isOn ? "good" : "warn", isOn ? "On" : "Off"), button], h("p.padded.quiet", now));
}

/** @type {() => Node[]} */
const passwordFields = () =>
    Object.entries({ password: "Password", again: "Password again" }).map(([name, label]) =>
        field(label, textInput(name, "", { type: "password", required: true, autocomplete: "new-password" })),
    );

/** @type {(values: Record<string, string>) => {name: string, password: string}} */
function credentials({ name, password, again }) {
    if (password !== again) throw new Error("The two passwords differ.");
    return { name, password };
}

/** @type {(name: string, allRoles: string[], change: Change) => Promise<unknown[]>} */
async function userRow(name, allRoles, change) {
    const { roles = [] } = await etcd("auth/user/get", { name });
    const { built_in_roles } = state.visitor;
    // The role root and the built-in ones can be granted without having been added.
    const offered = [...new Set(["root", ...built_in_roles, ...allRoles, ...roles])];
    /** @type {(values: object) => Promise<void>} */
    const setRoles = async (values) => {
        const chosen = Object.keys(values).map((index) => offered[index]);
        for (const role of chosen.filter((role) => !roles.includes(role))) await change("user/grant", { user: name, role });
        for (const role of roles.filter((role) => !chosen.includes(role))) await change("user/revoke", { name, role });
    };
    const setPassword = (values) => change("user/changepw", credentials({ ...values, name }));
    const buttons = [
        action("Roles", { title: `Roles of ${name}`, verb: "Save", submit: setRoles }, () =>
            offered.map((role, index) =>
                h(
                    "div",
                    checkbox(role, { name: index, checked: roles.includes(role) }),
                    built_in_roles.includes(role) && h("small", BUILT_IN[role]),
                ),
            ),
        ),
        action("Password", { title: `Password of ${name}`, verb: "Change", submit: setPassword }, passwordFields),
        action(
            "Delete",
            { title: `Delete the user ${name}`, tone: "danger", submit: () => change("user/delete", { name }) },
            () => h("p", "Clients that use it are refused from now on."),
        ),
    ];
    const held = roles.map((role) => badge(role === "root" ? "accent" : "neutral", role));
    return [h("strong.bytes", name), held.length ? h("div.row", held) : h("span.quiet", "none"), h("div.chips.end", buttons)];
}

/** @type {(permission: Permission) => string} */
function described({ permType = "READ", key = "", range_end = "" }) {
    const [start, end] = [atob(key), atob(range_end)];
    if (permType in TIKV_RIGHTS && start.startsWith(TIKV_PREFIX)) return `TiKV: ${TIKV_RIGHTS[permType]} ${tikvKeys(start, end)}`;
    if (!(permType in RIGHTS)) return `No right: the unknown type ${permType}, from ${spell(start)}`;
    if (!end) return `${RIGHTS[permType]} the key ${spell(start)}`;
    if (end === "\0") return `${RIGHTS[permType]} all keys${start > "\0" ? ` from ${spell(start)} on` : ""}`;
    return `${RIGHTS[permType]} ${end === prefixEnd(start) ? `the prefix ${spell(start)}` : `from ${spell(start)} up to ${spell(end)}`}`;
}

/**
 * The keys between the stored bounds of a grant for TiKV's API.
 * @type {(key: string, rangeEnd: string) => string}
 */
function tikvKeys(key, rangeEnd) {
    const [start, end] = [key, rangeEnd].map((bound) => bound.slice(TIKV_PREFIX.length));
    if (!end) return `all keys${start && ` from ${spell(start)} on`}`;
    // A key of API V2 begins with its mode, and its keyspace's id in three bytes.
    const [first, next] = [start, end].map((bound) => (bound.length === 4 ? parseInt([...bound].map(hexOf).join(""), 16) : NaN));
    const mode = { r: "raw", x: "transactional" }[start[0]];
    if (mode && next === first + 1) return `the ${mode} keys of keyspace ${first % 2 ** 24}`;
    if (end === prefixEnd(start)) return `the prefix ${spell(start)}`;
    return `from ${spell(start) || "the first key"} up to ${spell(end)}`;
}

/** @type {(values: Record<string, string>) => Permission} */
function permissionOf({ permType, scope, key, end }) {
    const start = unspell(key);
    if ((scope === "range") !== Boolean(end)) throw new Error("A range needs an end key, and nothing else takes one.");
    if (scope === "key" && !start) throw new Error("A key is not empty.");
    const last = { key: "", range: unspell(end), prefix: prefixEnd(start) === END ? "\0" : prefixEnd(start) }[scope];
    return { permType, key: btoa(start || "\0"), range_end: btoa(last) };
}

/** @type {(role: string, change: Change) => Promise<unknown[]>} */
async function roleRow(role, change) {
    /** @type {{perm?: Permission[]}} */
    const { perm = [] } = await etcd("auth/role/get", { role });
    const isRoot = role === "root";
    const granted = perm.map((permission) => {
        const submit = () => change("role/revoke", { role, key: permission.key, range_end: permission.range_end });
        const revoke = action("Revoke", { title: `Revoke from ${role}: ${described(permission)}`, tone: "danger", submit }, () =>
            h("p", "Its users lose this permission at once."),
        );
        return h("div.row.grant", h("span.bytes", described(permission)), revoke);
    });
    const grant = (values) => change("role/grant", { name: role, perm: permissionOf(values) });
    const buttons = [
        !isRoot &&
            action("Grant", { title: `Grant to ${role}`, submit: grant }, () => [
                field("Right", select(Object.entries(RIGHTS), "READ", { name: "permType" })),
                field("Applies to", select(SCOPES, "prefix", { name: "scope" })),
                field("Key or prefix; empty for all keys", textInput("key", "")),
                field("End key", textInput("end", "")),
            ]),
        action(
            "Delete",
            { title: `Delete the role ${role}`, tone: "danger", submit: () => change("role/delete", { role }) },
            () => h("p", "Its users lose its permissions at once."),
        ),
    ];
    const permissions = isRoot ? "Everything" : granted.length ? granted : h("span.quiet", "none");
    return [h("strong.bytes", role), permissions, h("div.chips.end", buttons)];
}
