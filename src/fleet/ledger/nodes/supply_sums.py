"""The supplies of many nodes, added up by the database. A node has a row for each core, which no list needs."""

import json
from collections.abc import Collection

from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.nodes import supplies
from fleet.model.capacity.supply import Supply

# The columns are those of `supplies.COLUMNS`. `Declarer.NOBODY` sorts first, so it remains only if no part is declared.
OF_NODES = Sql(f"""
    SELECT JSON_ARRAY(r.node_id, r.name, SUM(r.total), SUM(COALESCE(s.used, r.used)), '', 0, NULL, MAX(r.shared),
        MAX(r.declared_by))
    FROM node_resources r {supplies.WITH_SHARED}
    WHERE r.node_id IN :nodes AND NOT {supplies.IS_GPUS} GROUP BY r.node_id, r.name
""")


def of_nodes(source: Source, node_ids: Collection[int]) -> dict[int, tuple[Supply, ...]]:
    """Return one supply for each resource, by node id. They are for display: nothing can be fitted on them."""
    return supplies.by_node(map(json.loads, OF_NODES.scalars(source, nodes=node_ids))) if node_ids else {}
