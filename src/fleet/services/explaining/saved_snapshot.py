"""A snapshot with every instance, on which `fleet decide` can answer any request as the service would."""

from fleet.ledger.capacity import charge_export
from fleet.ledger.db.database import Database
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.snapshot import Snapshot


def with_instances(db: Database, snapshot: Snapshot) -> Snapshot:
    by_instance: dict[str, list[charge_export.PlacedCharge]] = {}
    for row in charge_export.everything(db):
        by_instance.setdefault(row.charge.instance_uuid, []).append(row)
    records = [
        InstanceRecord.of_charges(
            (row.charge for row in rows),
            tags=rows[0].tags,
            terminating=rows[0].terminating,
            name_of=snapshot.frame.roster.name_of,
            now_us=snapshot.frame.now_us,
        )
        for rows in by_instance.values()
    ]
    return Snapshot(snapshot.frame.with_instances(InstanceIndex(records)))
