"""Tests can be found by their subject, and moved without breaking others."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.numbered import proof_of
from tests.selection import MARK
from tests.tidy.tree import ROOT, python_files, refuse, text_of

BY_SUBJECT = (Path("tests/e2e"), Path("tests/support"))
FAULTS = Path("tests/faults")
MIRRORED = {
    "tests/unit": ("src/fleet", "."),  # the top level has `daemons` and `tools`
    "tests/hypervisor": ("src/fleet/hypervisor", "src/fleet"),
    "tests/ledger": ("src/fleet/ledger", "src/fleet"),
    "tests/services": ("src/fleet/services",),
}
MAY_NAME_TEST_FILE = re.compile(r"(?<!def )\btest_")  # spares parsing the other files
NUMBERED = re.compile(r"test_(?:[a-z]+_)?[bv]\d+_")


def imported_names(path: Path) -> Iterator[str]:
    for node in ast.walk(ast.parse(text_of(path))):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


def test_nothing_imports_a_test_file() -> None:
    refuse(
        f"{path}: imports {name}; move what is shared to a module whose name does not start with test_"
        for path in python_files()
        if path.is_relative_to("tests") and MAY_NAME_TEST_FILE.search(text_of(path))
        for name in imported_names(path)
        if ".test_" in name
    )


def test_only_test_files_give_the_system_mark() -> None:
    refuse(
        f"{path}: move the mark into the test file; --system imports only the files that name it"
        for path in python_files()
        if not path.name.startswith("test_") and "system" in MARK.findall(text_of(path))
    )


def test_e2e_and_support_files_are_in_a_subject_folder() -> None:
    refuse(
        f"{path}: move it into the sub-folder of its subject"
        for path in python_files()
        if path.parent in BY_SUBJECT and path.name != "conftest.py"
    )


def is_package(folder: Path) -> bool:
    """Whether the relative path `folder` names a package of the source, or `daemons`."""
    return folder == Path("daemons") or (folder != Path() and (ROOT / "src/fleet" / folder).is_dir())


def test_fault_tests_are_in_a_folder_of_the_source() -> None:
    refuse(
        f"{path}: move it into a sub-folder that is named after its package"
        for path in python_files()
        if path.is_relative_to(FAULTS) and path.name.startswith("test_")
        if not is_package(path.parent.relative_to(FAULTS))
    )


def test_tests_of_services_have_one_home() -> None:
    refuse(
        f"{path}: move it to tests/services"
        for path in python_files()
        if path.is_relative_to("tests/unit/services") or path.is_relative_to("tests/ledger/services")
    )


def has_subject(test_file: Path, source: Path) -> bool:
    """Whether the relative path `test_file` names a module or a package under `source`."""
    package = source / test_file.parent
    if not package.is_dir():
        return False
    subjects = {module.stem for module in package.glob("*.py")} | {test_file.parent.name}
    return any(f"{test_file.stem}_".startswith(f"test_{subject}_") for subject in subjects)


def test_tests_mirror_the_source() -> None:
    refuse(
        f"{path}: name it PACKAGE/test_MODULE.py or PACKAGE/test_MODULE_ASPECT.py, after a module in {sources[0]}"
        for folder, sources in MIRRORED.items()
        for path in python_files()
        if path.is_relative_to(folder) and path.name.startswith("test_")
        if not any(has_subject(path.relative_to(folder), ROOT / source) for source in sources)
    )


@pytest.mark.parametrize(
    "test_file", ["test_api_batcher.py", "cli/test_batcher.py", "api/test_batchers.py", "gone/test_gone.py"]
)
def test_misplaced_file_has_no_subject(test_file: str) -> None:
    assert not has_subject(Path(test_file), ROOT / "src/fleet")


def test_only_listed_vectors_have_a_number_in_their_name() -> None:
    refuse(
        f"{path}: {name}: name the behaviour instead of the number"
        for path in python_files()
        for name in re.findall(r"(?m)^def (test_\w+)", text_of(path))
        if NUMBERED.match(name) and proof_of(path, name) is None
    )
