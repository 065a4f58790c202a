// Draws all logs side by side.

import { byId, fill, html } from "./dom.js";
import { sortedNodes } from "./timeline.js";

/** @import { RaftNode, State } from "./timeline.js" */

const COLUMNS_MIN = 3;
const TERM_COLOURS = 6;

/** @param {State} state */
export function drawLogs(state) {
  const nodes = sortedNodes(state);
  const content = nodes.map((node) => [node.id, node.role, node.commit, node.x, node.compacted, node.unsynced, node.log]);
  const panel = byId("logs");
  const wasAtEnd = panel.scrollLeft + panel.clientWidth >= panel.scrollWidth - 2;
  const hasChanged = fill(panel, content, () => {
    const length = Math.max(COLUMNS_MIN, ...nodes.map((node) => node.log.length));
    const headings = ["node", "commit", "x", ...Array.from({ length }, (_, place) => String(place + 1))];
    const head = html("tr", {}, ...headings.map((text) => html("th", { scope: "col" }, text)));
    return [html("table", {}, html("thead", {}, head), html("tbody", {}, ...nodes.map((node) => logRow(node, length))))];
  });
  if (hasChanged && wasAtEnd) panel.scrollLeft = panel.scrollWidth;
}

/**
 * `1,4,5/1,2,3` as `{1,2,3}+{1,4,5}`, with the old voters first.
 * @param {string} voters
 */
export function votersText(voters) {
  return `{${voters.split("/").reverse().join("}+{")}}`;
}

/**
 * @param {RaftNode} node
 * @param {number} length The number of indices in the table.
 */
function logRow(node, length) {
  const cells = node.log.slice(node.compacted).map((entry, place) => entryCell(node, entry, node.compacted + place + 1));
  if (node.compacted) cells.unshift(html("td", { class: "entry compacted", colspan: node.compacted }, "snapshot"));
  for (let index = node.log.length; index < length; index++) cells.push(html("td", { class: "slot" }));
  const name = html("th", { scope: "row", class: node.role.toLowerCase() }, String(node.id));
  const commit = html("td", { class: "commit" }, String(node.commit));
  return html("tr", {}, name, commit, html("td", { class: "value" }, String(node.x ?? "–")), ...cells);
}

/**
 * @param {RaftNode} node
 * @param {string} entry
 * @param {number} index
 */
function entryCell(node, entry, index) {
  const [term, content] = entry.split(":");
  const isCommitted = index <= node.commit;
  const isDurable = index <= node.log.length - node.unsynced;
  const attributes = {
    class: `entry term-${Number(term) % TERM_COLOURS} ${isCommitted ? "committed" : ""}`,
    title: `Index ${index}, term ${term}, ${isCommitted ? "committed" : "not known to be committed"}`,
  };
  const text = /^\d/.test(content) ? votersText(content) : content || "empty";
  return html("td", attributes, html("b", {}, `t${term}`), isDurable ? text : `${text} (not on disk)`);
}
