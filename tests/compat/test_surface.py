"""Public names may be hidden or deprecated, but never removed."""

import json
from pathlib import Path

import pytest

from tests.compat import baseline_files
from tests.compat.surface import REQUIRED, surface

SURFACES = baseline_files.matching("*-surface.json")


@pytest.fixture(scope="module")
def new() -> dict[str, list[str]]:
    return surface()


@pytest.mark.parametrize("path", SURFACES, ids=lambda path: path.stem)
def test_old_names_exist_and_no_required_input_was_added(path: Path, new: dict[str, list[str]]) -> None:
    old = json.loads(baseline_files.read(path))
    callable_then = {*old["routes"], *old["commands"]}

    gone = [f"{kind}: {name}" for kind in old if kind != REQUIRED for name in sorted({*old[kind]} - {*new[kind]})]
    demanded = [
        name for name in new[REQUIRED] if name not in old[REQUIRED] and name.rpartition(" ")[0] in callable_then
    ]

    assert not gone, "\n".join(gone)
    assert not demanded, "\n".join(demanded)
