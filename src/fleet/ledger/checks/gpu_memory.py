"""Counts the memory of GPU guests as locked where their charges do not.

That happens if a guest was admitted before its node's first sample with GPUs. The guest exists, so no guard applies.
"""

from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.plan import Plan, ResizeCharge
from fleet.ledger.records import instances
from fleet.ledger.records.instances import InstanceChange
from fleet.model.capacity.resources import LOCKED_MEMORY
from fleet.model.hardware.hardware import Assignment, locked_mb_of, needs_locking

GPU_GUESTS = Sql(f"""
    SELECT i.uuid, i.memory_mb, ch.holdings FROM node_resources r
    JOIN nodes n ON n.id = r.node_id AND n.backend = 'libvirt'
    JOIN charges ch ON ch.node_id = r.node_id AND ch.role = 'primary' AND ch.gpus > 0 AND ch.gpu_profile = ''
    JOIN instances i ON i.uuid = ch.instance_uuid
    WHERE r.name = '{LOCKED_MEMORY}' AND ch.exclusive_cpus = 0 AND ch.exclusive_memory_mb = 0
""")


def uncounted(db: Database) -> list[str]:
    rows = GPU_GUESTS.all(db)
    return [row["uuid"] for row in rows if locked_mb_of(charges.holdings_of(row["holdings"])) != row["memory_mb"]]


def count(db: Database, uuid: str) -> None:
    """An instance that moves or changes meanwhile is left to the next pass."""
    instance = instances.get(db, uuid)
    held = charges.of_instance(db, uuid)
    if instance is None or len(held) != 1 or Assignment.of(held[0].holdings).cell is not None:
        return
    charge = ResizeCharge(
        instance_uuid=uuid,
        namespace=instance.namespace,
        node_id=held[0].node_id,
        amounts=held[0].amounts,
        resources=needs_locking(held[0].holdings, instance.memory_mb),
        sets_resources=True,
    )
    apply(db, [Plan(charge=charge, changes=(InstanceChange(uuid=uuid, as_of_us=instance.updated_at_us),))])
