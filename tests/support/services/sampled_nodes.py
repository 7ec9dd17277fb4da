"""Nodes that exist only as their samples."""

from fleet.ledger.nodes import node_registry, samples
from fleet.model.nodes.sample import SampleIn
from tests.support.ledger import fleet_setup
from tests.support.ledger.example_settings import EXAMPLE_CONFIG
from tests.support.rigs.rig import METRICS


def sample(db, name, **metrics):
    if node_registry.get(db, name) is None:
        fleet_setup.register(db, name)
    samples.publish(db, [SampleIn(node_name=name, metrics={**METRICS, **metrics}, healthy=True)], EXAMPLE_CONFIG)


def put_into_maintenance(db, name):
    fleet_setup.execute(
        db,
        "INSERT INTO maintenance_nodes (node, task_id, state, state_at, why, unmovable, drain_id) "
        f"VALUES ('{name}', 'task', 'ready', 0, '', '[]', 'drain')",
    )
