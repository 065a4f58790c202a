// The pages, in sections: the menu lists the sections, and tabs list the pages of the open one.

import { h } from "./dom.js";
import { state } from "./state.js";
import { address } from "./widgets.js";

/**
 * An `icon` is a path in a square of 16. A section with a `needs` is listed only if the cluster has that.
 * @type {{title: string, icon: string, pages: Record<string, string>, needs?: string}[]}
 */
const SECTIONS = [
    { title: "Overview", icon: "M2 2h5v6H2zM10 2h4v3h-4zM10 8h4v6h-4zM2 11h5v3H2z", pages: { cluster: "Overview" } },
    {
        title: "Health",
        icon: "M1 8h3l2-5 4 10 2-5h3",
        pages: { alarms: "Alarms", advice: "Advice", invariants: "Invariants" },
    },
    { title: "Events", icon: "M8 1.5a6.5 6.5 0 1 0 0 13 6.5 6.5 0 0 0 0-13M8 4.5V8l2.5 1.5", pages: { events: "Events" } },
    {
        title: "Performance",
        icon: "M2 2v12h12M5 10l3-4 2 2 4-5",
        pages: { load: "Load and latency", workload: "Workload", heatmap: "Heat map", clients: "Clients" },
    },
    {
        title: "Key space",
        icon: "M5 8a3 3 0 1 0 0 6 3 3 0 0 0 0-6M7.2 8.8L14 2M11.5 4.5l2 2",
        pages: { keys: "Keys", space: "Space", watch: "Watch", leases: "Leases", locks: "Locks and elections" },
    },
    {
        title: "TiKV",
        icon: "M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3",
        pages: { stores: "Stores", regions: "Regions", plans: "Plans", transactions: "Transactions" },
        needs: "sharding",
    },
    {
        title: "Sites",
        icon: "M6 2h4v4H6zM1 10h4v4H1zM11 10h4v4h-4zM8 6v2M3 10V8h10v2",
        pages: { sites: "Sites" },
        needs: "uplinks",
    },
    {
        title: "Cluster",
        icon: "M2 2h12v5H2zM2 9h12v5H2zM4.5 4.5h1M4.5 11.5h1",
        pages: { members: "Members", network: "Network", groups: "Groups", consensus: "Consensus", flight: "Flight recorder" },
    },
    {
        title: "Administration",
        icon: "M2 4h12M2 8h12M2 12h12M5 2.5v3M11 6.5v3M7 10.5v3",
        pages: { maintenance: "Maintenance", users: "Users and roles", tenants: "Tenants", settings: "Settings" },
    },
];

/** @type {Record<string, string>} */
export const TITLES = Object.assign({}, ...SECTIONS.map(({ pages }) => pages));

/** @type {(current: string) => Node[]} */
export function menu(current) {
    return SECTIONS.filter(({ pages, needs }) => !needs || state.cluster[needs] || current in pages).map(({ title, icon, pages }) =>
        h(
            "a",
            { href: address(Object.keys(pages)[0]), "aria-current": current in pages && "true" },
            h("svg", { viewBox: "0 0 16 16", "aria-hidden": "true" }, h("path", { d: icon })),
            title,
        ),
    );
}

/** @type {(current: string) => Node[] | false} */
export function tabs(current) {
    const pages = Object.entries(SECTIONS.find((section) => current in section.pages).pages);
    return (
        pages.length > 1 &&
        pages.map(([name, title]) => h("a", { href: address(name), "aria-current": name === current && "page" }, title))
    );
}
