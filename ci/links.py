"""Finds dead links in rustdoc's HTML, including those that rustdoc leaves without a warning. Takes the crate's folder."""

import re
import sys
from functools import cache
from html import unescape
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(sys.argv[1]).resolve()


@cache
def anchors(page: Path) -> set[str]:
    return {unquote(unescape(name)) for name in re.findall(r' id="([^"]*)"', page.read_text())}


def is_dead(page: Path, link: str) -> bool:
    # The runtime cannot name the facade's items, so it links to the published copies of these pages.
    link = link.replace("https://docs.rs/lockattr/latest/lockattr/", f"{ROOT}/")
    if re.match(r"https?://|data:", link):
        return False
    path, _, anchor = unquote(link).partition("#")
    target = (page.parent / path).resolve() if path else page
    # A link to the source names a range of lines, which a script finds.
    has_anchor = anchor and not target.name.endswith(".rs.html")
    return not target.is_file() or bool(has_anchor and anchor not in anchors(target))


def dead_links(page: Path) -> list[str]:
    # The sections on auto traits and blanket implementations quote other crates' documentation.
    text = re.split(r'<h2 id="(?:synthetic|blanket)-implementations"', page.read_text())[0].partition("<main>")[2]
    links = {unescape(link) for link in re.findall(r'<a [^>]*?href="([^"]*)"', text)}
    unresolved = re.findall(r"\[<code>[^<]*</code>\]", text)
    return sorted(link for link in links if is_dead(page, link)) + unresolved


def main() -> None:
    pages = sorted(ROOT.rglob("*.html"))
    dead = [f"{page}: {link}" for page in pages for link in dead_links(page)]
    print(*dead, f"{len(dead)} dead links in {len(pages)} pages", sep="\n")
    sys.exit(bool(dead) or not pages)


if __name__ == "__main__":
    main()
