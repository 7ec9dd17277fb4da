"""Imports point one way also inside a package. A cycle fails only when its modules load in a certain order."""

import ast
from graphlib import TopologicalSorter

from tests.tidy.tree import ROOT


def test_no_modules_import_each_other() -> None:
    source = ROOT / "src"
    paths = {".".join(path.relative_to(source).with_suffix("").parts): path for path in source.glob("fleet/**/*.py")}
    imports = TopologicalSorter()
    for name, path in paths.items():
        for statement in ast.parse(path.read_text(encoding="utf-8")).body:
            if isinstance(statement, ast.ImportFrom):
                named = {statement.module, *(f"{statement.module}.{alias.name}" for alias in statement.names)}
                imports.add(name, *named & paths.keys())

    assert set(imports.static_order()) >= {"fleet.api.app", "fleet.model.request"}  # raises CycleError
