"""Pending use, which a sample cannot include: the SQL sum agrees with the formulas for every charge."""

from __future__ import annotations

import itertools

from fleet.ledger.capacity import pending
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, each
from fleet.model.capacity.admission import Charge
from fleet.model.capacity.resources import Amounts

SAMPLE_AT = 1_000_000
MOMENTS = (None, SAMPLE_AT - 1, SAMPLE_AT, SAMPLE_AT + 1)
SUMS = Sql(f"""
    SELECT {each(pending.AMOUNT + " AS #", pending.DIMENSIONS)}
    FROM (SELECT :role AS role, :settled_at AS settled_at, :grown_at AS grown_at, 512 AS memory_mb, 30 AS disk_gb,
        64 AS grown_memory_mb, 7 AS grown_disk_gb) ch
    CROSS JOIN (SELECT :sample_at AS sample_at) c
""")


def test_statement_and_formulas_agree_on_every_charge(db: Database) -> None:
    found = set()
    for role, settled_at, grown_at in itertools.product(("primary", "incoming"), MOMENTS, MOMENTS):
        held, grown = Amounts(1, 512, 30, 1), Amounts(0, 64, 7)
        charge = Charge(1, "i", "ns", 1, role, None, held, 0, settled_at, grown=grown, grown_at_us=grown_at)
        binds = {"role": role, "settled_at": settled_at, "grown_at": grown_at, "sample_at": SAMPLE_AT}
        with db.read() as conn:
            actual = tuple(SUMS.run(conn, binds).one())

        expected = pending.amounts(charge, SAMPLE_AT)
        assert actual == (expected.memory_mb, expected.disk_gb), binds
        found.add(actual)
    assert found == {(512, 30), (64, 7), (0, 0)}
