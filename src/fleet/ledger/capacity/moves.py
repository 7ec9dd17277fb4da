"""Moves: an instance is charged on both nodes until the move settles or aborts (docs/adr/0013).

The destination holds an incoming charge in the new size, without a payer. If the instance grows, the payer pays the
increase from the start. The primary charge records it in `ahead_*`, so an instance always has one payer.
"""

from collections.abc import Sequence
from dataclasses import replace

from sqlalchemy import Connection

from fleet.ledger import plan_rows
from fleet.ledger.capacity import charges, holdings, locked_memory, locked_neighbours, release
from fleet.ledger.db.statements import Batch, Sql, each
from fleet.ledger.plan import AbortMove, Outdated, Plan, ReserveCharge, Rollback, SettleMove, Written
from fleet.ledger.quotas import quota_counters
from fleet.ledger.records import events, instances
from fleet.ledger.records.instances import ROOT_POOL
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Charge, Refused, Stage
from fleet.model.capacity.quota import change_between
from fleet.model.capacity.resources import Amounts
from fleet.model.capacity.supply import Holding, totals_of
from fleet.model.disks import DEFAULT_POOL
from fleet.model.hardware.hardware import exclusive_of, options_of
from fleet.model.storage.storage_pools import resource_name

PAY_AHEAD = Sql(f"UPDATE charges SET {each('ahead_# = :#')} WHERE id = :id")
ARRIVE = Sql("""
    UPDATE charges SET role = 'primary', payer = :payer, settled_at = {now}, operation_uuid = NULL WHERE id = :id
""")
GROW = Sql(f"UPDATE instances SET {each('# = # + :#')} WHERE uuid = :uuid")
DELETE = Sql("DELETE FROM charges WHERE id = :id")
POOL = Sql(f"SELECT {ROOT_POOL} FROM instances i WHERE i.uuid = :uuid")
REVISION = Sql("SELECT revision FROM instances WHERE uuid = :uuid")


def begin(conn: Connection, growth: ReserveCharge, seen: Sequence[Holding]) -> Charge:
    """Lock, check and return the primary charge, after the incoming one was inserted. It must still hold `seen`."""
    expected = (growth.held, growth.gpus, growth.sleepy, seen)
    # A concurrent release has either deleted the primary charge already, or will find the incoming one.
    primary = next(iter(charges.lock(conn, growth.instance_uuid, "primary")), None)
    if primary is None:
        reason = "nothing_to_move"
    elif primary.node_id == growth.node_id:
        reason = "already_there"  # the GPUs of two charges on one node could not be told apart
    elif (primary.amounts, primary.gpus, primary.sleepy, primary.holdings) != expected:
        reason = "charge_changed"  # settling would undo that change
    elif growth.revision is not None and REVISION.scalar(conn, uuid=growth.instance_uuid) != growth.revision:
        raise Rollback(Outdated("instance"))  # an update locks the primary charge too, so none is under way
    else:
        if growth.paid != Amounts():
            PAY_AHEAD.run(conn, growth.paid.as_dict(), id=primary.charge_id)
        charges.TOUCH_INSTANCE.run(conn, uuid=growth.instance_uuid)
        return primary
    raise Rollback(Refused(growth.node_id, Stage.NODE, ineligible=reason))


def end(conn: Connection, plan: Plan, wanted: SettleMove | AbortMove) -> Written:
    """Delete the charge on the node that the instance leaves, and credit the payer with what is no longer held."""
    uuid = wanted.instance_uuid
    held, nodes = release.lock_charges(conn, uuid)
    if len(held) != 2:
        raise Rollback(Outdated("move"))
    incoming, primary = sorted(held, key=lambda charge: charge.role)
    leaves, stays = (primary, incoming) if isinstance(wanted, SettleMove) else (incoming, primary)
    about_breaks = locked_neighbours.left_behind(conn, stays, incoming.placed_at_us)
    batch = Batch(conn)
    refunds = release.Credits(conn, uuid)
    locked_memory.restore_limit(conn, leaves.node_id, leaves.holdings, refunds.totals)
    holdings.release(conn, [leaves], [stays])
    DELETE.into(batch, id=leaves.charge_id)
    storages = [node["storage"] if node else "" for node in nodes.values()]
    shares_disk = all(storages) and len(set(storages)) == 1
    refunds.remove_from_node(batch, leaves, nodes[leaves.node_id], frees_disk=not shares_disk)
    if stays is incoming:
        ARRIVE.into(batch, id=incoming.charge_id, payer=primary.payer)
        growth = _growth(conn, primary, incoming)
        if growth != Amounts():
            GROW.into(batch, growth.as_dict(), uuid=uuid)
    else:
        PAY_AHEAD.into(batch, Amounts().as_dict(), id=primary.charge_id)
    exclusive = exclusive_of(stays.holdings)
    if exclusive != stays.exclusive:
        charges.SET_EXCLUSIVE.into(batch, exclusive.as_dict(), instance_uuid=uuid)
    charges.TOUCH_INSTANCE.into(batch, uuid=uuid)
    required = plan_rows.into(batch, replace(plan, events=(*plan.events, *about_breaks)))
    if isinstance(wanted, SettleMove):
        ends = {"from_node_id": primary.node_id, "to_node_id": incoming.node_id}
        events.record(batch, "instance", uuid, "instance move settled", ends, by=FLEET)
        if options_of(incoming.holdings) != options_of(primary.holdings):  # it has moved for a resize
            instances.set_options(batch, uuid, options_of(incoming.holdings))
    else:
        payload = {"node_id": primary.node_id, "refused_node_id": incoming.node_id, "reason": wanted.reason}
        events.record(batch, "instance", uuid, "instance move aborted", payload, "warning", by=FLEET)
    plan_rows.check(required, batch.send())
    quota_counters.add(conn, primary.namespace, change_between(held, [stays]))
    refunds.to_payer(primary.payer, (primary.paid - stays.amounts).floored(), primary.exclusive - exclusive)
    refunds.finish()
    return Written()


def _growth(conn: Connection, primary: Charge, incoming: Charge) -> Amounts:
    """Return what a move adds to the size of its instance. Any growth in the root disk's pool counts as that disk's."""
    growth = incoming.size - primary.size
    before = totals_of(primary.holdings)
    after = totals_of(incoming.holdings)
    if before == after and not growth.disk_gb:
        return growth
    pool = next(iter(POOL.scalars(conn, uuid=primary.instance_uuid)), DEFAULT_POOL)
    if pool == DEFAULT_POOL:
        return growth
    return replace(growth, disk_gb=after[resource_name(pool)] - before[resource_name(pool)])
