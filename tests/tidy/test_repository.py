"""The repository is complete and machine-independent."""

import os
import re
import stat
import tempfile
import tomllib
from pathlib import Path

from tests.tidy.tree import ROOT, files, refuse, text_of

ADR = re.compile(r"docs/adr/(\d{4})-[a-z0-9-]+\.md")
HOME_PATH = re.compile(r"/(?:home|Users)/[a-z][a-z0-9_-]*/")
# Standard folders are not machine-specific.
USUAL_FOLDERS = {Path(name) for name in ("/", "/home", "/opt", "/root", "/srv", "/tmp", "/usr/src", "/var/tmp")}
# In pieces, or this file would break its own rule.
REGISTRY_HOSTS = tuple(
    ".".join(parts)
    for parts in (
        ("pypi", "org"),
        ("pythonhosted", "org"),
        ("deb", "debian", "org"),
        ("security", "debian", "org"),
        ("archive", "ubuntu", "com"),
        ("registry", "npmjs", "org"),
        ("galaxy", "ansible", "com"),
        ("docker", "io"),
        ("ghcr", "io"),
        ("quay", "io"),
    )
)


def test_no_file_contains_machine_specific_path() -> None:
    places = re.compile("|".join(rf"(?<!\w){re.escape(str(place))}\b" for place in own_places()) or "(?!)")
    refuse(
        f"{path}: {place}"
        for path in files()
        for text in [text_of(path)]
        for place in [*places.findall(text), *HOME_PATH.findall(text)]
    )


def own_places() -> list[Path]:
    """The repository path and its parent, excluding standard folders."""
    usual = {*USUAL_FOLDERS, Path(tempfile.gettempdir()).resolve()}
    return [
        place for place in (ROOT, ROOT.parent) if place not in usual and len(place.parts) > 1 and _is_distinctive(place)
    ]


def _is_distinctive(place: Path) -> bool:
    """Short paths such as /app or /src also match the end of many relative paths."""
    return len(place.parts) > 2 or place == ROOT.parent


def test_no_file_names_package_registry() -> None:
    refuse(f"{path}: {host}" for path in files() for host in REGISTRY_HOSTS if host in text_of(path))


def test_decision_record_numbers_are_unique() -> None:
    records = [path for path in files() if path.parts[:2] == ("docs", "adr") and path.name != "README.md"]
    matches = {path: ADR.fullmatch(path.as_posix()) for path in records}
    numbers = [match[1] for match in matches.values() if match]

    refuse(f"{path}: not named NNNN-what-was-decided.md" for path, match in matches.items() if match is None)
    refuse(
        f"docs/adr: {number} is used twice" for number in {number for number in numbers if numbers.count(number) > 1}
    )


def test_decision_records_are_named_after_their_titles() -> None:
    expected = {path: file_name_for(text_of(path).partition("\n")[0]) for path in files() if ADR.fullmatch(str(path))}

    refuse(f"{path}: its title asks for {name}" for path, name in expected.items() if path.name != name)


def file_name_for(heading: str) -> str:
    """`# 18. Services write through plans` is in `0018-services-write-through-plans.md`."""
    number, *words = re.findall(r"[a-z0-9]+", heading.lower().replace("'", ""))
    return "-".join([number.zfill(4), *words]) + ".md"


def test_decision_records_are_in_their_index() -> None:
    index = text_of(Path("docs/adr/README.md"))
    records = [path for path in files() if ADR.fullmatch(path.as_posix())]

    refuse(f"docs/adr/README.md: {path.name} is missing" for path in records if f"({path.name})" not in index)


def test_readme_has_quick_start() -> None:
    assert "./dev demo" in text_of(Path("README.md"))
    assert "./dev test" in text_of(Path("README.md"))


def test_scripts_are_executable() -> None:
    for name in ("dev", ".ci/run"):
        mode = (ROOT / name).stat().st_mode

        assert mode & stat.S_IXUSR, name
        assert os.access(ROOT / name, os.X_OK), name
        assert text_of(Path(name)).startswith("#!/usr/bin/env "), name


def test_every_daemon_has_its_command() -> None:
    scripts = tomllib.loads(text_of(Path("pyproject.toml")))["project"]["scripts"]
    daemons = [path.stem for path in files() if path.parent == Path("daemons") and path.stem != "__init__"]

    assert {name: target for name, target in scripts.items() if target.startswith("daemons.")} == {
        f"sf-{name}": f"daemons.{name}:main" for name in daemons
    }
