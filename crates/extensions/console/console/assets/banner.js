// The banner above every page while a quorum is lost: what is down, what that means, and what to do.

import { h } from "./dom.js";
import { plural, whole } from "./format.js";
import { leader, members, nameOf, state } from "./state.js";
import { link, prose } from "./widgets.js";

/** An election takes a second or two, and is no outage. */
const ELECTION_SECONDS = 5;

/** @type {(names: string[], type?: Intl.ListFormatType) => string} */
const listed = (names, type = "conjunction") => new Intl.ListFormat("en", { type }).format(names);

/** @returns {Node[]} */
export function banners() {
    return [votersBanner(), regionsBanner()].filter(Boolean);
}

/**
 * What the serving member tells of itself while it refuses the cluster's picture, each code once at its gravest.
 * @returns {Node[]}
 */
export function ownBanners() {
    // The member sends the most urgent first.
    const isFirst = ({ code }, index, all) => all.findIndex((other) => other.code === code) === index;
    return state.findings
        .filter(({ severity }) => severity !== "note")
        .filter(isFirst)
        .map(({ code, severity, what, remedy }) =>
            h(
                `div.notice.${severity === "critical" ? "bad" : "warn"}`,
                h("p", h("strong", `${severity}: ${code}. `), prose(what)),
                h("p", h("strong", "What to do: "), prose(remedy)),
            ),
        );
}

/** @type {(title: string, facts: string, remedy: string, ...links: Node[]) => Node} */
function banner(title, facts, remedy, ...links) {
    return h("div.banner", h("p.title", title), h("p", facts), h("p", h("strong", "What to do: "), remedy), h("p.row", links));
}

/** @returns {Node | null} */
function votersBanner() {
    if (leader()) return null;
    const voters = members().filter((member) => !member.is_learner);
    const down = voters.filter((member) => !member.report).map((member) => member.name);
    const [reached, quorum] = [voters.length - down.length, state.cluster.quorum ?? Math.floor(voters.length / 2) + 1];
    const { serving } = state.cluster;
    const effect = "etcd's API takes no writes, and answers only serializable reads.";
    const links = [link("Network", "network"), link("All alarms", "alarms")];
    if (reached >= quorum) {
        const since = members()
            .find(({ id }) => id === serving)
            ?.report?.reigns.at(-1);
        if (!since || since.leader || since.age < ELECTION_SECONDS) return null;
        const remedy = "Look for broken links between the members, and for a disk that hangs.";
        return banner("No leader is elected", `A majority of the voters answers, but none leads. ${effect}`, remedy, ...links);
    }
    const missing = quorum - reached;
    const which = missing === down.length ? listed(down) : missing === 1 ? listed(down, "disjunction") : `${missing} of them`;
    return banner(
        `Quorum lost: ${reached} of ${voters.length} voters reachable, ${quorum} needed`,
        `${nameOf(serving)} gets no answer from ${listed(down)}. ${effect}`,
        `Start ${which} again with the same data directory, or repair the network. Restore a backup only if the directories are lost for good.`,
        ...links,
    );
}

/** @returns {Node | null} */
function regionsBanner() {
    const { census, stores } = state.cluster.sharding ?? {};
    if (!census || !(census.unavailable || census.is_placement_unavailable)) return null;
    const down = Object.keys(census.awaited_stores).map((id) => {
        const name = stores.find((store) => String(store.id) === id)?.name;
        return name ? `${name} (store ${id})` : `store ${id}`;
    });
    const effects = [
        census.unavailable > 0 && "Reads and writes of those regions' keys fail.",
        census.is_placement_unavailable && "Placement has no quorum: no transaction can begin, and nothing is repaired.",
    ];
    return banner(
        census.unavailable
            ? `Quorum lost in ${whole(census.unavailable)} of ${plural(census.regions, "region")}`
            : "Quorum lost in placement's region",
        [`${nameOf(state.cluster.serving)} gets no answer from ${listed(down)}.`, ...effects].filter(Boolean).join(" "),
        "Start those stores again with the same data directory, or repair the network. Do not remove them: a region can't be rebuilt without a majority of its replicas.",
        link("Stores", "stores"),
        link("Regions without a quorum", "regions", { health: "unavailable" }),
    );
}
