"""A stored ledger of an earlier release, and the commands of `fleet ctl` that upgrade it and roll it back."""

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import inspect

from fleet.cli.app import run
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from tests.compat import baseline_files, sql_script
from tests.provision import MARIADB_DUMP, required
from tests.support.api.served import Ended

LAST_FORMAT = "r0035"
# As any release writes it.
OLD_EVENT = Sql("""
    INSERT INTO events (object_type, object_id, at, message, payload)
    VALUES ('cluster', 'cluster', {now}, :message, '{{}}')
""")


def use_dump_programs(monkeypatch: pytest.MonkeyPatch) -> None:
    program = required(MARIADB_DUMP)
    for name, value in program.environment().items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("PATH", str(program.path.parent), prepend=os.pathsep)


def interrupt(*_arguments: object, **_options: object) -> None:
    raise KeyboardInterrupt


class UpgradeSite:
    def __init__(self, db: Database, folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.db = db
        self.folder = folder
        self.backups = folder / "backups"
        self._capsys = capsys

    def load(self, ledger_format: str = LAST_FORMAT) -> None:
        backend = "sqlite" if self.db.is_sqlite else "mariadb"
        script = baseline_files.read(baseline_files.BASELINES / f"{ledger_format}-{backend}.sql")
        sql_script.load(os.environ["FLEET_DATABASE_URL"], script)

    def ctl(self, *words: object, as_json: bool = True) -> Ended:
        self._capsys.readouterr()
        code = run([*(["--json"] if as_json else []), "ctl", *map(str, words)])
        self.db.close()
        return Ended(code, *self._capsys.readouterr())

    def succeeds(self, *words: object) -> Any:
        ended = self.ctl(*words)
        assert ended.code == 0, ended
        return ended.json

    def upgrade(self) -> str:
        return str(self.succeeds("upgrade-ledger", self.backups)["archive"])

    def roll_back(self, archive: str) -> Any:
        return self.succeeds("roll-back-ledger", archive, "--daemons-stopped")

    def write_event(self, message: str = "something happened") -> None:
        self.db.unit(lambda conn: OLD_EVENT.run(conn, message=message))

    def contents(self) -> dict[str, list[str]]:
        """Return all rows, apart from the record of the upgrade and Galera's writer."""
        with self.db.read() as conn:
            tables = set(inspect(conn).get_table_names()) - {"upgrades", "writer_slots"}
            selected = {table: conn.exec_driver_sql(f"SELECT * FROM {table}").mappings().all() for table in tables}
        return {table: sorted(map(repr, rows)) for table, rows in selected.items()}


@contextmanager
def upgrade_site(
    url: str, folder: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Iterator[UpgradeSite]:
    (folder / "admin.key").write_text("secret")
    monkeypatch.setenv("FLEET_DATABASE_URL", url)
    monkeypatch.setenv("FLEET_ADMIN_KEY_FILE", str(folder / "admin.key"))
    monkeypatch.setenv("FLEET_SNAPSHOTS_PATH", str(folder / "snapshots"))
    with closing(Database(url, pool_size=2)) as db:
        if not db.is_sqlite:
            use_dump_programs(monkeypatch)
        yield UpgradeSite(db, folder, capsys)
