// Reorders the hits of mdBook's search. Its own ranking drops words such as "all" and "not", ignores the order of words,
// and puts a short heading with one word of the query above a section that quotes the whole error message.
(function () {
  "use strict";
  const { elasticlunr } = /** @type {any} */ (globalThis);
  if (!elasticlunr) return;

  const stems = (text) => (text.toLowerCase().match(/[a-z0-9]+/g) || []).map(elasticlunr.stemmer);
  const spaced = (words) => ` ${words.join(" ")} `;

  const sections = new Map();
  function section(index, ref) {
    if (!sections.has(ref)) {
      const { title, body } = index.documentStore.getDoc(ref);
      sections.set(ref, spaced(stems(`${title} ${body}`)));
    }
    return sections.get(ref);
  }

  const share = (parts, text) => parts.filter((part) => text.includes(part)).length / Math.max(parts.length, 1);

  const search = elasticlunr.Index.prototype.search;
  elasticlunr.Index.prototype.search = function (query, options) {
    const all = stems(query);
    const pairs = all.slice(1).map((word, before) => spaced([all[before], word]));
    // No space at the end: a word may be unfinished.
    const words = this.pipeline.run(query.toLowerCase().match(/[a-z0-9]+/g) || []).map((word) => ` ${word}`);
    const hits = search.call(this, query, options);
    for (const hit of hits) {
      const text = section(this, hit.ref);
      // The root leaves mdBook's score to decide between sections that hold as much of the query.
      hit.score = Math.sqrt(hit.score) * (0.1 + share(words, text)) * (1 + 2 * share(pairs, text));
    }
    return hits.sort((a, b) => b.score - a.score);
  };
})();
