// Locks and elections. Both are queues of keys `NAME/LEASE`, and the oldest key has the turn.

import { excerpt, prefixEnd, spell, unspell } from "../bytes.js";
import { h } from "../dom.js";
import { leaseName, whole } from "../format.js";
import { keyLink, leaseLink } from "../keys/detail.js";
import { each, leaseIds, leases, range } from "../keys/store.js";
import { badge, card, empty, field, form, go, heading, link, polled, problem, staleness, table, textInput } from "../widgets.js";

const REFRESH_MS = 2000;
const LEASES_SEARCHED = 200;
const QUEUES_SHOWN = 50;
const PLACES_SHOWN = 50;

export default ({ name, from }, signal) => [
    heading("Locks and elections", "Who has the turn, and who waits. A later holder always has a greater fencing token."),
    staleness(signal),
    form("filters", (values) => go("locks", values), field("Name", textInput("name", name)), h("button", "Find")),
    polled(signal, REFRESH_MS, () => (name ? queue(unspell(name)) : allQueues(Number(from) || 0))),
];

/** Nothing lists them: they are found by the keys that end in the id of their own lease, from the lease at `from` on. */
async function allQueues(from) {
    const ids = await leaseIds("Look a lock up by its name.");
    const searched = ids.slice(from, from + LEASES_SEARCHED);
    const names = new Set();
    let next = from + searched.length;
    for (const lease of await leases(searched)) {
        if (names.size >= QUEUES_SHOWN) {
            next = ids.indexOf(lease.id);
            break;
        }
        namesOf(lease).forEach((name) => names.add(name));
    }
    const shown = [...names].slice(0, 2 * QUEUES_SHOWN).sort();
    const paging = h(
        "p.notice.row",
        `Found through leases ${whole(from + 1)} to ${whole(next)} of ${whole(ids.length)}.`,
        shown.length < names.size && ` ${whole(names.size - shown.length)} more have to be found by their names.`,
        from > 0 && link("First page", "locks"),
        next < ids.length && link("Next page", "locks", { from: next }),
    );
    const cards = await each(shown, (name) => queue(name).catch((error) => card(spell(name), h("div.padded", problem(error)))));
    return [
        (from > 0 || next < ids.length || shown.length < names.size) && paging,
        cards.length ? cards : card("None found", empty("Try ", h("code", "quorate ctl lock NAME"), ".")),
    ];
}

function namesOf({ id, keys }) {
    const ending = new RegExp(`/(${leaseName(id)}|${id})$`);
    return (keys ?? []).filter((key) => ending.test(key)).map((key) => key.replace(ending, ""));
}

async function queue(name) {
    const { pairs, count } = await range([`${name}/`, prefixEnd(`${name}/`)], {
        sort_target: "CREATE",
        sort_order: "ASCEND",
        limit: PLACES_SHOWN,
    });
    if (!count) return card(spell(name), empty("Nobody holds it."));
    // Only candidates give a value.
    const isElection = pairs.some(({ value }) => value);
    const [kind, first] = isElection ? ["Election", "Leader"] : ["Lock", "Holder"];
    const rows = pairs.map(({ key, value, lease, create_revision }, place) => [
        place ? `Waiting, ${place}` : badge("accent", first),
        h("code", create_revision),
        keyLink(key),
        leaseLink(lease),
        ...(isElection ? [h("code.excerpt", excerpt(value))] : []),
    ]);
    const title = `${kind} ${spell(name)}`;
    return card(
        [title, h("span.quiet", `${whole(count - 1)} waiting`)],
        table(title, ["Place", "Fencing token", "Key", "Lease", ...(isElection ? ["Value"] : [])], rows),
    );
}
