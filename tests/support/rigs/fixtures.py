"""The fixtures for a `Rig` and its APIs."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from sqlalchemy import make_url

from fleet.ledger.db.schema import metadata
from tests.servers import MariaDBServer
from tests.support.rigs.api_load import StartApi, apis_of
from tests.support.rigs.rig import Rig


@pytest.fixture
def reset_ledger_url(mariadb: MariaDBServer, mariadb_ledger_url: str) -> str:
    """An emptied ledger whose ids start at 1 again. New tables would cost more than most tests."""
    with mariadb.connect(make_url(mariadb_ledger_url).database) as connection, connection.cursor() as cursor:
        for table in metadata.tables.values():
            if table.autoincrement_column is not None:
                cursor.execute(f"ALTER TABLE {table.name} AUTO_INCREMENT = 1")
    return mariadb_ledger_url


@pytest.fixture
def rig(tmp_path: Path, reset_ledger_url: str, redis_url: str) -> Iterator[Rig]:
    made = Rig(tmp_path, reset_ledger_url, redis_url)
    yield made
    made.close()


@pytest.fixture
def start_api(rig: Rig) -> Iterator[StartApi]:
    with apis_of(rig) as start:
        yield start
