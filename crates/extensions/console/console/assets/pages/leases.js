// Leases, and the keys that hang on each.

import { etcd } from "../api.js";
import { h } from "../dom.js";
import { duration, leaseName, plural, whole } from "../format.js";
import { keyLink } from "../keys/detail.js";
import { mayWrite, mayWriteSome } from "../keys/rights.js";
import { leaseIds, leases } from "../keys/store.js";
import { button, card, dialog, empty, field, form, go, heading, link, polled, table, textInput } from "../widgets.js";

const COLUMNS = ["Lease", ">Time left", ">Granted", "Keys", ">Action"];
const REFRESH_MS = 2000;
const PAGE_LEASES = 25;
/** How many keys of a lease are shown in the list, and when it is shown alone. */
const [KEYS_LISTED, KEYS_ALONE] = [5, 1000];

export default ({ id, from }, signal) => [
    heading("Leases", "When a lease ends, its keys are deleted."),
    form(
        "filters",
        (values) => go("leases", values),
        field("Lease ID, in hexadecimal", textInput("id", id, { pattern: "-?[0-9a-fA-F]{1,16}" })),
        h("button", "Find"),
    ),
    polled(signal, REFRESH_MS, () => listing(id, Number(from) || 0)),
];

const decimal = (hex) => hex.replace(/\w+/, (digits) => BigInt(`0x${digits}`));

async function listing(id, from) {
    const [ids, next] = [id ? [decimal(id)] : await leaseIds("Look a lease up by its ID."), from + PAGE_LEASES];
    const found = await leases(ids.slice(from, next));
    const rows = found.map((lease) => row(lease, id ? KEYS_ALONE : KEYS_LISTED));
    return card(
        [
            id ? `Lease ${id}` : plural(ids.length, "lease"),
            from > 0 && link("First page", "leases"),
            next < ids.length && link("Next page", "leases", { from: next }),
        ],
        rows.length
            ? table(
                  "Leases",
                  COLUMNS,
                  rows,
                  found.map((lease) => lease.id),
              )
            : empty("No lease."),
    );
}

function row({ id, secondsLeft, secondsGranted, keys }, keysMax) {
    const name = leaseName(id);
    const revoke = () => {
        const submit = () => etcd("lease/revoke", { ID: id });
        return dialog(
            { title: `Revoke lease ${name}`, verb: "Revoke", tone: "danger", submit },
            h("p", `This deletes ${keys ? plural(keys.length, "key") : "all its keys"}, and any that it has got since.`),
            h("div", keyList(keys, KEYS_LISTED)),
        );
    };
    return [
        h("code", link(name, "leases", { id: name })),
        duration(secondsLeft),
        duration(secondsGranted),
        keyList(keys, keysMax),
        mayWriteSome() && (keys ?? []).every(mayWrite) && button("Revoke", revoke, { "aria-label": `Revoke ${name}` }),
    ];
}

function keyList(keys, keysMax) {
    if (!keys?.length) return h("span.quiet", keys ? "none" : "too many to list");
    const shown = keys.slice(0, keysMax).map((key) => h("div", keyLink(key)));
    return [shown, keys.length > keysMax && h("small", `and ${whole(keys.length - keysMax)} more`)];
}
