"""A node that is registered again while the ledger has lost instances of it.

Their charges were released with the node, but their domains may still be there. The node therefore stays in state
`created`, which takes no instances, until the comparison of its domains has charged each of them again or has found it
gone. Deleting them also ends the wait.

The node also waits while a guest that was migrating away from it is only assumed on the destination
(`services/recovery/moves_in_doubt.py`), because that guest may still come back.
"""

from fleet.ledger.db.statements import Source, Sql
from fleet.model.nodes.node import WITHOUT_DRIVER
from fleet.model.operations.operation_params import CleanParams

# Conditions on a row `i` of instances and a row `n` of nodes. No worker compares an external instance.
IS_UNACCOUNTED = """i.state = 'lost' AND JSON_EXTRACT(i.request, '$.external') IS NULL
    AND NOT EXISTS (SELECT 1 FROM charges held WHERE held.instance_uuid = i.uuid)"""
_WITHOUT_WORKER = ", ".join(f"'{backend}'" for backend in sorted(WITHOUT_DRIVER))
_IS_SOURCE_IN_DOUBT = f"""EXISTS (SELECT 1 FROM instances i JOIN operations o ON o.instance_uuid = i.uuid
    WHERE i.state = 'lost' AND o.kind = 'clean' AND o.state IN ('pending', 'running') AND o.node_id = i.node_id
        AND JSON_EXTRACT(o.params, '{CleanParams.path("other_node_id")}') = n.id)"""
AWAITS_COMPARISON = f"""(n.backend NOT IN ({_WITHOUT_WORKER})
    AND (EXISTS (SELECT 1 FROM instances i WHERE i.node_id = n.id AND {IS_UNACCOUNTED}) OR {_IS_SOURCE_IN_DOUBT}))"""

AWAITS = Sql(f"SELECT 1 FROM nodes n WHERE n.id = :node_id AND {AWAITS_COMPARISON}")
UNACCOUNTED = Sql(f"""
    SELECT i.uuid FROM instances i WHERE i.node_id = :node_id AND {IS_UNACCOUNTED}
    ORDER BY i.memory_mb DESC, i.cpus DESC, i.name, i.uuid
""")
# Only a node that has waited is in state `created` although it has a sample.
READY = Sql(f"""
    SELECT n.name, m.is_hypervisor FROM nodes n JOIN node_metrics m ON m.node_id = n.id
    WHERE n.state = 'created' AND NOT {AWAITS_COMPARISON}
""")


def unaccounted(source: Source, node_id: int) -> list[str]:
    """Return the uuids of the node's lost instances without a charge, the largest first."""
    return UNACCOUNTED.scalars(source, node_id=node_id)


def awaits_comparison(source: Source, node_id: int) -> bool:
    return bool(AWAITS.all(source, node_id=node_id))
