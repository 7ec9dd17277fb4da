"""The table `extended.toml`: the system tests that `.ci/run` leaves to `./dev test --extended`."""

import tomllib
from pathlib import Path

TABLE = Path(__file__).with_name("extended.toml")


def nearest_tests(text: str) -> dict[str, str]:
    """Map each listed test to the nearest one that `.ci/run` runs. Both are node ids of pytest."""
    nearest = {}
    for file, entries in tomllib.loads(text).items():
        for entry in entries:
            nearest_file = entry.get("nearest_file", file)
            nearest[f"tests/{file}::{entry['test']}"] = f"tests/{nearest_file}::{entry['nearest']}"
    return nearest


def names_of(node_id: str) -> set[str]:
    """The table can name a case, or the test with all its cases."""
    return {node_id, node_id.partition("[")[0]}


NEAREST = nearest_tests(TABLE.read_text(encoding="utf-8"))
