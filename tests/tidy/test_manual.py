"""The manual has an index, its links lead somewhere, and it calls releases by their names."""

import os
import re
from collections.abc import Callable
from itertools import combinations
from pathlib import Path

import pytest

import fleet
from fleet.release import LEDGER_FORMAT
from tests.tidy.tree import ROOT, files, refuse, text_of

INDEX = Path("docs/README.md")
UPGRADE_PAGE = Path("docs/operator/upgrade.md")
BENCHMARKS_PAGE = Path("docs/benchmarks.md")
BENCHMARKS_WORDS_MAX = 2500
RELEASE_TABLE = "\n## Releases and ledger formats\n"
CODE_BLOCK = re.compile(r"(?ms)^ *```.*?^ *```")
HEADING = re.compile(r"(?m)^#+ (.+)$")
LINK = re.compile(r"\]\((?![a-z]+:)([^)#\s]*)(?:#([^)\s]+))?\)")
MENTION = re.compile(r"\b(docs/(?:tutorials|operator|explanation|reference|development|adr)/[\w/-]+\.md)(?:#([\w-]+))?")
# Seven or eight hex digits, with a letter and a digit among them, that are no part of a uuid and no key type.
COMMIT = re.compile(r"(?<![\w-])(?!ed25519)(?=\d*[a-f])(?=[a-f]*\d)[0-9a-f]{7,8}(?![\w-])")
STORED_MARK = re.compile(r"(?<![\w.])stored\(([rv]?\d[^)]*)\)")  # no call of a function of that name
FILLER_WORDS = {"a", "an", "and", "of", "the"}
WORD_ENDING = re.compile(r"(e|es|s|ing|ion)$")


def pages() -> list[Path]:
    return [path for path in files() if path.suffix == ".md"]


def manual_pages() -> list[Path]:
    return [page for page in pages() if page.is_relative_to("docs") and not page.is_relative_to("docs/adr")]


def prose_of(page: Path) -> str:
    return CODE_BLOCK.sub("", text_of(page))


def anchors_of(page: Path) -> set[str]:
    """As GitHub derives them from the headings."""
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in HEADING.findall(prose_of(page))}


def links_of(page: Path) -> list[tuple[Path, str]]:
    """The file and the anchor of each link into the repository."""
    return [
        (Path(os.path.normpath(page.parent / target)) if target else page, anchor)
        for target, anchor in LINK.findall(prose_of(page))
    ]


def exists(target: Path, anchor: str) -> bool:
    return anchor in anchors_of(target) if anchor else (ROOT / target).exists()


def file_name_of(page: Path) -> str:
    return page.stem


def title_of(page: Path) -> str:
    return text_of(page).partition("\n")[0]


def stems_of(name: str) -> set[str]:
    """`Drain and rebalance` and `Drains and rebalances` have the same, as do `evacuate` and `evacuation`."""
    words = set(re.findall(r"[a-z]+", name.lower())) - FILLER_WORDS
    return {WORD_ENDING.sub("", word) for word in words}


def test_every_page_is_in_the_index() -> None:
    listed = {target for target, _ in links_of(INDEX)}

    refuse(f"{INDEX}: {page} is missing" for page in manual_pages() if page not in {INDEX, *listed})


@pytest.mark.parametrize("name_of", [file_name_of, title_of])
def test_no_two_pages_have_nearly_the_same_name(name_of: Callable[[Path], str]) -> None:
    stems = {page: stems_of(name_of(page)) for page in manual_pages()}

    refuse(
        f"{first} and {second}: name the guide by its task, or merge the two"
        for first, second in combinations(stems, 2)
        if stems[first] == stems[second]
    )


def test_links_lead_to_files_and_headings() -> None:
    refuse(
        f"{page}: {target} {anchor}"
        for page in pages()
        for target, anchor in links_of(page)
        if not exists(target, anchor)
    )


def test_pages_that_code_and_alerts_name_exist() -> None:
    refuse(
        f"{path}: {target} {anchor}"
        for path in files()
        for target, anchor in MENTION.findall(text_of(path))
        if not exists(Path(target), anchor) and not target.endswith("/NAME.md")
    )


def test_benchmarks_page_stays_short() -> None:
    words = text_of(BENCHMARKS_PAGE).split()  # as `wc -w` counts them

    assert len(words) <= BENCHMARKS_WORDS_MAX, "keep what a user chooses or sizes by; `./dev bench` prints the rest"


def test_only_the_table_of_releases_names_commits() -> None:
    prose = {page: prose_of(page) for page in pages() if page.parts[0] != "tests"}
    prose[UPGRADE_PAGE], table = prose[UPGRADE_PAGE].split(RELEASE_TABLE)

    assert COMMIT.search(table)
    refuse(f"{page}: {commit}" for page, text in prose.items() for commit in COMMIT.findall(text))


def test_stored_marks_name_a_release() -> None:
    _, table = text_of(UPGRADE_PAGE).split(RELEASE_TABLE)
    releases = re.findall(r"(?m)^\| (\d\S+) \|", table)
    sources = [path for path in files() if path.parts[0] in {"src", "daemons", "deploy"}]
    marks = [(path, named) for path in sources for named in STORED_MARK.findall(text_of(path))]

    assert marks
    refuse(f"{path}: stored({named}) must name one of {releases}" for path, named in marks if named not in releases)


def test_each_version_has_a_ledger_format_of_its_own() -> None:
    """Only the format keeps a control host that has missed an upgrade away from the ledger."""
    _, table = text_of(UPGRADE_PAGE).split(RELEASE_TABLE)
    formats = dict(re.findall(r"(?m)^\| (\d\S+) \|.*\| (r\d+) \|$", table))

    assert formats[fleet.__version__] == LEDGER_FORMAT
    assert len(set(formats.values())) == len(formats)


def test_no_code_is_marked_as_serving_an_earlier_release() -> None:
    refuse(
        f"{path}: delete the code, or mark it `stored` if it reads what users have stored"
        for path in files()
        if re.search(r"\bcompat\(", text_of(path))
    )


def test_changelog_has_the_version() -> None:
    assert f"\n## {fleet.__version__}\n" in text_of(Path("CHANGELOG.md"))
