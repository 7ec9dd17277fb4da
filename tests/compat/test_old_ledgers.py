"""The current code works on ledgers written by earlier releases."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import inspect

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.checks.verify import verify
from fleet.ledger.db.database import Database
from fleet.ledger.db.migrate import migrate, run_alembic
from fleet.ledger.records import leases
from fleet.queue.connection import connect
from fleet.queue.jobs import WakeUps
from fleet.services.base.wake import sweep_once
from fleet.services.explaining.decisions import replay_last
from fleet.services.monitoring import verification
from tests.compat.api_responses import api, login
from tests.compat.packed_files import unpack
from tests.compat.sql_script import load
from tests.e2e.served import clean_environment
from tests.servers import wait_until
from tests.support.fleet_setup import execute, rows

BASELINES = Path(__file__).parent / "baselines"
SCRIPTS = sorted(BASELINES.glob("*.sql"))
OF_FIRST_RELEASE = [script for script in SCRIPTS if script.stem.startswith("r0009")]
OF_LATER_RELEASES = [script for script in SCRIPTS if script not in OF_FIRST_RELEASE]
WORKER_SECONDS_MAX = 120
CHANGED = {
    r"/instances/\S+/why sentences": "reworded; the verdict and the facts are compared",
    r"/decisions/\S+ record remedies \d+ text": "reworded; the change and its result are compared",
    r"/admin/config/\w+ meaning": "the help text was reworded",
    "/admin/config items": "has more keys; each old one is asked for by itself",
}
"""Patterns of responses that changed on purpose, such as bug fixes, each with its reason."""
OPEN_WORK = """
    SELECT kind FROM operations JOIN nodes ON nodes.id = node_id WHERE finished_at IS NULL AND backend = 'simulated'
        AND nodes.state <> 'missing'
    UNION ALL SELECT kind FROM tasks WHERE finished_at IS NULL
    UNION ALL SELECT name FROM instances WHERE state = 'creating' AND node_id IS NULL
"""
MOVED = (
    "to-prepare",
    "to-copy",
    "unreported-copy",
    "to-settle",
    "to-clean",
    "growing",
    "drained",
    "rebuilt",
    "restarted",
)
ENDS = {
    **{name: ("running", f"{name}-to") for name in MOVED},
    "drained-later": ("running", "drained-to"),
    "cancelled-copy": ("running", "cancelled-copy-from"),
    "lost": ("lost", "lost-from"),
    "pending": ("running", "full"),
    "waiting": ("running", "sim-a"),
    "interrupted": ("running", "sim-b"),
    "asleep": ("sleeping", "sim-sleepy"),
    "falling-asleep": ("sleeping", "sim-sleepy"),
}
"""The state and node of the instances of build_baseline.py, once their open work has ended."""
ENDS_WITH_SNAPSHOTS = {
    "restored": ("running", "restored-to"),
    "to-snapshot": ("running", "keeper"),
    "to-restore": ("stopped", "keeper"),
    "waiting-for-snapshot": ("running", "keeper"),
}


@dataclass(frozen=True)
class Ledger:
    """A migrated ledger of an earlier release, with that release's responses."""

    url: str
    database: Database
    at_us: int
    secrets: dict[str, str]
    domains: dict[str, Any]  # the files of the simulated nodes, by name
    snapshot_store: dict[str, str]  # its packed files; empty before 0.2.0
    answers: dict[str, Any]


@pytest.fixture(params=SCRIPTS, ids=lambda path: path.stem)
def ledger(request: pytest.FixtureRequest) -> Iterator[Ledger]:
    script: Path = request.param
    url = request.getfixturevalue(f"{script.stem.rpartition('-')[2]}_url")
    load(url, script.read_text())
    kept = json.loads(script.with_suffix(".json").read_text())
    with closing(Database(url)) as database:
        migrate(database)
        yield Ledger(
            url=url,
            database=database,
            at_us=kept["at_us"],
            secrets=kept["secrets"],
            domains=kept.get("domains", {}),
            snapshot_store=kept.get("snapshot_store", {}),
            answers={path: answer for path, answer in kept.items() if path.startswith("/")},
        )


def differences(old: Any, new: Any, at: str) -> Iterator[str]:
    """Compare two responses, ignoring new fields and new routes."""
    if any(re.fullmatch(pattern, at) for pattern in CHANGED):
        return
    if at == "/auth/permissions routes":
        yield from (f"{at}: {route} is gone" for route in old if route not in new)
    elif re.fullmatch(r"/placements/survival items \d+", at):
        yield from differences_of_loss(old, new, at)
    elif isinstance(old, dict) and isinstance(new, dict):
        for key, value in old.items():
            yield from differences(value, new.get(key, "nothing"), f"{at} {key}")
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for place, (one, other) in enumerate(zip(old, new, strict=True)):
            yield from differences(one, other, f"{at} {place}")
    elif old != new:
        yield f"{at}: {old!r} became {new!r}"


def differences_of_loss(old: dict[str, Any], new: dict[str, Any], at: str) -> Iterator[str]:
    """Today's planner may choose other nodes, but must not strand more. It also lists instances that are arriving."""
    planned = {restart["instance"]: restart for restart in new["instances"]}
    known = [planned.get(restart["instance"], {}) for restart in old["instances"]]
    restarts = [
        restart | {name: today.get(name) for name in ("to", "why")}
        for restart, today in zip(old["instances"], known, strict=True)
    ]
    yield from differences(restarts, known, f"{at} instances")
    for name in ("loss", "nodes"):
        yield from differences(old[name], new[name], f"{at} {name}")
    stranded = sum(restart.get("to") is None for restart in known)
    if stranded > old["stranded"] or new["stranded"] < stranded or new["local_disks"] < old["local_disks"]:
        yield f"{at}: {old} became {new}"


@pytest.mark.system
def test_responses_match_old_release(ledger: Ledger) -> None:
    # Before 0.2.0, the API verified the ledger on each request. Today's reports the reconciler's verification.
    if "verified_at" not in ledger.answers["/admin/resources"]["drift"]:
        verification.store_if_due(ledger.database, leases.acquire(ledger.database, "test", "test", 600), 0)
    with api(ledger.url, ledger.at_us, ledger.secrets["system"]) as client:
        found = [
            line for path, old in ledger.answers.items() for line in differences(old, client.get(path).json(), path)
        ]

    assert not found, "\n".join(found)


def test_old_keys_log_in(ledger: Ledger) -> None:
    with api(ledger.url, ledger.at_us, ledger.secrets["system"]) as client:
        answers = {
            name: login(client, "tenant", secret).status_code
            for name, secret in ledger.secrets.items()
            if name.startswith("tenant")
        }
        node = client.get("/operations", headers={"Authorization": f"Bearer {ledger.secrets['node sim-a']}"})

    assert answers.pop("tenant expired") == 401
    assert answers.keys() >= {"tenant plain", "tenant rotated", "tenant before rotation"}
    assert answers == dict.fromkeys(answers, 200)
    assert {operation["node"] for operation in node.json()["items"]} == {"sim-a"}


def test_old_decisions_replay(ledger: Ledger) -> None:
    replayed = replay_last(ledger.database, 1000)

    assert replayed.differing == {}
    assert (replayed.same, replayed.not_kept) == (len(ledger.answers["/decisions"]["items"]), 0)


@pytest.mark.system
@pytest.mark.parametrize("ledger", OF_FIRST_RELEASE, indirect=True, ids=lambda path: path.stem)
def test_queued_and_interrupted_operations_complete(ledger: Ledger, redis_url: str, tmp_path: Path) -> None:
    config = tmp_path / "config"
    config.write_text(f"DATABASE_URL={ledger.url}\nREDIS_URL={redis_url}\nINSTANCES_PATH={tmp_path}\n")
    sweep_once(ledger.database, WakeUps(connect(redis_url)))
    worker = [sys.executable, "-m", "daemons.worker", "--config", str(config), "--all-simulated", "--once"]
    subprocess.run(worker, env=clean_environment(), timeout=WORKER_SECONDS_MAX, check=True)

    with api(ledger.url, now_us(ledger.database), ledger.secrets["system"]) as client:
        states = {one["name"]: one["state"] for one in client.get("/instances").json()["items"]}
    assert {states.get(name) for name in ("waiting", "interrupted", "forked")} == {"running"}
    assert "deleting" not in states
    assert verify(ledger.database).differences == ()


def bring_to_present(ledger: Ledger) -> None:
    """Shift all stored times as if the release had stopped just now. Otherwise every deadline has passed."""
    elapsed_us = now_us(ledger.database) - ledger.at_us
    schema = inspect(ledger.database.engine)
    for table in schema.get_table_names():
        for column in schema.get_columns(table):
            name = column["name"]
            if name.endswith("_at") and not column.get("computed"):
                execute(ledger.database, f"UPDATE {table} SET {name} = {name} + {elapsed_us} WHERE {name} > 0")


def finish_open_work(ledger: Ledger, redis_url: str, folder: Path) -> None:
    """Run a reconciler and a worker on the release's domains until nothing is open."""
    (folder / "simulated-domains").mkdir()
    for name, content in ledger.domains.items():
        (folder / "simulated-domains" / name).write_text(json.dumps(content))
    unpack(ledger.snapshot_store, folder / "snapshots")
    config = folder / "config"
    config.write_text(
        f"DATABASE_URL={ledger.url}\nREDIS_URL={redis_url}\nINSTANCES_PATH={folder}\n"
        f"SNAPSHOTS_PATH={folder}/snapshots\nSNAPSHOTS_RESERVATION_GB=0\n"
    )
    with ExitStack() as stack:
        for daemon, *options in (("reconciler",), ("worker", "--all-simulated")):
            command = [sys.executable, "-m", f"daemons.{daemon}", "--config", str(config), *options]
            process = stack.enter_context(subprocess.Popen(command, env=clean_environment()))
            stack.callback(process.terminate)
        stack.callback(lambda: print("open:", rows(ledger.database, OPEN_WORK)))
        wait_until(lambda: not rows(ledger.database, OPEN_WORK), seconds=WORKER_SECONDS_MAX, what="all work has ended")


@pytest.mark.system
@pytest.mark.parametrize("ledger", OF_LATER_RELEASES, indirect=True, ids=lambda path: path.stem)
def test_open_operations_and_tasks_complete(ledger: Ledger, redis_url: str, tmp_path: Path) -> None:
    was_open = {row["uuid"] for row in rows(ledger.database, "SELECT uuid FROM operations WHERE finished_at IS NULL")}
    bring_to_present(ledger)

    finish_open_work(ledger, redis_url, tmp_path)

    with api(ledger.url, now_us(ledger.database), ledger.secrets["system"]) as client:
        instances = {instance["name"]: instance for instance in client.get("/instances").json()["items"]}
        operations = [client.get(f"/operations/{uuid}").json() for uuid in was_open]
        assert {task["state"] for task in client.get("/tasks").json()["items"]} == {"done"}
        assert {snapshot["state"] for snapshot in client.get("/snapshots").json()["items"]} <= {"ready"}
    undone = [(op["instance_uuid"], op["state"]) for op in operations if op["finished_at"] and op["state"] != "done"]
    assert undone == [(instances["cancelled-copy"]["uuid"], "cancelled")]
    ends = ENDS | ENDS_WITH_SNAPSHOTS if ledger.snapshot_store else ENDS
    for name, (state, node) in ends.items():
        instance = instances[name]
        assert (name, instance["state"], instance["node"]) == (name, state, node)
        assert disks_gb(instance, tmp_path) == {node: instance["disk_gb"]}
    assert instances["growing"]["disk_gb"] == 100
    assert instances["web-1"]["memory_mb"] == 1024
    assert instances["forked"]["state"] == "running"
    assert instances.keys().isdisjoint({"deleting", "occupant"})
    assert rows(ledger.database, "SELECT * FROM charges WHERE role = 'incoming'") == []
    assert verify(ledger.database).differences == ()


def disks_gb(instance: dict[str, Any], folder: Path) -> dict[str, int]:
    """The instance's disk on each node that has its domain. An evacuated node keeps its own until it returns."""
    return {
        file.stem: domain["disk_gb"]
        for file in folder.glob("simulated-domains/*.json")
        if file.stem not in {"rebuilt-from", "restarted-from", "restored-from"}
        for domain in json.loads(file.read_text())["domains"]
        if domain["uuid"] == instance["uuid"]
    }


def test_each_revision_keeps_all_rows(ledger_url: str) -> None:
    later_data = {
        "r0010": """UPDATE instances SET guest = '{"addresses": ["192.0.2.7"]}', image_id = uuid""",
        "r0011": "INSERT INTO storages (name, used_disk_gb, updated_at) VALUES ('nfs', 7, 1)",
    }
    with closing(Database(ledger_url)) as db:
        load(ledger_url, (BASELINES / f"r0009-{'sqlite' if db.is_sqlite else 'mariadb'}.sql").read_text())
        for revision in (*later_data, "head"):
            tables = set(inspect(db.engine).get_table_names()) - {"alembic_version"}
            before = {table: rows(db, f"SELECT * FROM {table}") for table in tables}
            run_alembic(db, "upgrade", revision)
            for table, old in before.items():
                assert not list(differences(old, rows(db, f"SELECT * FROM {table}"), table))
            with db.engine.begin() as conn:
                conn.exec_driver_sql(later_data.get(revision, "SELECT 1"))
