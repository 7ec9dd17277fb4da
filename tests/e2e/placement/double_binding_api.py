"""An `sf-api` that also binds GPUs that are in use, to test that the GPU check notices."""

from __future__ import annotations

from dataclasses import replace

from daemons import api
from fleet.ledger.capacity import gpus
from fleet.ledger.db.statements import Sql

INVENTORY = gpus.NodeGpus.inventory
BIND_ANYWAY = Sql("""
    UPDATE node_gpus SET bound_to = :holder, updated_at = {now} WHERE node_id = :node_id AND uuid = :part
""")


def as_if_free(node):
    inventory = INVENTORY(node)
    return replace(inventory, devices=tuple(replace(device, bound_to=None) for device in inventory.devices))


if __name__ == "__main__":
    gpus.NodeGpus.inventory = as_if_free
    gpus.BIND = BIND_ANYWAY
    api.main()
