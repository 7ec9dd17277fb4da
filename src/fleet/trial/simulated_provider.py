"""An example `SPAWN_COMMAND` that adds a simulated node: `python -m fleet.trial.simulated_provider FILE`.

FILE is the file of `sf-resources --simulated FILE`, which notices new entries. `sf-worker --all-simulated` serves them.
"""

import argparse
import fcntl
import json
import os
import sys
from collections.abc import Mapping
from contextlib import closing, redirect_stdout
from pathlib import Path
from typing import Any, Final

import yaml

from fleet.config import load_settings
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_names, node_registry
from fleet.measure.simulated_node import SimulatedNode
from fleet.model.access.actor import PROVIDER

# A provider owns the catalogue and the budget.
NAMES: Final = tuple(f"spawned-{number:02d}" for number in range(1, 21))
MACHINE: Final = {"cpu_threads": 64, "memory_mb": 256 * 1024, "disk_gb": 2000}
LARGEST_INSTANCE: Final = {"cpus": 64, "memory_mb": 254 * 1024, "disk_gb": 1980}  # the machine less its reservations


def entries(file: Path) -> list[dict[str, Any]]:
    content = yaml.safe_load(file.read_text(encoding="utf-8")) if file.exists() else None
    return list(content["nodes"] if isinstance(content, dict) else content or ())


def add_node(db: Database, file: Path, need: Mapping[str, Any]) -> str:
    if any(need[name] > most for name, most in LARGEST_INSTANCE.items()):
        sys.exit(f"no machine is large enough; the largest instance is {LARGEST_INSTANCE}")
    taken = node_names.ids(db)
    name = next((name for name in NAMES if name not in taken), None)
    if name is None:
        sys.exit(f"the budget of {len(NAMES)} nodes is used up")
    entry = {"name": name, "arch": need["arch"], "sleepy_pool": need["pool"] == "sleepy", **MACHINE}
    entry["labels"] = {"kind": "simulated"}
    declared = SimulatedNode.model_validate(entry).registration()
    node_registry.register(db, node_registry.NodeIn(name=declared.pop("name"), declared=declared), by=PROVIDER)
    temporary = file.with_suffix(".new")
    temporary.write_text(yaml.safe_dump({"nodes": [*(old for old in entries(file) if old["name"] != name), entry]}))
    temporary.replace(file)
    return name


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=Path)
    parser.add_argument("--config", type=Path, help="the file with DATABASE_URL")
    given = parser.parse_args()
    url = load_settings(given.config, os.environ).database_url
    if not url:
        parser.error("DATABASE_URL is not set; name the reconciler's configuration file with --config")
    fcntl.flock(os.open(given.file.parent, os.O_RDONLY), fcntl.LOCK_EX)  # two pools may ask at the same time
    with closing(Database(url)) as db, redirect_stdout(sys.stderr):
        name = add_node(db, given.file, json.load(sys.stdin))
    print(name)


if __name__ == "__main__":
    main()
