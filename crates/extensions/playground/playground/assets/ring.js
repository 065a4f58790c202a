// Draws the nodes in a circle, with their links and the messages in flight.

import { assign, byId, html, setText, svg } from "./dom.js";
import { LEGEND, parseMessage } from "./messages.js";
import { leaderOf, linkName, progressOf, sortedNodes } from "./timeline.js";

/** @import { Message, RaftNode, State, Step } from "./timeline.js" */
/** @typedef {{x: number, y: number}} Point */

const NODE_RADIUS = 36;
const TIMER_RADIUS = 42;
/** Messages start and end this far from a node's centre. */
const PORT_RADIUS = 54;
/** Messages keep to the right of their link by this much. */
const LANE = 9;
/** In a counterexample, a message takes this long to its waiting place, and from there. */
const GLIDE_MS = 14;

const linkLayer = svg("g");
const nodeLayer = svg("g");
const messageLayer = svg("g");
byId("ring").append(linkLayer, nodeLayer, messageLayer);
byId("legend").append(...LEGEND.map(([sample, name]) => createLegendItem(sample, name)));

/**
 * Each element's `data-subject` is what a click selects: `node 1`, `link 1-2` or `message 7`.
 * @param {State} state
 * @param {number} time
 * @param {string} selected
 * @param {Step} [next]
 */
export function drawRing(state, time, selected, next) {
  const nodes = sortedNodes(state);
  const places = new Map(nodes.map((node, place) => [node.id, placeOf(place, nodes.length)]));
  const mark = (/** @type {Element} */ element) =>
    element.getAttribute("data-subject") === selected ? "selected" : "";

  const pairs = nodes.flatMap((one, place) => nodes.slice(place + 1).map((other) => [one.id, other.id]));
  join(linkLayer, pairs, ([one, other]) => `link ${linkName(one, other)}`, createLink, (element, [one, other]) => {
    const from = places.get(one);
    const to = places.get(other);
    const [target, wire, cross] = element.children;
    for (const line of [target, wire]) assign(line, { x1: from.x, y1: from.y, x2: to.x, y2: to.y });
    assign(cross, { x: (from.x + to.x) / 2, y: (from.y + to.y) / 2 });
    assign(element, { class: `link ${state.cuts.includes(linkName(one, other)) ? "cut" : ""} ${mark(element)}` });
  });

  const voters = leaderOf(state)?.voters;
  join(nodeLayer, nodes, (node) => `node ${node.id}`, createNode, (element, node) => {
    const { x, y } = places.get(node.id);
    const isOutside = node.role === "Follower" && !(voters ?? node.voters).includes(String(node.id));
    const label = isOutside ? "Non-voter" : node.role;
    const side = jointSide(node.id, voters ?? node.voters);
    const [, timer, , , term, role, badge, title] = element.children;
    const left = node.timer ? (node.timer[1] - time) / (node.timer[1] - node.timer[0]) : 0;
    assign(timer, { "stroke-dasharray": `${Math.max(left, 0).toFixed(3)} 1` });
    setText(title, `Node ${node.id}: ${label}, term ${node.term}${side && `, ${side} voter`}`);
    setText(term, `term ${node.term}`);
    setText(assign(role, { y: y < 230 ? -61 : 62 }), label);
    assign(badge, { class: `badge ${side.replaceAll(" ", "-") || "none"}`, transform: `translate(0 ${y < 230 ? 40 : -40})` });
    const width = 24 + 9 * side.length;
    assign(badge.children[0], { x: -width / 2, width });
    setText(badge.children[1], side);
    assign(element, {
      class: `node ${isOutside ? "outside" : node.role.toLowerCase()} ${mark(element)}`,
      transform: `translate(${x} ${y})`,
    });
  });

  join(messageLayer, [...state.messages.values()], messageKey, createMessage, (element, message) => {
    const from = places.get(message.from);
    const to = places.get(message.to);
    const share = message.due === null ? waitingShare(message, time, next) : progressOf(message, time);
    const angle = Math.atan2(to.y - from.y, to.x - from.x);
    const along = PORT_RADIUS + share * (Math.hypot(to.x - from.x, to.y - from.y) - 2 * PORT_RADIUS);
    const x = from.x + along * Math.cos(angle) - LANE * Math.sin(angle);
    const y = from.y + along * Math.sin(angle) + LANE * Math.cos(angle);
    assign(element.children[1], { transform: `rotate(${(angle * 180) / Math.PI})` });
    assign(element, {
      "data-subject": `message ${message.id}`,
      transform: `translate(${x.toFixed(1)} ${y.toFixed(1)})`,
    });
    element.classList.toggle("selected", Boolean(mark(element)));
  });
}

/**
 * The sets of a joint configuration that a node votes in; empty if the configuration is not joint.
 * @param {number} id
 * @param {string} [voters]
 */
function jointSide(id, voters = "") {
  const [incoming, outgoing] = voters.split("/").map((set) => set.split(",").includes(String(id)));
  if (outgoing === undefined) return "";
  return [outgoing && "old", incoming && "new"].filter(Boolean).join(" and ");
}

/**
 * Keeps one child of `layer` for each item. Children stay while their key does, and keep the focus.
 * @template T
 * @param {Element} layer
 * @param {T[]} items
 * @param {(item: T) => string} keyOf
 * @param {(item: T) => Element} create
 * @param {(element: Element, item: T) => void} update
 */
function join(layer, items, keyOf, create, update) {
  const old = new Map([...layer.children].map((child) => [child.getAttribute("data-key"), child]));
  for (const item of items) {
    const key = keyOf(item);
    const element = old.get(key) ?? layer.appendChild(assign(create(item), { "data-key": key, "data-subject": key }));
    old.delete(key);
    update(element, item);
  }
  old.forEach((element) => element.remove());
}

/**
 * @param {number} place
 * @param {number} count
 * @returns {Point}
 */
function placeOf(place, count) {
  // An even number of nodes stands on an edge, as an odd number does.
  const angle = (2 * Math.PI * (count % 2 ? place : place - 0.5)) / count;
  const top = count % 2 ? 1 : Math.cos(Math.PI / count);
  const height = 340 / (top + Math.cos(Math.PI / count));
  return { x: Math.round(280 + 220 * Math.sin(angle)), y: Math.round(75 + height * (top - Math.cos(angle))) };
}

/**
 * A message of a counterexample waits on its link until the script delivers it.
 * @param {Message} message
 * @param {number} time
 * @param {Step} [next]
 */
function waitingShare(message, time, next) {
  const rest = (0.2 + 0.15 * (message.id % 5)) * Math.min((time - message.since) / GLIDE_MS, 1);
  const arrival = next?.arrived === message.id ? Math.max(1 - (next.at - time) / GLIDE_MS, 0) : 0;
  return rest + (1 - rest) * arrival;
}

/**
 * Another run may have another message with the same id.
 * @param {Message} message
 */
function messageKey({ id, from, to, text }) {
  return `${id} ${from} ${to} ${text}`;
}

function createLink() {
  const lines = ["target", "wire"].map((name) => svg("line", { class: name }));
  return svg("g", { "aria-hidden": "true" }, ...lines, svg("text", {}, "✕"));
}

/** @param {RaftNode} node */
function createNode(node) {
  return svg(
    "g",
    { role: "button", tabindex: 0 },
    svg("circle", { class: "target", r: TIMER_RADIUS + 6 }),
    svg("circle", { class: "timer", r: TIMER_RADIUS, pathLength: 1, transform: "rotate(-90)" }),
    svg("circle", { class: "body", r: NODE_RADIUS }),
    svg("text", { class: "name", y: -10 }, String(node.id)),
    svg("text", { class: "term", y: 13 }),
    svg("text", { class: "role" }),
    svg("g", {}, svg("rect", { y: -11, height: 22, rx: 11 }), svg("text")),
    svg("title"),
  );
}

/** @param {Message} message */
function createMessage(message) {
  const { name, classes } = parseMessage(message.text);
  return svg(
    "g",
    { class: `message glyph ${classes}`, role: "button", tabindex: 0 },
    svg("circle", { class: "target", r: 17 }),
    ...createGlyph(message.text),
    svg("title", {}, `${name} from node ${message.from} to node ${message.to}`),
  );
}

/**
 * The shapes of a message that flies to the right, with its arrowhead in front.
 * @param {string} text
 */
function createGlyph(text) {
  const { radius, mark } = parseMessage(text);
  const wing = 1 + radius / 2;
  const neck = radius + 6;
  return [
    svg("path", { class: "arrow", d: `M0 -1.5H${neck}L${neck - 3} ${-wing}L${neck + 2 * wing} 0L${neck - 3} ${wing}L${neck} 1.5H0Z` }),
    svg("circle", { class: "body", r: radius }),
    svg("text", {}, mark),
  ];
}

/**
 * @param {string} sample The text of a message.
 * @param {string} name
 */
function createLegendItem(sample, name) {
  const attributes = { class: `glyph ${parseMessage(sample).classes}`, viewBox: "-14 -14 47 28", "aria-hidden": "true" };
  return html("li", {}, svg("svg", attributes, ...createGlyph(sample)), name);
}
