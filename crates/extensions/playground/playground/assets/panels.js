// The panels beside the cluster: the selection with its actions, the safety properties, the events.

import { assign, byId, fill, html, setText } from "./dom.js";
import { votersText } from "./logs.js";
import { parseMessage } from "./messages.js";
import { leaderOf, linkName, sentenceOf, sortedNodes } from "./timeline.js";

/** @import { RaftNode, State, Timeline } from "./timeline.js" */
/**
 * @typedef {[string, string | false | undefined, boolean?]} Offer A button's label, its action
 *   unless it does not apply, and whether it is pressed.
 * @typedef {{subject: string, about: string, fields?: string[][], offers?: Offer[]}} Details
 */

const PROPERTIES = ["Election safety", "Leader append-only", "Log matching", "Leader completeness", "State machine safety"];
const NODE_IDS = [1, 2, 3, 4, 5, 6, 7];
const VOTERS_MIN = 3;
const EVENTS_SHOWN = 40;
/** @type {Record<string, string>} The condition of each button that does not always apply. */
const NEEDS = {
  Write: "a leader",
  Read: "a leader",
  "Crash the leader": "a leader",
  "Add a node": `a leader, and fewer than ${NODE_IDS.length} voters`,
  "Mend all links": "a cut link",
  "Write here": "a running node",
  "Read here": "a running node",
  "Time out": "a running election timer",
  Snapshot: "a running node with committed entries to discard",
  Remove: `a leader, and more than ${VOTERS_MIN} voters`,
};

/**
 * @param {Timeline} timeline
 * @param {State} state
 * @param {string} selected
 * @param {boolean} mayAct
 */
export function drawDetails(timeline, state, selected, mayAct) {
  const { subject, about, fields = [], offers = [] } = detailsOf(timeline, state, selected);
  setText(byId("subject"), subject);
  setText(byId("about"), about);
  fill(byId("fields"), fields, () => fields.map(([name, value]) => html("div", {}, html("dt", {}, name), html("dd", {}, value))));
  drawOffers("actions", offers, mayAct);
  byId("inspector").classList.toggle("open", offers.length > 0);

  const leader = leaderOf(state);
  const voters = votersOf(leader);
  const spare = NODE_IDS.find((id) => !state.nodes.has(id)) ?? NODE_IDS.find((id) => !voters.includes(id));
  /** @type {Offer[]} */
  const tools = [
    ["Write", leader && `write.${leader.id}`],
    ["Read", leader && `read.${leader.id}`],
    ["Crash the leader", leader && `crash.${leader.id}`],
    ["Add a node", leader && spare && `voters.${[...voters, spare].join(".")}`],
    ["Mend all links", state.cuts.length > 0 && "heal"],
  ];
  drawOffers("tools", tools, mayAct);
}

/**
 * @param {Timeline} timeline
 * @param {number} time
 */
export function drawSafety(timeline, time) {
  const isAtEnd = time >= timeline.end;
  const violation = isAtEnd ? timeline.violation : undefined;
  const names = new Set(PROPERTIES).add(violation?.property ?? PROPERTIES[0]);
  fill(byId("safety"), violation?.property ?? "", () =>
    [...names].map((name) =>
      name === violation?.property ? html("li", { class: "broken" }, `✕ ${name}`) : html("li", { class: "holds" }, `✓ ${name}`),
    ),
  );
  setText(byId("verdict"), violation?.text ?? (isAtEnd ? (timeline.limit ?? "") : ""));
}

/**
 * @param {Timeline} timeline
 * @param {State} state
 */
export function drawEvents({ steps }, state) {
  const rows = [];
  for (let place = state.count - 1; place >= 0 && rows.length < EVENTS_SHOWN; place--) {
    const step = steps[place];
    for (const reply of step.replies ?? []) rows.push([`${step.at} ms`, reply, "client"]);
    if (step.event !== undefined) rows.push([`${step.at} ms`, sentenceOf(step), ""]);
  }
  fill(byId("events"), rows, () =>
    rows.map(([time, text, style]) => html("li", { class: style }, html("span", {}, time), html("span", {}, text))),
  );
}

/**
 * Buttons outlast a change of their actions, so that a click is not lost while time runs.
 * @param {string} id
 * @param {Offer[]} offers
 * @param {boolean} mayAct
 */
function drawOffers(id, offers, mayAct) {
  const row = byId(id);
  const labels = offers.map(([label]) => label);
  fill(row, labels, () => labels.map((label) => html("button", {}, label)));
  offers.forEach(([label, action, isPressed], place) => {
    const obstacle = !mayAct ? "This run takes no actions here." : action ? "" : `“${label}” needs ${NEEDS[label]}.`;
    const button = assign(row.children[place], { "data-action": (mayAct && action) || "", "aria-disabled": String(Boolean(obstacle)), title: obstacle });
    if (isPressed !== undefined) assign(button, { "aria-pressed": String(isPressed) });
  });
}

/**
 * @param {Timeline} timeline
 * @param {State} state
 * @param {string} selected
 * @returns {Details}
 */
function detailsOf(timeline, state, selected) {
  const [kind, name] = selected.split(" ");
  const node = kind === "node" && state.nodes.get(Number(name));
  if (node) return nodeDetails(state, node);
  if (kind === "link") {
    const [one, other] = name.split("-").map(Number);
    const isCut = state.cuts.includes(name);
    return {
      subject: `Link between nodes ${one} and ${other}`,
      about: isCut ? "It is cut: messages in both directions are lost." : "It carries messages in both directions.",
      offers: [[isCut ? "Mend" : "Cut", `${isCut ? "mend" : "cut"}.${one}.${other}`]],
    };
  }
  const message = kind === "message" && state.messages.get(Number(name));
  if (!message) {
    const about = "Select a node, a message or a link. Space plays; ← and → step.";
    return { subject: "Details", about };
  }
  const { name: title, purpose, fields } = parseMessage(message.text);
  const arrival = timeline.steps.slice(state.count).find((step) => step.arrived === message.id);
  return {
    subject: `${title} from node ${message.from} to node ${message.to}`,
    about: arrival ? `${purpose} At ${arrival.at} ms: ${sentenceOf(arrival)}` : purpose,
    fields,
    offers: [
      ["Drop", `drop.${message.id}`],
      ["Delay", `delay.${message.id}`],
    ],
  };
}

/**
 * @param {State} state
 * @param {RaftNode} node
 * @returns {Details}
 */
function nodeDetails(state, node) {
  const { id } = node;
  const isUp = node.role !== "Down";
  const named = (/** @type {number | null} */ other) => (other ? `node ${other}` : "none");
  const fields = [
    ["term", String(node.term)],
    ["voted for", named(node.vote)],
    ["leader", named(node.leader)],
    ["commit index", String(node.commit)],
    ["last index", String(node.log.length)],
  ];
  if (isUp) fields.push(["state", `x=${node.x}`], ["voters", votersText(node.voters)]);
  if (node.timer) fields.push(["times out at", `${node.timer[1]} ms`]);
  const progress = node.peers.map(([peer, match, next]) => `${peer}:\u00a0${match}/${next}`);
  if (progress.length) fields.push(["match and next index of each peer", progress.join(" · ")]);

  const voters = votersOf(leaderOf(state));
  const others = voters.filter((voter) => voter !== id);
  /** @type {Offer} */
  const membership =
    others.length < voters.length || !voters.length
      ? ["Remove", others.length >= VOTERS_MIN && `voters.${others.join(".")}`]
      : ["Add", `voters.${[...voters, id].join(".")}`];
  /** @type {Offer[]} */
  const offers = [
    isUp ? ["Crash", `crash.${id}`] : ["Restart", `restart.${id}`],
    ["Write here", isUp && `write.${id}`],
    ["Read here", isUp && `read.${id}`],
    ["Time out", Boolean(node.timer) && `timeout.${id}`],
    ["Snapshot", isUp && node.commit > node.compacted && `compact.${id}`],
    membership,
    ["Isolate", `isolate.${id}`],
  ];
  for (const other of sortedNodes(state).filter((other) => other !== node)) {
    const isCut = state.cuts.includes(linkName(id, other.id));
    offers.push([`Cut to ${other.id}`, `${isCut ? "mend" : "cut"}.${id}.${other.id}`, isCut]);
  }
  return { subject: `Node ${id}: ${node.role}`, about: node.rule ?? "No rule has applied to it here yet.", fields, offers };
}

/**
 * The voters that a leader has, or is changing to.
 * @param {RaftNode} [leader]
 */
function votersOf(leader) {
  return leader?.voters.split("/")[0].split(",").map(Number) ?? [];
}
