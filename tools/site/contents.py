"""A Sphinx extension that derives the site's navigation from two Markdown indexes, which so stay free of directives."""

import re
from pathlib import Path
from typing import Final

from sphinx.application import Sphinx

INDEXES: Final = ("docs/README", "docs/adr/README")
PAGE_LINK: Final = re.compile(r"\]\(([^):#]+)\.md\)")
HEADING: Final = re.compile(r"(?m)^#+ (.+)$")
START_PAGE: Final = '<!doctype html><meta http-equiv="refresh" content="0; url=docs/README.html">\n'


def toctrees(index: str) -> str:
    """Return a hidden toctree for each section of an index. A page belongs to the first section that links to it."""
    _, *parts = HEADING.split(index)
    titled, *sections = zip(parts[::2], parts[1::2], strict=True)
    listed: set[str] = set()
    trees = []
    for heading, text in sections or [titled]:
        pages = [page for page in dict.fromkeys(PAGE_LINK.findall(text)) if page not in listed]
        listed.update(pages)
        if pages:
            trees.append("\n".join(["```{toctree}", ":hidden:", f":caption: {heading}", "", *pages, "```"]))
    return "\n\n".join(trees)


def add_navigation(_app: Sphinx, page: str, source: list[str]) -> None:
    if page in INDEXES:
        source[0] += f"\n\n{toctrees(source[0])}\n"


def write_start_page(app: Sphinx, _error: Exception | None) -> None:
    Path(app.outdir, "index.html").write_text(START_PAGE)


def setup(app: Sphinx) -> dict[str, bool]:
    app.connect("source-read", add_navigation)
    app.connect("build-finished", write_start_page)
    return {"parallel_read_safe": True}
