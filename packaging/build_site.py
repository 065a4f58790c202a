"""Builds the manual into site/ with mdBook, and fails if a link or an anchor is dead, or the manual is too long.

    python3 packaging/build_site.py [SOURCE_URL]

The pages also link to files that are not part of the site, such as the pages for contributors. Those links lead to SOURCE_URL, such as
https://github.com/OWNER/REPOSITORY/blob/main, or without it to the files of this clone. Links to other hosts are not followed.
"""
import argparse
import html
import os
import re
import subprocess
import sys
from pathlib import Path
from urllib.parse import unquote, urlsplit

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"
SITE = ROOT / "site"
LINK = re.compile(r'(<(?:a|img)\b[^>]*? (?:href|src)=")([^"]*)"')
ANCHOR = re.compile(r' id="([^"]+)"')
# Words as `wc -w` counts them. The book's limit leaves out the references of flags, metrics and error codes.
BOOK_WORDS_LIMIT = 80_000
OPERATIONS_WORDS_LIMIT = 35_000
README_WORDS_LIMIT = 900


def length_problems() -> list[str]:
    """One line for each part of the manual that has reached its limit of words."""
    parts = dict(part.split("\n", 1) for part in (DOCS / "SUMMARY.md").read_text().split("\n# ")[1:])
    operations = [DOCS / path for path in re.findall(r"\]\((.+)\)", parts["Operations"])]
    book = [page for page in (DOCS / "book").glob("*.md") if page.name not in ("flags.md", "metrics.md")]
    problems = []
    for name, pages, limit in (
        ("the book", book, BOOK_WORDS_LIMIT),
        ("the part Operations", operations, OPERATIONS_WORDS_LIMIT),
        ("README.md", [ROOT / "README.md"], README_WORDS_LIMIT),
    ):
        words = sum(len(page.read_text().split()) for page in pages)
        if words >= limit:
            problems.append(f"{name} has {words:,} words, and must have under {limit:,}: delete what is said twice")
    return problems


def source_file(target: Path) -> Path | None:
    """The file of the clone that a link means. mdBook has turned `.md` into `.html`."""
    candidates = [target, target.with_suffix(".md")] if target.suffix == ".html" else [target]
    return next((path for path in candidates if path.exists()), None)


def mend_links(page: Path, anchors: dict[Path, set[str]], source_url: str | None) -> list[str]:
    """Points the page's links that leave the site at the sources, and returns its dead links."""
    dead: list[str] = []

    def mend(link: re.Match[str]) -> str:
        url = urlsplit(html.unescape(link[2]))
        # The recorded playground hides the links that only its server answers.
        if url.scheme or url.netloc or 'class="live"' in link[1]:
            return link[0]
        target = Path(os.path.normpath(page.parent / unquote(url.path))) if url.path else page
        if target.is_relative_to(SITE) and not target.is_file():
            target = DOCS / target.relative_to(SITE)
        if target.is_relative_to(SITE):
            # The playground's script reads fragments of the form NAME=VALUE.
            is_anchor = url.fragment and "=" not in url.fragment
            if is_anchor and target in anchors and unquote(url.fragment) not in anchors[target]:
                dead.append(link[2])
            return link[0]
        source = source_file(target)
        if source is None or not source.is_relative_to(ROOT):
            dead.append(link[2])
            return link[0]
        place = f"{source_url}/{source.relative_to(ROOT)}" if source_url else os.path.relpath(source, page.parent)
        return f'{link[1]}{html.escape(place)}{"#" if url.fragment else ""}{html.escape(url.fragment)}"'

    page.write_text(LINK.sub(mend, page.read_text()))
    return dead


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("source_url", nargs="?")
    source_url = parser.parse_args().source_url
    subprocess.run(["mdbook", "build", DOCS / "book"], check=True)
    # The page for unknown addresses has links from the host's root.
    pages = sorted(set(SITE.rglob("*.html")) - {SITE / "404.html"})
    anchors = {page: {html.unescape(name) for name in ANCHOR.findall(page.read_text())} for page in pages}
    dead = [f"{page.relative_to(SITE)}: dead link {link}" for page in pages for link in mend_links(page, anchors, source_url)]
    if not any(SITE.glob("searchindex*.js")):
        dead.append("the site has no search index")
    if problems := dead + length_problems():
        sys.exit("\n".join(problems))
    print(f"{len(pages)} pages in {SITE}, with search and without a dead link")


if __name__ == "__main__":
    main()
