// Searches a built site with the scripts that a browser runs.
//
//     node packaging/search_site.mjs [--site DIR] QUERY...    prints the first three results of each query, with their text
//     node packaging/search_site.mjs [--site DIR] --check     fails if a query of searches.tsv misses, or search-words.js has a dead anchor
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { createContext, runInContext } from "node:vm";

const RESULTS_READ = 3;

/** @typedef {{url: string, breadcrumbs: string, text: string}} Result */

/**
 * @param {string} site
 * @returns {{search: (query: string) => Result[], deadAddresses: string[]}} The latter are in search-words.js, and not in the site.
 */
function open(site) {
  const page = readFileSync(join(site, "index.html"), "utf8");
  const window = createContext({ search: {} });
  runInContext("var window = globalThis", window);
  // searcher-HASH.js only draws the results, and needs a document.
  for (const [, name] of page.matchAll(/"((?:elasticlunr|searchindex|search|search-words)-[0-9a-f]+(?:\.min)?\.js)"/g)) {
    runInContext(readFileSync(join(site, name), "utf8"), window, name);
  }
  const index = window.elasticlunr.Index.load(window.search.index);
  const search = (/** @type {string} */ query) =>
    index
      .search(query, window.search.search_options)
      .slice(0, RESULTS_READ)
      .map((/** @type {{ref: string}} */ { ref }) => {
        const { breadcrumbs, body } = index.documentStore.getDoc(ref);
        return { url: window.search.doc_urls[ref], breadcrumbs, text: body };
      });
  const addresses = window.searchWords?.headings.match(/\S+#[^:]+/g) ?? [];
  const deadAddresses = addresses.filter((/** @type {string} */ address) => !window.search.doc_urls.includes(address.replace("#", ".html#")));
  return { search, deadAddresses };
}

/**
 * @param {(query: string) => Result[]} search
 * @returns {string[]} One line for each query of searches.tsv that misses its answer.
 */
function misses(search) {
  const lines = readFileSync(join(import.meta.dirname, "searches.tsv"), "utf8").split("\n");
  return lines.filter((line) => line && !line.startsWith("#")).flatMap((line) => {
    const [query, ...answers] = line.split("\t");
    const found = search(query).map((result) => result.url);
    return answers.some((url) => found.includes(url)) ? [] : [`"${query}" finds ${found.join(", ") || "nothing"}, and not ${answers.join(" or ")}`];
  });
}

const { values, positionals: queries } = parseArgs({
  options: { site: { type: "string", default: join(import.meta.dirname, "..", "site") }, check: { type: "boolean" } },
  allowPositionals: true,
});
if (!values.check && queries.length === 0) {
  console.error("usage: node packaging/search_site.mjs [--site DIR] (--check | [--] QUERY...)");
  process.exit(2);
}
const { search, deadAddresses } = open(values.site);
for (const query of queries) {
  console.log(`# ${query}\n`);
  for (const [place, { url, breadcrumbs, text }] of search(query).entries()) console.log(`${place + 1}. ${breadcrumbs}\n   ${url}\n   ${text}\n`);
}
const problems = values.check ? [...deadAddresses.map((address) => `search-words.js: no section is at ${address}`), ...misses(search)] : [];
for (const problem of problems) {
  console.error(problem);
  process.exitCode = 1;
}
