"""Turns the manual that is installed with the release into web pages, so that reading it needs no internet."""

import html
import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

import fleet

if TYPE_CHECKING:
    from markdown_it.token import Token

IN_WHEEL: Final = Path(fleet.__file__).parent / "manual"
IN_CHECKOUT: Final = Path(fleet.__file__).parents[2] / "docs"
INDEX: Final = "README.md"
MEDIA_TYPES: Final = {".md": "text/html", ".png": "image/png"}
TEMPLATE: Final = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title} · fleet</title>
<link rel="icon" href="/icon.svg" type="image/svg+xml">
<link rel="stylesheet" href="/style.css">
<link rel="stylesheet" href="/manual.css">
<main>
<nav class="row"><a href="/manual/">Manual of fleet {version}</a><a class="end" href="/">Web console</a></nav>
{body}
</main>
</html>
"""


@cache
def files() -> Mapping[str, Path]:
    """Return the pages and pictures by their relative paths. A request can name only these."""
    root = IN_WHEEL if IN_WHEEL.is_dir() else IN_CHECKOUT
    return {file.relative_to(root).as_posix(): file for file in root.rglob("*") if file.suffix in MEDIA_TYPES}


@cache
def content(name: str) -> bytes:
    file = files()[name]
    return render(name, file.read_text("utf-8")).encode() if file.suffix == ".md" else file.read_bytes()


def render(name: str, markdown: str) -> str:
    from markdown_it import MarkdownIt  # noqa: PLC0415  # the API starts sooner without it

    parser = MarkdownIt("commonmark").enable("table")
    tokens = parser.parse(markdown)
    titles = []
    for opening, text in _headings(tokens):
        opening.attrSet("id", re.sub(r"[^\w -]", "", text.lower()).replace(" ", "-"))  # as GitHub derives it
        titles.append(text)
    for token in tokens:
        for child in token.children or ():
            if child.type == "link_open" and not _leads_somewhere(name, str(child.attrs["href"])):
                del child.attrs["href"]
    body = parser.renderer.render(tokens, parser.options, {})
    return TEMPLATE.format(title=html.escape(titles[0] if titles else name), version=fleet.__version__, body=body)


def _headings(tokens: Sequence["Token"]) -> Iterator[tuple["Token", str]]:
    for position, token in enumerate(tokens):
        if token.type == "heading_open":
            yield token, "".join(child.content for child in tokens[position + 1].children or ())


def _leads_somewhere(page: str, target: str) -> bool:
    """The manual also links to files of the repository, which are not installed."""
    url = urlsplit(target)
    if url.scheme or not url.path:
        return True
    return posixpath.normpath(posixpath.join(posixpath.dirname(page), url.path)) in files()
