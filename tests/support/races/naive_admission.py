"""A naive admission: the control that shows that each race test can detect its fault.

It reads usage, compares, then writes the value read plus the request in a second statement. Each race that the guarded
admission passes must break this one every time. The product never uses it.
"""

from __future__ import annotations

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.model.capacity.admission import AdmissionOutcome, Admitted, Refused, Stage
from fleet.model.capacity.resources import DIMENSIONS, DimensionFigure
from tests.support.ledger import fleet_setup
from tests.support.ledger.charge_requests import NodeAsk
from tests.support.races.race_runner import Pause

READ = Sql("SELECT * FROM scheduler_node_capacity WHERE node_id = :node_id")
WRITE = Sql("""
    UPDATE scheduler_node_capacity SET used_cpus = :cpus, used_memory_mb = :memory_mb, used_disk_gb = :disk_gb,
        used_instances = :instances, pending_memory_mb = :memory_mb, pending_disk_gb = :disk_gb
    WHERE node_id = :node_id
""")
CHARGE = Sql("""
    INSERT INTO charges (instance_uuid, role, node_id, namespace, cpus, memory_mb, disk_gb, instances, placed_at)
    VALUES (:instance_uuid, 'primary', :node_id, :namespace, :cpus, :memory_mb, :disk_gb, :instances, {now})
""")
CLUSTER = Sql("""
    UPDATE cluster_capacity SET unclaimed_used_cpus = unclaimed_used_cpus + :cpus,
        unclaimed_used_memory_mb = unclaimed_used_memory_mb + :memory_mb,
        unclaimed_used_disk_gb = unclaimed_used_disk_gb + :disk_gb
    WHERE id = 1
""")
HELD = Sql("SELECT cpus, memory_mb, disk_gb, instances FROM charges WHERE instance_uuid = :instance_uuid")
RESIZE_CHARGE = Sql("""
    UPDATE charges SET cpus = :cpus, memory_mb = :memory_mb, disk_gb = :disk_gb WHERE instance_uuid = :instance_uuid
""")
MOVE_CHARGE = Sql("UPDATE charges SET node_id = :node_id WHERE instance_uuid = :instance_uuid")
ADD = Sql("""
    UPDATE scheduler_node_capacity SET used_cpus = used_cpus + :cpus, used_memory_mb = used_memory_mb + :memory_mb,
        used_disk_gb = used_disk_gb + :disk_gb, used_instances = used_instances + :instances,
        pending_memory_mb = pending_memory_mb + :memory_mb, pending_disk_gb = pending_disk_gb + :disk_gb
    WHERE node_id = :node_id
""")


def admit(db: Database, wanted: NodeAsk, pause: Pause) -> AdmissionOutcome:
    """Read, compare, pause, write."""
    with db.read() as conn:
        row = READ.run(conn, node_id=wanted.node_id).mappings().one()
    asked = wanted.amounts.as_dict()
    figures = [
        DimensionFigure.of(name, limit=row[f"limit_{name}"], used=row[f"used_{name}"], requested=asked[name])
        for name in DIMENSIONS
    ]
    if any(figure.exceeded for figure in figures):
        return Refused(wanted.node_id, Stage.NODE, tuple(figures))
    pause()
    after = {name: row[f"used_{name}"] + asked[name] for name in DIMENSIONS}

    def write(conn: Connection) -> AdmissionOutcome:
        WRITE.run(conn, after, node_id=wanted.node_id)
        CHARGE.run(
            conn,
            asked,
            instance_uuid=wanted.instance_uuid,
            node_id=wanted.node_id,
            namespace=wanted.namespace,
        )
        fleet_setup.new_instance(conn, wanted)
        CLUSTER.run(conn, asked)
        return Admitted(wanted.node_id)

    return db.unit(write)


def grow(db: Database, wanted: NodeAsk, pause: Pause) -> AdmissionOutcome:
    """Read, compare the increase, pause, write what was read plus the increase."""
    with db.read() as conn:
        row = READ.run(conn, node_id=wanted.node_id).mappings().one()
        held = HELD.run(conn, instance_uuid=wanted.instance_uuid).mappings().one()
    target = wanted.amounts.as_dict()
    added = {name: target[name] - held[name] for name in DIMENSIONS}
    figures = [
        DimensionFigure.of(name, limit=row[f"limit_{name}"], used=row[f"used_{name}"], requested=added[name])
        for name in DIMENSIONS
    ]
    if any(figure.exceeded for figure in figures):
        return Refused(wanted.node_id, Stage.NODE, tuple(figures))
    pause()

    def write(conn: Connection) -> AdmissionOutcome:
        WRITE.run(conn, {name: row[f"used_{name}"] + added[name] for name in DIMENSIONS}, node_id=wanted.node_id)
        RESIZE_CHARGE.run(conn, target, instance_uuid=wanted.instance_uuid)
        CLUSTER.run(conn, added)
        return Admitted(wanted.node_id)

    return db.unit(write)


def move(db: Database, wanted: NodeAsk, pause: Pause) -> AdmissionOutcome:
    """Lock the destination, then the source, so that opposite moves deadlock."""
    asked = wanted.amounts.as_dict()
    with db.engine.connect() as conn:
        try:
            ADD.run(conn, asked, node_id=wanted.node_id)
            pause()
            ADD.run(conn, {name: -amount for name, amount in asked.items()}, node_id=wanted.source)
            MOVE_CHARGE.run(conn, instance_uuid=wanted.instance_uuid, node_id=wanted.node_id)
            fleet_setup.moved_instance(conn, wanted)
            conn.commit()
        except BaseException:
            conn.rollback()
            raise
    return Admitted(wanted.node_id)
