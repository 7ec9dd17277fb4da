"""What has changed since the upgrade. Its last step stores a checksum of each value that `subjects.py` names."""

import json
import zlib
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.db.schema import metadata
from fleet.ledger.db.statements import Sql, to_json
from fleet.ledger.upgrades import subjects
from fleet.ledger.upgrades.subjects import Difference, Subject

ROWS_PER_CHUNK: Final = 1000

CLEAR = Sql("DELETE FROM upgrade_digests")
STORE = Sql("""
    INSERT INTO upgrade_digests (table_name, chunk, digests) VALUES (:table, :chunk, :digests)
    {or_update} digests = :digests
""")
OF_TABLE = Sql("SELECT digests FROM upgrade_digests WHERE table_name = :table ORDER BY chunk")


class RowDigest(NamedTuple):
    key: str
    names: Sequence[str]
    checksums: Sequence[int]  # of `subjects.compared_columns`


class RowChange(NamedTuple):
    table: str
    key: str
    names: Sequence[str]
    difference: Difference
    columns: Sequence[str] = ()  # that have changed


def store_digests(db: Database) -> None:
    db.unit(CLEAR.run)
    for table, subject in subjects.by_table().items():
        for number, chunk in enumerate(chunks(_present(db, table, subject), ROWS_PER_CHUNK)):
            db.unit(partial(STORE.run, table=table, chunk=number, digests=to_json(chunk)))


def at_upgrade(db: Database, table: str) -> list[RowDigest]:
    return [RowDigest(*row) for chunk in OF_TABLE.scalars(db, table=table) for row in json.loads(chunk)]


def since_upgrade(db: Database) -> Iterator[RowChange]:
    for table, subject in subjects.by_table().items():
        columns = subjects.compared_columns(table, subject)
        earlier = {row.key: row for row in at_upgrade(db, table)}
        for row in _present(db, table, subject):
            before = earlier.pop(row.key, None)
            if before is None:
                yield RowChange(table, row.key, row.names, Difference.ADDED)
            elif before.checksums != row.checksums:
                pairs = zip(columns, before.checksums, row.checksums, strict=True)
                changed = [column for column, old, new in pairs if old != new]
                yield RowChange(table, row.key, row.names, Difference.CHANGED, changed)
        for row in earlier.values():
            yield RowChange(table, row.key, row.names, Difference.REMOVED)


def _present(db: Database, table: str, subject: Subject) -> list[RowDigest]:
    key_columns = metadata.tables[table].primary_key.columns.keys()
    columns = subjects.compared_columns(table, subject)
    digests = []
    with db.read() as conn:
        quoted = ", ".join(map(conn.dialect.identifier_preparer.quote, columns))
        select = f"SELECT {quoted} FROM {table} WHERE {subject.where}"
        # Streamed, because the requests of all instances can be large.
        for row in conn.exec_driver_sql(select, execution_options={"stream_results": True}).mappings():
            key = "/".join(str(row[column]) for column in key_columns)
            names = [str(row[column]) for column in subject.names or key_columns]
            checksums = [zlib.crc32(repr(value).encode()) for value in row.values()]
            digests.append(RowDigest(key, names, checksums))
    return digests
