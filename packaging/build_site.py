"""Builds the manual into site/ with mdBook, and fails if a link or an anchor is dead.

    python3 packaging/build_site.py [SOURCE_URL]

The pages also link to files outside docs/, which are not part of the site. Those links lead to SOURCE_URL, such as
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
SITE = ROOT / "site"
LINK = re.compile(r'(<(?:a|img)\b[^>]*? (?:href|src)=")([^"]*)"')
ANCHOR = re.compile(r' id="([^"]+)"')


def source_file(target: Path) -> Path | None:
    """The file of the clone that a link means. mdBook has turned `.md` into `.html`."""
    candidates = [target, target.with_suffix(".md")] if target.suffix == ".html" else [target]
    return next((path for path in candidates if path.exists()), None)


def mend_links(page: Path, anchors: dict[Path, set[str]], source_url: str | None) -> list[str]:
    """Points the page's links that leave the site at the sources, and returns its dead links."""
    dead: list[str] = []

    def mend(link: re.Match[str]) -> str:
        url = urlsplit(html.unescape(link[2]))
        if url.scheme or url.netloc:
            return link[0]
        target = Path(os.path.normpath(page.parent / unquote(url.path))) if url.path else page
        if target.is_relative_to(SITE):
            # The playground's script reads fragments of the form NAME=VALUE.
            is_anchor = url.fragment and "=" not in url.fragment
            lacks_anchor = is_anchor and target in anchors and unquote(url.fragment) not in anchors[target]
            if lacks_anchor or not target.exists():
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
    subprocess.run(["mdbook", "build", ROOT / "docs" / "book"], check=True)
    # The page for unknown addresses has links from the host's root.
    pages = sorted(set(SITE.rglob("*.html")) - {SITE / "404.html"})
    anchors = {page: {html.unescape(name) for name in ANCHOR.findall(page.read_text())} for page in pages}
    dead = [f"{page.relative_to(SITE)}: dead link {link}" for page in pages for link in mend_links(page, anchors, source_url)]
    if not any(SITE.glob("searchindex*.js")):
        dead.append("the site has no search index")
    if dead:
        sys.exit("\n".join(dead))
    print(f"{len(pages)} pages in {SITE}, with search and without a dead link")


if __name__ == "__main__":
    main()
