"""The instances that can have siblings. `rule_watches` cannot find them, because it lists no preferences."""

import json
from functools import lru_cache

from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.records.instance_queries.instance_states import LIVE
from fleet.ledger.records.instance_queries.watches import HAS_RULES, RULES, parse_column
from fleet.model.scheduling.neighbour_rules import Search
from fleet.model.scheduling.siblings import Kin, avoided_by

OF_NAMESPACE = Sql(f"""
    SELECT i.uuid, JSON_EXTRACT(i.request, '$.tags') AS tags, {RULES} FROM instances i
    WHERE i.namespace = :namespace AND i.state IN :states
        AND (JSON_EXTRACT(i.request, '$.tags') IS NOT NULL OR {HAS_RULES})
""")


def of_namespace(source: Source, namespace: str) -> list[Kin]:
    return [
        Kin(uuid=row["uuid"], tags=json.loads(row["tags"] or "{}"), avoids=_avoided(row["rules"]))
        for row in OF_NAMESPACE.all(source, namespace=namespace, states=LIVE)
    ]


@lru_cache(maxsize=256)  # replicas have equal rules
def _avoided(column: str) -> frozenset[Search]:
    return avoided_by(*parse_column(column))
