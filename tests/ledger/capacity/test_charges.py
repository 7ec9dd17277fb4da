from fleet.ledger.capacity import charges
from tests.support.services.placement_setup import context, created, node


def test_lock_of_an_instances_charges_does_not_scan_a_table_that_seems_small(maria):
    """A scan waits for the charges of other instances. MariaDB may believe that there are none."""
    ctx = context(maria)
    node(maria, ctx, "a")
    uuid = created(ctx).uuid
    text, values = charges.LOCK.prepare("mysql", {"instance_uuid": uuid, "role": None})

    with maria.read() as conn:
        (plan,) = conn.exec_driver_sql(f"EXPLAIN {text}", values).mappings()

    assert (plan["type"], plan["key"]) == ("ref", "uq_charges_instance_uuid_role")
