"""The current code works on ledgers written by earlier releases."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import inspect

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.checks.verify import verify
from fleet.ledger.db.database import Database
from fleet.ledger.db.migrate import migrate, run_alembic
from fleet.queue.connection import connect
from fleet.queue.jobs import WakeUps
from fleet.services.base.wake import sweep_once
from fleet.services.explaining.decisions import replay_last
from tests.compat.api_responses import api, login
from tests.compat.sql_script import load
from tests.e2e.served import clean_environment
from tests.support.fleet_setup import rows

BASELINES = Path(__file__).parent / "baselines"
WORKER_SECONDS_MAX = 120
CHANGED = {
    r"/instances/\S+/why sentences": "reworded; the verdict and the facts are compared",
    r"/decisions/\S+ record remedies \d+ text": "reworded; the change and its result are compared",
    r"/admin/config/\w+ meaning": "the help text was reworded",
    "/admin/config items": "has more keys; each old one is asked for by itself",
}
"""Patterns of responses that changed on purpose, such as bug fixes, each with its reason."""


@dataclass(frozen=True)
class Ledger:
    """A migrated ledger of an earlier release, with that release's responses."""

    url: str
    database: Database
    at_us: int
    secrets: dict[str, str]
    answers: dict[str, Any]


@pytest.fixture(params=sorted(BASELINES.glob("*.sql")), ids=lambda path: path.stem)
def ledger(request: pytest.FixtureRequest) -> Iterator[Ledger]:
    script: Path = request.param
    url = request.getfixturevalue(f"{script.stem.rpartition('-')[2]}_url")
    load(url, script.read_text())
    kept = json.loads(script.with_suffix(".json").read_text())
    with closing(Database(url)) as database:
        migrate(database)
        yield Ledger(url, database, kept.pop("at_us"), kept.pop("secrets"), kept)


def differences(old: Any, new: Any, at: str) -> Iterator[str]:
    """Compare two responses, ignoring new fields."""
    if any(re.fullmatch(pattern, at) for pattern in CHANGED):
        return
    if isinstance(old, dict) and isinstance(new, dict):
        for key, value in old.items():
            yield from differences(value, new.get(key, "nothing"), f"{at} {key}")
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for place, (one, other) in enumerate(zip(old, new, strict=True)):
            yield from differences(one, other, f"{at} {place}")
    elif old != new:
        yield f"{at}: {old!r} became {new!r}"


@pytest.mark.system
def test_responses_match_old_release(ledger: Ledger) -> None:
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

    assert answers == {
        "tenant plain": 200,
        "tenant rotated": 200,
        "tenant before rotation": 200,
        "tenant expired": 401,
    }
    assert {operation["node"] for operation in node.json()["items"]} == {"sim-a"}


def test_old_decisions_replay(ledger: Ledger) -> None:
    replayed = replay_last(ledger.database, 1000)

    assert replayed.differing == {}
    assert (replayed.same, replayed.not_kept) == (len(ledger.answers["/decisions"]["items"]), 0)


@pytest.mark.system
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
