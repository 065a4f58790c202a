// Ranks the sections for mdBook's search box, in place of mdBook's own ranking. That one takes a flag or an error message for a single
// word, ignores the order of words, knows no synonyms, and lets a long table win because it has every word somewhere.
//
// A query is read as terms: a word or phrase, with its synonyms. A section scores by BM25 for each term, and more for terms in a heading,
// for terms that stand close together, and for words in the query's order, which finds a pasted message. search-words.js has the
// synonyms, and other headings for the sections that beginners look for.
// `node packaging/search_site.mjs --check` tests a change.
(function () {
  "use strict";
  const site = /** @type {any} */ (globalThis);
  const { elasticlunr, searchWords } = site;
  if (!elasticlunr) return;

  const SYNONYM_WEIGHT = 0.75;
  // The rarest words of a question are often beside its point.
  const RARITY_MAX = 4.2;
  const WEAK_WEIGHT = 0.3;
  const HEADING_WEIGHT = 2.2;
  const FOCUS_WEIGHT = 0.6;
  const PAGE_TITLE_WEIGHT = 0.35;
  const PASSAGE_WEIGHT = 0.6;
  const PAIR_WEIGHT = 0.5;
  // About one row of a table.
  const PASSAGE_WORDS = 25;
  // A whole log may be pasted.
  const QUERY_WORDS_MAX = 80;
  const WORD = /[a-z0-9]+/gi;
  // Times, addresses and ids in a pasted message differ from those in the manual.
  const INCIDENTAL = /\b\d{4}[-/]\d\d[-/]\d\dT?|\d\d:\d\d:\d\d[\d.]*|\b(?!0\.0\.0\.0)\d+(\.\d+){3}(:\d+)?|\b[0-9a-f]{12,}\b/g;

  /** @typedef {{ref: string, doc: {body: string}, headings: string[][], page: string[], body: string[], factor: number}} Section */
  /** @typedef {{sections: Section[], holders: Map<string, Set<Section>>, meanWords: number}} Manual */
  /** @typedef {{phrase: string[], weight: number}} Form One way to say a term. A rarer one weighs more. */

  const ownStems = new Map(Object.entries(searchWords.stems));
  /** @type {Map<string, string>} */
  const stemmed = new Map();

  /** @param {string} word In lower case. */
  function stem(word) {
    if (!stemmed.has(word)) stemmed.set(word, ownStems.get(word) ?? ownStems.get(word.replace(/s$/, "")) ?? elasticlunr.stemmer(word));
    return stemmed.get(word);
  }

  /** @type {(text: string) => string[]} */
  const stems = (text) => (text.match(WORD) ?? []).map((word) => stem(word.toLowerCase()));
  /** @type {(numbers: number[]) => number} */
  const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
  /** @type {(phrase: string[], words: string[]) => number[]} Where the phrase begins. */
  function places(phrase, words) {
    const found = [];
    for (let at = words.indexOf(phrase[0]); at >= 0; at = words.indexOf(phrase[0], at + 1)) {
      if (phrase.every((word, offset) => words[at + offset] === word)) found.push(at);
    }
    return found;
  }

  const ignored = new Set(stems(searchWords.ignored));
  const weak = new Set(stems(searchWords.weak));
  /** @type {Map<string, string[][]>} By the stems of a phrase, with spaces between them. */
  const synonyms = new Map();
  for (const line of searchWords.synonyms.trim().split(/\n\s*/)) {
    const [typed, said = typed] = line.split(">").map((/** @type {string} */ list) => list.split(",").map(stems));
    for (const phrase of typed) synonyms.set(phrase.join(" "), [...(synonyms.get(phrase.join(" ")) ?? []), ...said]);
  }

  /** @type {Map<string, string[][]>} By a section's address. */
  const otherHeadings = new Map(
    searchWords.headings.trim().split(/\s+(?=\S+#)/).map((/** @type {string} */ entry) => {
      const [address, list] = entry.split(":");
      return [address.replace("#", ".html#"), list.split(";").map(stems)];
    }),
  );

  /**
   * @param {Record<string, {title: string, breadcrumbs: string, body: string}>} docs
   * @returns {Manual}
   */
  function read(docs) {
    const holders = new Map();
    const sections = Object.entries(docs).map(([ref, doc]) => {
      const url = site.search.doc_urls[ref];
      const factor = searchWords.pages.find((/** @type {[RegExp, number]} */ [pattern]) => pattern.test(url))?.[1] ?? 1;
      const page = stems(doc.breadcrumbs.split(" » ").at(-2) ?? "");
      const headings = [stems(doc.title), ...(otherHeadings.get(url) ?? [])];
      const section = { ref, doc, headings, page, body: stems(doc.body), factor };
      for (const word of [...headings.flat(), ...section.body]) holders.set(word, (holders.get(word) ?? new Set()).add(section));
      return section;
    });
    return { sections, holders, meanWords: sum(sections.map((section) => section.body.length)) / sections.length };
  }

  /**
   * BM25's inverse document frequency, or 0 if no section has the phrase.
   * @param {Manual} manual
   * @param {string[]} phrase
   */
  function rarity({ sections, holders }, phrase) {
    const has = (/** @type {string[]} */ words) => places(phrase, words).length > 0;
    const count = [...(holders.get(phrase[0]) ?? [])].filter((section) => section.headings.some(has) || has(section.body)).length;
    return count && Math.min(RARITY_MAX, Math.log(1 + (sections.length - count + 0.5) / (count + 0.5)));
  }

  /** @type {(a: string, b: string) => boolean} Whether one letter is added, missing or wrong, or two are swapped. */
  function isTypo(a, b) {
    let at = 0;
    while (at < a.length && a[at] === b[at]) at++;
    const swapped = a[at] === b[at + 1] && a[at + 1] === b[at] && a.slice(at + 2) === b.slice(at + 2);
    return swapped || a.slice(at + 1) === b.slice(at + 1) || a.slice(at + 1) === b.slice(at) || a.slice(at) === b.slice(at + 1);
  }

  /**
   * The stems for a word of a query. One that the manual lacks may be a name such as `WithPrefix`, unfinished, or misspelt.
   * @param {Manual} manual
   * @param {string} typed
   * @param {boolean} isLast
   * @returns {string[]}
   */
  function understand({ holders }, typed, isLast) {
    const word = typed.toLowerCase();
    const isKnown = (/** @type {string} */ it) => holders.has(it) || synonyms.has(it) || ignored.has(it) || weak.has(it);
    if (isKnown(stem(word))) return [stem(word)];
    const parts = stems(typed.replace(/([a-z])([A-Z])/g, "$1 $2"));
    if (parts.length > 1) return parts;
    const known = [...stemmed].filter(([, it]) => holders.has(it));
    const completed = isLast ? known.filter(([it]) => it.startsWith(word)) : [];
    const corrected = word.length > 5 ? known.filter(([it]) => it[0] === word[0] && isTypo(word, it)) : [];
    const guesses = (completed.length > 0 ? completed : corrected).map(([, it]) => it);
    return [guesses.sort((a, b) => holders.get(b).size - holders.get(a).size)[0] ?? stem(word)];
  }

  /**
   * @param {Manual} manual
   * @param {string[]} words
   * @returns {Form[][]} The query's terms, each with the forms that the manual has.
   */
  function termsOf(manual, words) {
    const terms = new Map();
    for (let at = 0; at < words.length; at++) {
      for (let length = 1; length <= 3 && at + length <= words.length; length++) {
        const phrase = words.slice(at, at + length);
        const key = phrase.join(" ");
        if (length === 1 ? ignored.has(key) && !words.every((word) => ignored.has(word)) : !synonyms.has(key)) continue;
        const own = rarity(manual, phrase);
        // A rare synonym does not make a common word important.
        const weigh = (/** @type {string[]} */ it) => SYNONYM_WEIGHT * Math.min(rarity(manual, it), own || Infinity);
        const others = (synonyms.get(key) ?? []).map((it) => ({ phrase: it, weight: weigh(it) }));
        const forms = [{ phrase, weight: own }, ...others].filter((form) => form.weight > 0);
        if (weak.has(key)) for (const form of forms) form.weight *= WEAK_WEIGHT;
        if (forms.length > 0) terms.set(key, forms);
      }
    }
    return [...terms.values()];
  }

  /**
   * The run of PASSAGE_WORDS words whose terms weigh most.
   * @param {{at: number, term: number, weight: number}[]} matches
   * @param {number[]} inHeading Each term's weight in the heading, which belongs to every passage.
   */
  function bestPassage(matches, inHeading) {
    matches.sort((a, b) => a.at - b.at);
    let best = { at: 0, weight: sum(inHeading) };
    for (const [first, { at }] of matches.entries()) {
      const weights = [...inHeading];
      for (let next = first; matches[next]?.at < at + PASSAGE_WORDS; next++) {
        const { term, weight } = matches[next];
        weights[term] = Math.max(weights[term], weight);
      }
      if (sum(weights) > best.weight) best = { at, weight: sum(weights) };
    }
    return best;
  }

  /**
   * @param {Manual} manual
   * @param {Section} section
   * @param {Form[][]} terms
   * @param {Form[]} pairs The query's neighbouring words.
   * @returns {{score: number, at: number}} `at` is the first word of the best passage.
   */
  function judge(manual, section, terms, pairs) {
    const weightsIn = (/** @type {string[]} */ words) =>
      terms.map((forms) => Math.max(0, ...forms.filter((form) => places(form.phrase, words).length > 0).map((form) => form.weight)));
    // Of the section's headings, the best one counts. One that says little else is more likely the answer.
    const asked = new Set(terms.flat().flatMap((form) => form.phrase));
    const [heading] = section.headings
      .map((words) => {
        const telling = words.filter((word) => !ignored.has(word));
        const focus = 1 - (FOCUS_WEIGHT * telling.filter((word) => !asked.has(word)).length) / Math.max(telling.length, 1);
        const weights = weightsIn(words);
        return { words, weights, score: focus * sum(weights) };
      })
      .sort((a, b) => b.score - a.score);
    const inPageTitle = weightsIn(section.page);

    const matches = [];
    const saturation = 1.2 * (0.4 + (0.6 * section.body.length) / manual.meanWords);
    const inBody = terms.map((forms, term) => {
      const scores = forms.map(({ phrase, weight }) => {
        const found = places(phrase, section.body);
        for (const at of found) matches.push({ at, term, weight });
        return (weight * found.length) / (found.length + saturation);
      });
      return Math.max(...scores);
    });
    const passage = bestPassage(matches, heading.weights.map((weight, term) => Math.max(weight, inPageTitle[term] / 2)));
    const inOrder = pairs.filter(({ phrase }) => places(phrase, heading.words).length + places(phrase, section.body).length > 0);

    const covered = passage.weight / sum(terms.map((forms) => Math.max(...forms.map((form) => form.weight))));
    const score =
      sum(inBody) +
      HEADING_WEIGHT * heading.score +
      PAGE_TITLE_WEIGHT * sum(inPageTitle) +
      PASSAGE_WEIGHT * passage.weight +
      PAIR_WEIGHT * sum(inOrder.map((pair) => pair.weight));
    return { score: score * Math.sqrt(covered) * section.factor, at: passage.at };
  }

  /** @type {(text: string, at: number) => string} From just before the word `at`. mdBook draws a result's teaser from it. */
  function excerpt(text, at) {
    const starts = [...text.matchAll(WORD)].map((word) => word.index);
    const first = Math.max(0, Math.min(at - 3, starts.length - 1.5 * PASSAGE_WORDS) | 0);
    return text.slice(first && starts[first], starts[first + Math.ceil(1.5 * PASSAGE_WORDS)]);
  }

  /** @type {Manual | undefined} */
  let manual;
  elasticlunr.Index.prototype.search = function (/** @type {string} */ query) {
    manual ??= read(this.documentStore.docs);
    const typed = (query.replace(INCIDENTAL, " ").match(WORD) ?? []).slice(0, QUERY_WORDS_MAX);
    const words = typed.flatMap((word, at) => understand(manual, word, at === typed.length - 1));
    const terms = termsOf(manual, words);
    const pairs = words.slice(1).map((word, before) => {
      const phrase = [words[before], word];
      const isSlight = phrase.some((it) => ignored.has(it) || weak.has(it));
      return { phrase, weight: rarity(manual, phrase) * (isSlight ? WEAK_WEIGHT : 1) };
    });
    const candidates = new Set(terms.flat().flatMap(({ phrase }) => [...manual.holders.get(phrase[0])]));
    return [...candidates]
      .map((section) => ({ section, ...judge(manual, section, terms, pairs) }))
      .filter((hit) => hit.score > 0)
      .sort((a, b) => b.score - a.score)
      .slice(0, site.search.results_options.limit_results)
      .map(({ section: { ref, doc }, score, at }) => ({ ref, score, doc: { ...doc, body: excerpt(doc.body, at) } }));
  };
})();
