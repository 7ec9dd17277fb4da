"""Reads which networks the nodes close to tenants."""

import json

from fleet.ledger.db.statements import Source, Sql

REPORTED = Sql("""
    SELECT DISTINCT JSON_EXTRACT(worker, '$.closed_networks') FROM nodes
    WHERE state <> 'deleted' AND JSON_EXTRACT(worker, '$.closed_networks[0]') IS NOT NULL
""")


def names(source: Source) -> set[str]:
    return {name for listed in REPORTED.scalars(source) for name in json.loads(listed)}
