// The look and the purpose of each kind of message.

/** @type {Record<string, string[]>} A style, a letter, and a sentence. */
const KINDS = {
  PreVote: ["vote", "?", "Asks whether the receiver would vote, and changes no term (thesis §9.6)."],
  PreVoteReply: ["vote", "", "Says whether the sender would vote, and promises nothing (thesis §9.6)."],
  RequestVote: ["vote", "V", "Asks for the receiver's one vote, and names the candidate's last entry (§5.2)."],
  RequestVoteReply: ["vote", "", "Grants or refuses a vote, which is on the voter's disk first (§5.2)."],
  AppendEntries: ["append", "", "Carries entries, which count only if the receiver has the previous one (§5.3)."],
  AppendEntriesReply: ["append", "", "Says how far the logs match, or where to try again (§5.3)."],
  Heartbeat: ["heartbeat", "", "Restarts the follower's election timer, and carries the commit index (§5.2)."],
  HeartbeatReply: ["heartbeat", "", "Confirms that the sender follows, or names a later term (thesis §6.2)."],
  Snapshot: ["snapshot", "S", "Carries the state in place of entries that were discarded (§7)."],
  ReadIndex: ["read", "R", "Asks the leader which index a read must wait for (thesis §6.4)."],
  ReadIndexReply: ["read", "", "Names the index that the read must wait for (thesis §6.4)."],
  TimeoutNow: ["vote", "!", "Asks the receiver to campaign at once (thesis §3.10)."],
};

/** A sample of each look, and its name in the legend. */
export const LEGEND = [
  ["AppendEntries t1 terms=[1 1]", "append of 2 entries"],
  ["Heartbeat t1", "heartbeat"],
  ["RequestVote t1", "vote request"],
  ["AppendEntriesReply t1", "reply: yes"],
  ["AppendEntriesReply t1 rejected=1", "reply: no"],
  ["PreVote t1", "pre-vote"],
  ["TimeoutNow t1", "take over"],
  ["ReadIndex t1", "read"],
  ["Snapshot t1", "snapshot"],
];

/** @type {Record<string, string>} */
const FIELD_NAMES = {
  last: "last entry",
  prev: "previous entry",
  terms: "terms of the entries",
  commit: "commit index",
  round: "read round",
  matched: "matches up to",
  rejected: "rejected index",
};

/**
 * Reads a message's text, such as `RequestVote t2 last=1/4`.
 * @param {string} text
 */
export function parseMessage(text) {
  const [name, term, ...words] = text.match(/\S+=\[.*?\]|\S+/g);
  const [style, letter, purpose] = KINDS[name];
  const fields = words.map((word) => {
    const [key, value] = word.split("=");
    if (value === undefined) return ["result", key];
    return [FIELD_NAMES[key] ?? key, value.replace(/^(\d+)\/(\d+)$/, "index $2, term $1")];
  });
  const isReply = name.endsWith("Reply");
  const isRefusal = /refused|rejected|lost/.test(text);
  const isSmall = style === "heartbeat";
  const entries = text.match(/\[(.*)\]/)?.[1].split(" ").filter(Boolean).length;
  const answer = isRefusal ? "✕" : "✓";
  return {
    name,
    purpose,
    fields: [["term", term.slice(1)], ...fields],
    classes: `${isRefusal ? "refusal" : style} ${isReply ? "reply" : ""}`,
    radius: isSmall ? 7 : 12,
    mark: isReply && !isSmall ? answer : String(entries ?? letter),
  };
}
